"""Estimates how much of the store a request reads. The unit of work is one key; long keys and values count as more."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.state.apply.response_size import newest_bytes
from raftkv.state.apply.txn import OPERATIONS_PER_STEP, needs_value
from raftkv.state.mvcc.live_walk import walk_live
from raftkv.state.mvcc.query import RangeQuery, interval
from raftkv.state.mvcc.records import BYTES_PER_KEY, size_work
from raftkv.state.mvcc.userkeys import walk

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.pb import rpc_pb2
    from raftkv.state.mvcc.store import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import ReadTxn

MEASURED_WORK: Final = 200
"""Without a limit, sizes are measured up to this work, which is enough to end a step."""

MAX_TXN_WORK: Final = 10_000_000
MAX_TXN_PASSES: Final = 4
"""A transaction may scan the whole store this many times, plus MAX_TXN_WORK keys."""

VALUE_WORK: Final = (1536 << 10) // BYTES_PER_KEY
"""Work for a single value, whose size is unknown until it is read: assumes the default maximum."""
_EDGE_KEYS: Final = 512
"""A count reads the keys of the blocks at both ends of its interval."""


class OverBudget(Exception):
    """The request must wait for the next call of `apply`, or be applied in steps. It has not changed anything yet."""


class WorkBudget:
    """Limits how long one call of `apply` blocks the event loop."""

    __slots__ = ("limit", "used")

    def __init__(self, limit: int | None) -> None:
        self.limit: Final = limit
        self.used = 0

    @property
    def may_start_entry(self) -> bool:
        """An entry that exceeds the budget midway becomes long, which takes a commit. So each gets most of it."""
        return self.limit is None or self.used <= self.limit // 4

    def charge(self, work: int) -> None:
        """Call this before a request changes anything. Raises OverBudget."""
        self.used += work
        if self.limit is not None and self.used > self.limit:
            raise OverBudget

    def charge_interval(
        self, store: Store, txn: ReadTxn, key: bytes, range_end: bytes, *, with_values: bool, with_deleted: bool = False
    ) -> None:
        """Sizes are measured, because an average would hide a few huge keys or values. That reads no more than the
        budget allows, or than a step if there is no limit. Raises OverBudget.

        `with_deleted`: also for the tombstones that a walk would skip now."""
        max_used = self.used + MEASURED_WORK if self.limit is None else self.limit
        start, end = interval(key, range_end)
        if with_deleted:
            self.charge(store.blocks.count_bounds(start, end)[1])
            records = walk(txn, store.tables, start, end)
        else:
            self.charge(store.blocks.walk_work(start, end, max_used - self.used) if range_end else 0)
            records = walk_live(store, txn, start, end, store.current_revision)
        if self.used <= max_used and (with_values or store.tables.current_ext.count(txn)):
            self.charge(size_work(txn, store.tables, records, max_used - self.used, with_values=with_values))

    def check_requests(self, count: int) -> None:
        """Raises OverBudget if an entry with this many requests is long, however short each of them is."""
        if self.limit is not None and count > self.limit:
            raise OverBudget


def interval_work(store: Store, txn: ReadTxn, key: bytes, range_end: bytes, *, with_values: bool) -> int:
    """An upper bound of the keys in an interval. Values count by the average size of all stored events."""
    passed = store.count_bounds(key, range_end)[1]
    if not with_values or not passed:
        return passed
    events = store.tables.events
    return passed + passed * events.size_bytes(txn) // (max(events.count(txn), 1) * BYTES_PER_KEY)


def scans_too_much(store: Store, read: Callable[[], ReadTxn], request: rpc_pb2.TxnRequest) -> Steps[bool]:
    """Whether the transaction must stay out of the log. Every member evaluates its compares and walks the intervals
    that it deletes, also during replay. The proposer reads its ranges too. All later writes wait for that.

    `read` returns the transaction for the current step."""
    work = yield from _TxnWork(store, read, measures_values=False).of_txn(request)
    if work <= MAX_TXN_WORK:
        return False
    work = yield from _TxnWork(store, read, measures_values=True).of_txn(request)
    return work > MAX_TXN_WORK + MAX_TXN_PASSES * interval_work(store, read(), b"\x00", b"\x00", with_values=True)


class _TxnWork:
    def __init__(self, store: Store, read: Callable[[], ReadTxn], *, measures_values: bool) -> None:
        self._store = store
        self._read = read
        self._measures_values = measures_values
        self._step_work = 0

    def of_txn(self, request: rpc_pb2.TxnRequest) -> Steps[int]:
        """The work of the compares and of the more expensive branch."""
        store, work, branch_work = self._store, 0, [0, 0]
        for compare in request.compare:
            if compare.range_end:
                with_values = needs_value(compare)
                work += interval_work(store, self._read(), compare.key, compare.range_end, with_values=with_values)
            elif needs_value(compare) and self._measures_values:
                value_work = newest_bytes(store, self._read(), compare.key) // BYTES_PER_KEY
                work += value_work
                self._step_work += value_work
            elif needs_value(compare):
                work += VALUE_WORK
            if self._is_step_full():
                yield
        for at, branch in enumerate((request.success, request.failure)):
            for op in branch:
                if op.HasField("request_txn"):
                    nested_work = yield from self.of_txn(op.request_txn)
                    branch_work[at] += nested_work
                else:
                    branch_work[at] += _op_work(store, self._read(), op)
                if self._is_step_full():
                    yield
        return work + max(branch_work)

    def _is_step_full(self) -> bool:
        self._step_work += 1
        if self._step_work < OPERATIONS_PER_STEP:
            return False
        self._step_work = 0
        return True


def _op_work(store: Store, txn: ReadTxn, op: rpc_pb2.RequestOp) -> int:
    field = op.WhichOneof("request")
    if field == "request_delete_range" and (delete := op.request_delete_range).range_end:
        return interval_work(store, txn, delete.key, delete.range_end, with_values=False)
    if field == "request_range" and (read := op.request_range).range_end:
        query = RangeQuery.from_request(read)
        work = interval_work(store, txn, read.key, read.range_end, with_values=query.wants_value)
        # Keys that are only counted come from the block counters. Values in the response have a limit of their own.
        is_counted = not query.revision and (query.count_only or (query.fetch and query.filters is None))
        return min(work, query.fetch + _EDGE_KEYS) if is_counted else work
    return 0
