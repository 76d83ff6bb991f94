"""Enforces the quotas of key prefixes, and applies the requests that set and remove them.

Before a request writes anything, a `Tally` works out its net effect on each quota. So a rejected request has changed
nothing, and the writer knows nothing of quotas. Reading the sizes of the affected keys is charged to the work budget,
and runs in steps.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right, insort
from collections.abc import Callable, Iterable, Iterator
from typing import TYPE_CHECKING, Final

from raftkv.pb import quota_pb2, rpc_pb2
from raftkv.state.apply.errors import QuotaExceeded, QuotaNotFound, TooManyQuotas
from raftkv.state.auth.permissions import KeyRanges
from raftkv.state.mvcc.live_walk import walk_live, walk_overhead
from raftkv.state.mvcc.prefix_quotas import (
    MAX_QUOTAS,
    PrefixQuota,
    PrefixQuotas,
    byte_ceiling,
    size_of,
    sizes,
    write_quotas,
)
from raftkv.state.mvcc.query import interval
from raftkv.state.mvcc.records import BYTES_PER_KEY
from raftkv.state.mvcc.userkeys import key_work
from raftkv.state.mvcc.watch.range_index import Interval, prefix_end

if TYPE_CHECKING:
    from raftkv.state.apply.txn import Operation
    from raftkv.state.apply.work import WorkBudget
    from raftkv.state.mvcc.store import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import WriteTxn

STEP_WORK: int = 500
"""Work between two yields: a few milliseconds."""


class Tally:
    """What one request adds to each quota. Call one of the counting methods, which raise OverBudget, then `settle`."""

    def __init__(self, quotas: PrefixQuotas, store: Store, txn: WriteTxn, budget: WorkBudget) -> None:
        self._quotas = quotas
        self._store = store
        self._tables = store.tables
        self._txn = txn
        self._budget = budget
        self._step_work = 0
        self._added: Final[dict[PrefixQuota, tuple[int, int]]] = {}
        """(bytes, keys); negative if freed."""

    def count_operations(self, operations: Iterable[Operation]) -> Steps[None]:
        """The operations must have passed `txn.check`. They may overlap: only the state after the last one counts."""
        before: dict[bytes, int] = {}
        after: dict[bytes, int] = {}
        written: list[bytes] = []  # the keys of `after`, sorted
        deletes: list[tuple[bytes, bytes]] = []
        for each in operations:
            size_bytes = 0
            if isinstance(each, rpc_pb2.DeleteRangeRequest):
                start, end = interval(each.key, each.range_end)
                if end is None or start < end:
                    deletes.append((each.key, each.range_end))
                    gone = slice(bisect_left(written, start), None if end is None else bisect_left(written, end))
                    for key in written[gone]:
                        del after[key]
                    del written[gone]
            elif isinstance(each, rpc_pb2.PutRequest) and self._quotas.covering(key := each.key):
                if key not in before:
                    size_bytes = before[key] = size_of(self._txn, self._tables, key)
                if key not in after:
                    insort(written, key)
                after[key] = after.get(key, before[key]) if each.ignore_value else len(key) + len(each.value)
            else:
                continue
            if self._is_step_full(size_bytes):
                yield
        deleted = KeyRanges(deletes)
        for key, size_bytes in before.items():
            if not deleted.cover(key, b""):
                self._add(key, size_bytes, -1)
            self._add(key, after.get(key, 0), 1)
            if self._is_step_full(0):
                yield
        if deletes:
            for start, end in _overlaps(deleted.intervals(), self._quotas.outermost()):
                yield from self.count_interval(start, end, -1)

    def count_deleted_keys(self, steps: Iterable[list[bytes]]) -> Steps[None]:
        for keys in steps:
            if not keys:  # a step that only read long keys
                yield
            for key in keys:
                size_bytes = size_of(self._txn, self._tables, key) if self._quotas.covering(key) else 0
                self._add(key, size_bytes, -1)
                if self._is_step_full(size_bytes, key):
                    yield

    def count_interval(self, start: bytes, end: bytes | None, sign: int) -> Steps[None]:
        """Add (1) or subtract (-1) the stored keys. The cursor survives a yield, because nothing else writes while a
        long entry is applied."""
        records = walk_live(self._store, self._txn, start, end, self._store.current_revision)
        for key, size_bytes in sizes(self._txn, self._tables, records):
            self._add(key, size_bytes, sign)
            if self._is_step_full(size_bytes, key):
                yield
        self._step_work += walk_overhead(start, end)
        if self._is_step_full(0):
            yield

    def settle(self, *, enforce: bool, has_margins: bool = False) -> None:
        """Update the usage: the request must not be rejected after this. Raises QuotaExceeded, and changes nothing, if
        a count grows and ends above its limit, or with `has_margins` above its `byte_ceiling`."""
        for quota, (size_bytes, keys) in self._added.items() if enforce else ():
            for unit, added, used, limit in (
                ("key", keys, quota.used_keys, quota.max_keys),
                ("byte", size_bytes, quota.used_bytes, quota.max_bytes),
            ):
                if added > 0 and 0 < limit < used + added:
                    if has_margins and keys <= 0 and used + added <= byte_ceiling(limit, added):
                        continue
                    quota.rejections += 1
                    raise QuotaExceeded(quota.prefix, unit, used + added, limit)
        for quota, (size_bytes, keys) in self._added.items():
            quota.used_bytes += size_bytes
            quota.used_keys += keys

    def _add(self, key: bytes, size_bytes: int, sign: int) -> None:
        """A size of 0 stands for a key that does not exist."""
        if size_bytes:
            quotas = self._quotas.covering(key)
            self._step_work += len(quotas) // 8  # for deeply nested prefixes
            for quota in quotas:
                total_bytes, keys = self._added.get(quota, (0, 0))
                self._added[quota] = total_bytes + sign * size_bytes, keys + sign

    def _is_step_full(self, read_bytes: int, key: bytes = b"") -> bool:
        work = key_work(key) + read_bytes // BYTES_PER_KEY
        self._budget.charge(work)
        self._step_work += work
        if self._step_work < STEP_WORK:
            return False
        self._step_work = 0
        return True


def _overlaps(merged: list[Interval], prefixes: list[bytes]) -> Iterator[Interval]:
    """The parts of the intervals that are under one of the sorted, disjoint prefixes."""
    for start, end in merged:
        first = max(bisect_right(prefixes, start) - 1, 0)
        for prefix in prefixes[first : None if end is None else bisect_left(prefixes, end)]:
            if prefix >= start or start.startswith(prefix):
                yield max(start, prefix), min(filter(None, (end, prefix_end(prefix))), default=None)


# --- setting and removing ---------------------------------------------------------------------------------------------


def set_quota(
    store: Store, txn: WriteTxn, budget: WorkBudget, reserve: Callable[[int], None], message: bytes
) -> Steps[bytes]:
    """Returns the body of the response. Raises TooManyQuotas and OverBudget."""
    request = quota_pb2.QuotaSetRequest.FromString(message)
    old, others = _split(store, budget, request.prefix)
    if old is not None:
        quota = old.with_limits(request.max_bytes, request.max_keys)
    elif len(others) >= MAX_QUOTAS:
        raise TooManyQuotas
    else:
        quota = PrefixQuota(request.prefix, request.max_bytes, request.max_keys)
        tally = Tally(PrefixQuotas([quota]), store, txn, budget)
        yield from tally.count_interval(quota.prefix, prefix_end(quota.prefix), 1)
        tally.settle(enforce=False)
    store.quotas = write_quotas(txn, store.tables, [*others, quota], reserve)
    return quota_pb2.QuotaSetResponse(quota=quota_message(quota)).SerializeToString()


def remove_quota(
    store: Store, txn: WriteTxn, budget: WorkBudget, reserve: Callable[[int], None], message: bytes
) -> None:
    """Raises QuotaNotFound and OverBudget."""
    old, others = _split(store, budget, quota_pb2.QuotaRemoveRequest.FromString(message).prefix)
    if old is None:
        raise QuotaNotFound
    store.quotas = write_quotas(txn, store.tables, others, reserve)


def _split(store: Store, budget: WorkBudget, prefix: bytes) -> tuple[PrefixQuota | None, list[PrefixQuota]]:
    """(the quota of this prefix, all others). Charges for rewriting them all."""
    quotas = store.all_quotas
    budget.charge(len(quotas))
    found = next((each for each in quotas if each.prefix == prefix), None)
    return found, [each for each in quotas if each is not found]


def quota_message(quota: PrefixQuota) -> quota_pb2.PrefixQuota:
    return quota_pb2.PrefixQuota(
        prefix=quota.prefix,
        max_bytes=quota.max_bytes,
        max_keys=quota.max_keys,
        used_bytes=quota.used_bytes,
        used_keys=quota.used_keys,
    )
