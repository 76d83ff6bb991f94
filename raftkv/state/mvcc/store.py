"""The multi-version store: current and historical reads, the writer of an apply batch, compaction.

Keys and values are in four tables. The in-memory state is a StoreState (state.py). Callers open, commit and abort the
transactions, and pass them in. This package does not depend on leases, users, Raft or the network.

    current   user key → newest revision         written by Writer, read by RangeScan
    history   user key → superseded revisions    written by Writer, cleared by Compaction
    events    revision → event with its value    written by Writer, cleared by Compaction, read by everything
    blocks    live keys in each run of keys      written by Blocks
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from typing import Final

from raftkv.pb.responses import COUNT_OF_ONE
from raftkv.state.mvcc.blocks import TARGET_ENTRIES
from raftkv.state.mvcc.codec import KeyState
from raftkv.state.mvcc.compaction import Compaction
from raftkv.state.mvcc.errors import CompactedError, FutureRevisionError
from raftkv.state.mvcc.hashkv import HashResult, hash_kv
from raftkv.state.mvcc.jump import read_due
from raftkv.state.mvcc.live_walk import walk_live
from raftkv.state.mvcc.pages import RangePages
from raftkv.state.mvcc.prefix_quotas import load_quotas
from raftkv.state.mvcc.query import RangeQuery, interval
from raftkv.state.mvcc.records import HEADER_BYTES, encoded_kv_at, event_at, newest_state, states_of
from raftkv.state.mvcc.scan import RangeResult, RangeScan
from raftkv.state.mvcc.state import FIRST_REVISION, StoreState
from raftkv.state.mvcc.userkeys import walk
from raftkv.steps import Steps
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.schema import KEY_CHUNK, REVISION_BYTES, Meta, Tables, unpack_revision, unpack_u64

_COPIED: Final = ("current_revision", "compacted_revision", "jump_due_after", "compress", "follows_36")
"""Attributes that `fork` and `join` copy unchanged."""
_COUNTERS: Final = ("puts", "deletes", "deletions", "ranges", "transactions")
"""Attributes of StoreState that a fork counts from 0."""


class Store(StoreState):
    """One store. `load` must be called before anything else, and again after an aborted write transaction."""

    __slots__ = ("compaction",)

    def __init__(
        self, tables: Tables, *, block_entries: int = TARGET_ENTRIES, compress: bool = True, cache_bytes: int = 0
    ) -> None:
        """As StoreState."""
        super().__init__(tables, block_entries=block_entries, compress=compress, cache_bytes=cache_bytes)
        self.compaction = Compaction(self)

    def load(self, txn: ReadTxn) -> None:
        """Reads the state from disk. Raises SchemaError if it contradicts itself."""
        tables = self.tables
        self.range_cache.clear()
        self.list_counts.clear()
        self.compaction.load(txn)
        newest = tables.events.last_before(txn)
        # Compaction may have removed the newest event, if it was a tombstone. The revision must not fall below it.
        self.current_revision = max(
            FIRST_REVISION,
            0 if newest is None else unpack_revision(newest[0])[0],
            self.compacted_revision,
            unpack_u64(tables.meta.get(txn, Meta.CURRENT_REVISION) or bytes(8)),
        )
        self.is_history_expendable = tables.meta.get(txn, Meta.EXPENDABLE_HISTORY) is not None
        self.lost_before = unpack_u64(tables.meta.get(txn, Meta.LOST_BEFORE) or bytes(8))
        self.jump_due_after = read_due(txn, tables)
        self.blocks.load(txn, self.current_revision)
        self.quotas = load_quotas(txn, tables, self.current_revision)

    def fork(self) -> Store:
        """A copy of the state, for a writer whose changes must not be seen yet. Write nothing here before `join`."""
        fork = Store(self.tables)
        for name in _COPIED:
            setattr(fork, name, getattr(self, name))
        fork.blocks = self.blocks.copy()
        fork.quotas = None if self.quotas is None else self.quotas.copy()
        fork.compaction.follow(self.compaction)
        return fork

    def join(self, fork: Store, spans: Iterable[tuple[bytes, bytes]]) -> None:
        """Adopts the state of the fork. `spans`: (first key, last key) of the intervals with all changed keys."""
        for first, last in spans:
            self.range_cache.invalidate_range(first, last)
        self.compaction.follow(fork.compaction)
        self.blocks = fork.blocks
        self.quotas = fork.quotas
        for name in _COPIED:
            setattr(self, name, getattr(fork, name))
        for name in _COUNTERS:
            setattr(self, name, getattr(self, name) + getattr(fork, name))

    def count_bounds(self, key: bytes, range_end: bytes) -> tuple[int, int]:
        """Upper bounds for (live keys, all entries) in an interval. Entries include tombstones."""
        return self.blocks.count_bounds(*interval(key, range_end))

    def flush(self, txn: WriteTxn) -> None:
        """Writes the block counters and the usage of quotas, which are in memory between commits. Call it in each
        transaction before its commit."""
        self.blocks.flush(txn)
        if self.quotas is not None:
            self.quotas.write_usage(txn, self.tables, self.current_revision)

    # --- reads: `txn` is a snapshot of the newest commit, or the open write transaction ---

    def range(self, txn: ReadTxn, query: RangeQuery) -> RangeResult:
        """Runs `query` to completion. Use `scan` if it may be long."""
        self.ranges += 1
        if query.point and len(query.key) <= KEY_CHUNK:
            record = self.tables.current.get(txn, query.key)
            if record is None or len(record) == HEADER_BYTES:
                return RangeResult(b"", 0, self.current_revision)
            encoded_kv = event_at(txn, self.tables, record[:REVISION_BYTES])
            return RangeResult(encoded_kv + COUNT_OF_ONE, 1, self.current_revision)
        scan = RangeScan(self, txn, query, self.current_revision)
        for _ in scan.steps():
            pass
        return scan.result()

    def scan(self, txn: ReadTxn, query: RangeQuery) -> RangeScan:
        """Runs `query` in steps: run `steps()`, then call `result()`."""
        self.ranges += 1
        return RangeScan(self, txn, query, self.current_revision)

    def pages(self, query: RangeQuery) -> RangePages:
        """Runs `query` in key order. Each chunk can be sent as soon as it is read."""
        self.ranges += 1
        return RangePages(self, query)

    def get(self, txn: ReadTxn, key: bytes, *, with_value: bool = True) -> KeyState | None:
        """The newest state of a key; None if the key does not exist."""
        return newest_state(txn, self.tables, key, with_value=with_value)

    def states(self, txn: ReadTxn, key: bytes, range_end: bytes) -> Iterator[KeyState]:
        """The newest state of each key in an interval, in key order. Deleted keys have version 0."""
        start, end = interval(key, range_end)
        return states_of(txn, self.tables, walk(txn, self.tables, start, end), with_value=True)

    def live_states(
        self, txn: ReadTxn, key: bytes, range_end: bytes, newest: int, *, with_value: bool
    ) -> Iterator[KeyState]:
        """The same without most deleted keys (`walk_live`). `newest`: the current revision of `txn`."""
        start, end = interval(key, range_end)
        return states_of(txn, self.tables, walk_live(self, txn, start, end, newest), with_value=with_value)

    def encoded_kv(self, txn: ReadTxn, revision: bytes) -> bytes:
        """A superseded KeyValue, encoded. `revision`: the one in its `Change`."""
        return event_at(txn, self.tables, revision)

    def encoded_kv_at(self, txn: ReadTxn, key: bytes, revision: int) -> bytes | None:
        """The encoded KeyValue (12 len KeyValue) of `key` at `revision`; None if it did not exist then, or is
        compacted."""
        if revision < self.compacted_revision:
            return None
        return encoded_kv_at(txn, self.tables, key, revision)

    def hash_kv(self, read: Callable[[], ReadTxn], revision: int, *, compacted: int | None = None) -> Steps[HashResult]:
        """HashKV at `revision` (0 = current). `read` gives the transaction for each step. Raises CompactedError,
        FutureRevisionError.

        `compacted`: an earlier compact revision to hash for. Valid only until compaction removes anything newer."""
        if compacted is None:
            self.check_readable(revision)
            compacted = self.compacted_revision
        return hash_kv(self, read, revision, compacted)

    # --- compaction ---

    def schedule_compaction(self, txn: WriteTxn, revision: int) -> None:
        """Rejects reads of everything older than `revision` from now on. `compaction` removes it later.

        Raises CompactedError, FutureRevisionError.
        """
        if revision <= self.compacted_revision:
            raise CompactedError(revision, self.compacted_revision)
        if revision > self.current_revision:
            raise FutureRevisionError(revision, self.current_revision)
        self.compaction.schedule(txn, revision)

    def jump(self, txn: WriteTxn, revision: int) -> None:
        """Continues at a later revision, at which everything is compacted."""
        assert revision > self.current_revision, "a jump goes forward"
        self.current_revision = revision
        self.compaction.schedule(txn, revision)
        self.compaction.unhashed = None  # HashKV would return that hash, on all members but those that join later
