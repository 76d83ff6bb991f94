"""Measures the response of a write before it is proposed, while the write can still wait or be rejected.

The result is an upper bound for the state that this member has now. No snapshot is pinned, and no value is kept.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Callable, Iterable
from itertools import accumulate
from typing import TYPE_CHECKING, Final

from raftkv.pb import rpc_pb2
from raftkv.state.apply.errors import TooManyRanges
from raftkv.state.apply.txn import OPERATIONS_PER_STEP
from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.compression import decompress_event, event_bytes
from raftkv.state.mvcc.errors import MvccError
from raftkv.state.mvcc.live_walk import walk_live, walk_overhead
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.records import BYTES_PER_KEY, is_live, newer_than, older_stored, stored_at
from raftkv.state.mvcc.userkeys import get_record, key_work
from raftkv.storage.backend.schema import REVISION_BYTES

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import ReadTxn

_KEY_VALUE_BYTES: Final = 48
"""What a KeyValue in a response has at most besides its key and value."""


def newest_bytes(store: Store, txn: ReadTxn, key: bytes) -> int:
    """The size of a key's KeyValue; 0 if it does not exist."""
    record = get_record(txn, store.tables, key)
    if record is None or not is_live(record):
        return 0
    return event_bytes(stored_at(txn, store.tables, record[:REVISION_BYTES]))


class Repeats:
    """How much of a response may be the same data again. The rest is no larger than one Range of the whole store."""

    __slots__ = ("_end", "_largest_bytes", "size_bytes")

    def __init__(self) -> None:
        self._end: bytes | None = b""
        """Of the current group of overlapping intervals."""
        self._largest_bytes = 0
        self.size_bytes = 0
        """Of all parts except the largest of each group."""

    def add(self, query: RangeQuery, size_bytes: int) -> None:
        """In the order of `query.key`."""
        if self._end is not None and query.key >= self._end:
            self._largest_bytes = 0
        if self._end is not None:
            self._end = None if query.end is None else max(self._end, query.end)
        self.size_bytes += min(size_bytes, self._largest_bytes)
        self._largest_bytes = max(size_bytes, self._largest_bytes)


class ResponseSize:
    def __init__(self, store: Store, read: Callable[[], ReadTxn], max_repeated_bytes: int, max_bytes: int) -> None:
        """`read` returns the transaction for the current step."""
        self._store = store
        self._read = read
        self._max_repeated_bytes = max_repeated_bytes
        self._max_bytes = max_bytes
        self._step_work = 0

    def of_txn(self, txn: rpc_pb2.TxnRequest) -> Steps[int]:
        """Of the larger branch. Raises TooManyRanges."""
        success_bytes = yield from self._of_branch(txn.success)
        failure_bytes = yield from self._of_branch(txn.failure)
        return max(success_bytes, failure_bytes)

    def _of_branch(self, branch: Iterable[rpc_pb2.RequestOp]) -> Steps[int]:
        parts: list[tuple[RangeQuery, bool]] = []
        puts: list[tuple[bytes, int]] = []
        yield from self._collect(branch, parts, puts)
        if not parts:
            return 0
        parts.sort(key=lambda part: part[0].key)
        puts.sort()
        put_bytes = [0, *accumulate([size_bytes for _, size_bytes in puts])]
        total_bytes, repeats = 0, Repeats()
        for query, sees_puts in parts:
            size_bytes = yield from self._of_query(query)
            if sees_puts:
                end = len(puts) if query.end is None else bisect_left(puts, (query.end,))
                size_bytes += max(put_bytes[end] - put_bytes[bisect_left(puts, (query.key,))], 0)
            total_bytes += size_bytes
            repeats.add(query, size_bytes)
            if repeats.size_bytes > self._max_repeated_bytes:
                raise TooManyRanges(self._max_repeated_bytes)
            if total_bytes > self._max_bytes:
                raise TooManyRanges(self._max_bytes)
        return total_bytes

    def _collect(
        self, branch: Iterable[rpc_pb2.RequestOp], parts: list[tuple[RangeQuery, bool]], puts: list[tuple[bytes, int]]
    ) -> Steps[None]:
        """Appends (what an operation returns, whether that includes the puts) and (key, size). Both branches of a
        nested transaction count."""
        for op in branch:
            field = op.WhichOneof("request")
            if field == "request_txn":
                yield from self._collect(op.request_txn.success, parts, puts)
                yield from self._collect(op.request_txn.failure, parts, puts)
            elif field == "request_range":
                if not (read := op.request_range).count_only:
                    parts.append((RangeQuery.from_request(read), not (read.keys_only or read.revision > 0)))
            elif field == "request_put":
                put = op.request_put
                puts.append((put.key, put.ByteSize() + _KEY_VALUE_BYTES))
                if put.prev_kv:
                    parts.append((RangeQuery(put.key), False))
            elif (delete := op.request_delete_range).prev_kv:
                parts.append((RangeQuery(delete.key, delete.range_end), False))
            if self._is_step_full(1):
                yield

    def _of_query(self, query: RangeQuery) -> Steps[int]:
        store, start = self._store, query.key
        found = total_bytes = largest_bytes = 0
        while query.end is None or start < query.end:
            try:
                store.check_readable(query.revision)
            except MvccError:
                return 0  # apply rejects it
            txn = self._read()
            for key, record in walk_live(store, txn, start, query.end, query.revision or store.current_revision):
                size_bytes, read_bytes = self._of_key(txn, query, key, record)
                found += size_bytes > 0
                total_bytes += size_bytes
                largest_bytes = max(largest_bytes, size_bytes)
                self._step_work += key_work(key) + read_bytes // BYTES_PER_KEY
                if self._step_work >= OPERATIONS_PER_STEP or 0 < query.fetch <= found:
                    start = key + b"\x00"
                    break
            else:
                break
            if 0 < query.fetch <= found:
                break
            self._step_work = 0
            yield
        if self._is_step_full(walk_overhead(query.key, query.end)):
            yield
        return min(total_bytes, query.limit * largest_bytes) if query.limit else total_bytes

    def _of_key(self, txn: ReadTxn, query: RangeQuery, key: bytes, record: bytes) -> tuple[int, int]:
        """(what it adds to the response, what was read for that)."""
        tables = self._store.tables
        if query.revision and record >= newer_than(query.revision):
            stored = older_stored(txn, tables, key, record, query.revision)
        else:
            stored = stored_at(txn, tables, record[:REVISION_BYTES]) if is_live(record) else None
        if stored is None:
            return 0, 0
        read_bytes = event_bytes(stored)
        if query.filters is not None:
            state = parse_event(decompress_event(stored))
            if not query.filters.admit(state.create, state.mod):
                return 0, read_bytes
        return (len(key) if query.keys_only else read_bytes) + _KEY_VALUE_BYTES, read_bytes

    def _is_step_full(self, work: int) -> bool:
        self._step_work += work
        if self._step_work < OPERATIONS_PER_STEP:
            return False
        self._step_work = 0
        return True
