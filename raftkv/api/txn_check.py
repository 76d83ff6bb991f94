"""Validates Range, Put, DeleteRange and Txn requests: missing fields, too many operations, and keys that a transaction
writes twice.

Pure functions of the request. A Txn is checked in etcd's order, because that decides which error a client sees: first
counts and fields of the whole tree, then duplicate keys in the success branch, then those in the failure branch.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from typing import Final

from raftkv.api import errors
from raftkv.api.errors import Status
from raftkv.pb import rpc_pb2
from raftkv.state.apply.txn import MAX_SHORT_OPERATIONS, OPERATIONS_PER_STEP, has_more_operations, needs_value
from raftkv.steps import Steps, run_to_end

_Range = rpc_pb2.RangeRequest


def check_range(request: rpc_pb2.RangeRequest) -> Status | None:
    """A Range needs a key, and a sort order and target that exist."""
    if not request.key:
        return errors.EMPTY_KEY
    if request.sort_order not in _SORT_ORDERS or request.sort_target not in _SORT_TARGETS:
        return errors.INVALID_SORT_OPTION
    return None


_SORT_ORDERS: Final = frozenset(_Range.SortOrder.values())
_SORT_TARGETS: Final = frozenset(_Range.SortTarget.values())


def check_put(request: rpc_pb2.PutRequest) -> Status | None:
    """A Put needs a key. It may not send a value, or a lease, that it asks to ignore."""
    if not request.key:
        return errors.EMPTY_KEY
    if request.ignore_value and request.value:
        return errors.VALUE_PROVIDED
    if request.ignore_lease and request.lease:
        return errors.LEASE_PROVIDED
    return None


def check_delete_range(request: rpc_pb2.DeleteRangeRequest) -> Status | None:
    return None if request.key else errors.EMPTY_KEY


def check_txn(txn: rpc_pb2.TxnRequest, max_ops: int) -> Status | None:
    """Takes bounded time, so it finds nothing in a long transaction."""
    return None if is_long_txn(txn, txn.ByteSize(), max_ops) else TxnSummary.of(txn, max_ops).error


def is_long_txn(txn: rpc_pb2.TxnRequest, size_bytes: int, max_ops: int) -> bool:
    """Whether it must be checked in steps. Then it is invalid or nested, and so not read-only."""
    return has_more_operations(txn, size_bytes, max(MAX_SHORT_OPERATIONS, 3 * max_ops))


class TxnSummary:
    """Validates a transaction, and notes in the same pass what it may do in either branch.

    If there is an `error`, the other attributes are incomplete."""

    __slots__ = (
        "_may_overlap",
        "_step_end",
        "_writes",
        "deletes_interval",
        "error",
        "is_serializable",
        "operations",
        "returned_key",
        "returned_keys",
        "scans",
    )

    def __init__(self) -> None:
        self._step_end = OPERATIONS_PER_STEP
        self._writes = 0
        """Puts, deletes and nested transactions."""
        self._may_overlap = False
        """False: no branch does more than read, and put different keys."""
        self.operations = 0
        """The largest of compares and branches, summed over the nested transactions."""
        self.deletes_interval = False
        self.scans = False
        """It may read far more than its own size: an interval, or values to compare."""
        self.returned_keys = 0
        """How many KeyValues its response may have; 2 stands for any more."""
        self.returned_key = b""
        """If there is one."""
        self.is_serializable = False
        """For a read-only transaction: all its ranges are. Without any, it is read linearizably; unlike in etcd."""
        self.error: Status | None = None

    @staticmethod
    def of(txn: rpc_pb2.TxnRequest, max_ops: int) -> TxnSummary:
        summary = TxnSummary()
        run_to_end(summary.check(txn, max_ops))
        return summary

    def check(self, txn: rpc_pb2.TxnRequest, max_ops: int) -> Steps[None]:
        """`max_ops` limits each branch and the compares."""
        self.is_serializable = bool(txn.success or txn.failure)
        self.error = yield from self._check_tree(txn, max_ops)
        if self.error is None and self._writes > 1 and self._may_overlap:
            self.error = yield from _Overlaps().check(txn)

    @property
    def is_read_only(self) -> bool:
        return not self._writes

    def _check_tree(self, txn: rpc_pb2.TxnRequest, max_ops: int) -> Steps[Status | None]:
        compares, success, failure = txn.compare, txn.success, txn.failure
        count = max(len(compares), len(success), len(failure))
        if count > max_ops:
            return errors.TOO_MANY_OPS
        self.operations += count
        if self.operations > self._step_end:
            self._step_end = self.operations + OPERATIONS_PER_STEP
            yield
        for compare in compares:
            if not compare.key:
                return errors.EMPTY_KEY
            if compare.range_end or needs_value(compare):
                self.scans = True
        for branch in (success, failure):
            put_keys: set[bytes] = set()
            writes = self._writes
            for op in branch:
                field = op.WhichOneof("request")
                if field == "request_txn":
                    self._writes += 1
                    error = yield from self._check_tree(op.request_txn, max_ops - count)
                else:
                    error = self._check_op(op, field, put_keys)
                if error is not None:
                    return error
            if self._writes - writes > len(put_keys):
                self._may_overlap = True
        return None

    def _check_op(self, op: rpc_pb2.RequestOp, field: str | None, put_keys: set[bytes]) -> Status | None:
        if field is None:
            return errors.KEY_NOT_FOUND
        if field == "request_range":
            request = op.request_range
            if request.range_end:
                self.scans = True
            if not request.serializable:
                self.is_serializable = False
            if not request.count_only:
                self._returns(request.key, is_newest_key=not (request.range_end or request.revision))
            return check_range(request)
        self._writes += 1
        if field == "request_put":
            put = op.request_put
            put_keys.add(put.key)
            if put.prev_kv:
                self._returns(put.key, is_newest_key=True)
            return check_put(put)
        delete = op.request_delete_range
        if delete.range_end:
            self.scans = self.deletes_interval = True
        if delete.prev_kv:
            self._returns(delete.key, is_newest_key=not delete.range_end)
        return check_delete_range(delete)

    def _returns(self, key: bytes, *, is_newest_key: bool) -> None:
        self.returned_keys = 1 if is_newest_key and not self.returned_keys else 2
        self.returned_key = key


# --- the same key written twice ---------------------------------------------------------------------------------------


class _Intervals:
    """A set of keys as merged, sorted intervals. A hostile transaction costs n log n this way, and not n²."""

    __slots__ = ("_ends", "_starts")

    def __init__(self) -> None:
        self._starts: list[bytes] = []
        self._ends: list[bytes] = []
        """The exclusive end of the interval at the same position in `_starts`. Disjoint and ascending."""

    def add(self, key: bytes, range_end: bytes) -> None:
        """An empty interval adds nothing. Neither does range_end `\\0`, which means "all keys from here on": etcd's
        check treats it as an end below every key. So one transaction may delete all these keys and write some again."""
        end = range_end or key + b"\x00"
        if end <= key:
            return
        first = bisect_right(self._starts, key)
        if first and self._ends[first - 1] >= key:
            first -= 1
            key = self._starts[first]
        last = first
        while last < len(self._starts) and self._starts[last] <= end:
            end = max(end, self._ends[last])
            last += 1
        self._starts[first:last], self._ends[first:last] = [key], [end]

    def add_all(self, other: _Intervals) -> None:
        for start, end in zip(other._starts, other._ends, strict=True):
            self.add(start, end)

    def has_any(self, keys: set[bytes]) -> bool:
        return bool(self._starts) and any(key in self for key in keys)

    def __contains__(self, key: bytes) -> bool:
        at = bisect_right(self._starts, key)
        return bool(at) and key < self._ends[at - 1]


class _Overlaps:
    __slots__ = ("_operations",)

    def __init__(self) -> None:
        self._operations = 0

    def check(self, txn: rpc_pb2.TxnRequest) -> Steps[Status | None]:
        for branch in (txn.success, txn.failure):
            written = yield from self._written(branch)
            if written is None:
                return errors.DUPLICATE_KEY
        return None

    def _written(self, branch: Sequence[rpc_pb2.RequestOp]) -> Steps[tuple[set[bytes], _Intervals] | None]:
        """The keys that this branch puts, and the intervals that it deletes. None: two of them collide."""
        deletes = _Intervals()
        for op in branch:
            if op.HasField("request_delete_range"):
                deletes.add(op.request_delete_range.key, op.request_delete_range.range_end)
        puts: set[bytes] = set()
        for op in branch:
            if op.HasField("request_txn"):
                nested = yield from self._written_by_nested(op.request_txn)
                # A nested put must not overlap the deletes of this level or of earlier siblings, or the put of an
                # earlier sibling.
                if nested is None or not puts.isdisjoint(nested[0]) or deletes.has_any(nested[0]):
                    return None
                puts |= nested[0]
                deletes.add_all(nested[1])
        for op in branch:
            if op.HasField("request_put"):
                key = op.request_put.key
                if key in puts or key in deletes:
                    return None
                puts.add(key)
        self._operations += len(branch) + len(puts) // 8
        if self._operations >= OPERATIONS_PER_STEP:
            self._operations = 0
            yield
        return puts, deletes

    def _written_by_nested(self, txn: rpc_pb2.TxnRequest) -> Steps[tuple[set[bytes], _Intervals] | None]:
        """What both branches of a nested transaction write. Only one of them runs, so they may collide."""
        success = yield from self._written(txn.success)
        failure = yield from self._written(txn.failure)
        if success is None or failure is None:
            return None
        success[0].update(failure[0])
        success[1].add_all(failure[1])
        return success
