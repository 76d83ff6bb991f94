"""Reads an interval in key order, a chunk at a time, from the list cache or else from the tables.

Range (scan.py) and RangeStream (pages.py) both use it. A *run* is a stretch of consecutive keys in the cache
(range_cache.py). This module alone decides which runs a read may take, and which parts of a read may be cached.
"""

from __future__ import annotations

from raftkv.state.mvcc.chunk import Chunk
from raftkv.state.mvcc.codec import key_of
from raftkv.state.mvcc.compression import event_bytes
from raftkv.state.mvcc.live_walk import newest_change, walk_live
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.range_cache import Run
from raftkv.state.mvcc.records import HEADER_BYTES, key_only_kv, newer_than, older_key_only_kv, older_stored, stored_at
from raftkv.state.mvcc.state import StoreState
from raftkv.steps import StepTimer
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import KEY_CHUNK, REVISION_BYTES


class ChunkReader:
    """Call `fill` until `is_done`. Between two calls it holds no cursor and no transaction."""

    __slots__ = ("_looks_ahead", "_query", "_revision", "_state", "_wanted", "found", "is_done", "last_key", "resume")

    def __init__(self, state: StoreState, query: RangeQuery, revision: int, *, looks_ahead: bool) -> None:
        """`looks_ahead`: find one key beyond the limit, which is in no chunk and only shows that there are more."""
        self._state = state
        self._query = query
        self._revision = revision
        self._looks_ahead = looks_ahead
        self._wanted = query.fetch if looks_ahead else query.limit
        """The number of keys to find; 0: all."""
        self.found = 0
        self.resume = query.key
        """The key from which the next chunk starts."""
        self.last_key: bytes | None = None
        """The last key found, if the limit has ended the read."""
        self.is_done = query.end is not None and query.end <= query.key

    def fill(self, txn: ReadTxn, chunk: Chunk, max_keys: int, max_bytes: int, cache_speedup: int = 1) -> int:
        """Adds the KeyValues of one step to `chunk`. Returns how much of `max_keys` it has used.

        The last KeyValue or cached run may exceed `max_bytes`. Cached bytes are divided by `cache_speedup`.
        """
        query = self._query
        # A compaction that has overtaken this read may have removed tombstones, which `newest` of a run then lacks.
        runs_before = newer_than(self._revision) if self._revision >= self._state.compacted_revision else b""
        keys_left, bytes_left = max_keys, max_bytes
        timer = StepTimer()
        while keys_left > 0 and bytes_left > 0 and not self.is_done:
            size_bytes = chunk.size_bytes
            run, border = self._state.range_cache.find(self.resume, keys_only=query.keys_only)
            if run is not None and run.newest < runs_before:
                self._take(chunk, run)
                bytes_left -= (chunk.size_bytes - size_bytes) // cache_speedup
            else:
                if border is None or (query.end is not None and query.end < border):
                    border = query.end
                keys_left = self._read(txn, chunk, border, keys_left, bytes_left, timer)
                bytes_left -= chunk.size_bytes - size_bytes
        return max_keys - keys_left

    def _take(self, chunk: Chunk, run: Run) -> None:
        """Adds the query's part of a cached run."""
        end_key = self._query.end
        begin, end = run.skip(self.resume), len(run.ends)
        if end_key is not None and (run.end is None or end_key < run.end):
            end = run.skip(end_key)
        is_enough = 0 < self._wanted <= self.found + end - begin
        if is_enough:
            end = begin + self._wanted - self.found
            self.last_key = key_of(run.encoded_kv(end - 1))
        self.found += end - begin
        if is_enough and self._looks_ahead:
            end -= 1
        if end > begin:
            chunk.add_cached(run.slice(begin, end))
        self._continue_from(run.end)

    def _read(
        self, txn: ReadTxn, chunk: Chunk, end: bytes | None, keys_left: int, bytes_left: int, timer: StepTimer
    ) -> int:
        """Reads from the tables up to `end`, the limit or the end of the step. Returns what is left of `keys_left`."""
        tables = self._state.tables
        keys_only = self._query.keys_only
        wanted = self._wanted
        start = self.resume
        newer = newer_than(self._revision)
        max_bytes = chunk.size_bytes + bytes_left
        newest = b""
        is_enough = False
        for key, record in walk_live(self._state, txn, start, end, self._revision):
            if record > newest:
                newest = record
            if record >= newer:
                stored = older_stored(txn, tables, key, record, self._revision)
                if stored and keys_only:
                    max_bytes -= event_bytes(stored)  # reading it has cost time too
                    stored = older_key_only_kv(stored)
            elif len(record) == HEADER_BYTES:
                stored = None
            elif keys_only:
                stored = key_only_kv(key, record)
            else:
                stored = stored_at(txn, tables, record[:REVISION_BYTES])
            if stored:
                chunk.add_stored(stored)
                self.found += 1
                is_enough = self.found == wanted
            keys_left -= 1 + len(key) // KEY_CHUNK  # as `key_work`
            if chunk.size_bytes >= max_bytes or timer.is_cold():
                keys_left = 0
            if is_enough or keys_left <= 0:
                self.last_key = key if is_enough else None
                end = key + b"\x00"
                break
        newest = newest_change(self._state, start, end, self._revision, newest)
        # A part that has changed since the revision does not show the current state, so it is not cached.
        chunk.end_part((start, end, newest) if newest < newer else None, omit_last=is_enough and self._looks_ahead)
        self._continue_from(end)
        return keys_left

    def _continue_from(self, key: bytes | None) -> None:
        """Notes that the keys before `key` are read; None: all keys. Ends the read if it needs no more."""
        end = self._query.end
        if self.last_key is not None or key is None or (end is not None and key >= end):
            self.is_done = True
        else:
            self.resume = key
