"""A range in key order, read in chunks at one revision, for a client that reads at its own pace.

Between two chunks only a revision and a key are kept. A snapshot would stop the reuse of free pages for as long as the
client reads. Each chunk is read from the newest state, as of the first chunk's revision. So a compaction may overtake a
slow client, as it may overtake one that pages with limits.
"""

from __future__ import annotations

from raftkv.state.mvcc.chunk import Chunk
from raftkv.state.mvcc.codec import key_of
from raftkv.state.mvcc.compression import event_bytes
from raftkv.state.mvcc.live_walk import newest_change, walk_live
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.range_cache import Run
from raftkv.state.mvcc.records import HEADER_BYTES, key_only_kv, newer_than, older_key_only_kv, older_stored, stored_at
from raftkv.state.mvcc.scan import BYTES_PER_STEP, KEYS_PER_STEP
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import key_work
from raftkv.steps import StepTimer
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import REVISION_BYTES


class RangePages:
    """One execution of a query in ascending key order without filters. Call `next` until `done`.

    The constructor raises CompactedError or FutureRevisionError.
    """

    __slots__ = ("_limit", "_query", "_resume", "_state", "done", "returned", "revision")

    def __init__(self, state: StoreState, query: RangeQuery) -> None:
        assert query.by_key, "chunks are in key order"
        assert query.filters is None, "filters are not supported here"
        state.check_readable(query.revision)
        self._state = state
        self._query = query
        self._resume = query.key
        self._limit = query.limit or 1 << 63
        self.revision = query.revision or state.current_revision
        """The revision of all chunks."""
        self.returned = 0
        """Number of keys in the chunks so far."""
        self.done = query.end is not None and query.end <= query.key
        """There are no more chunks."""

    @property
    def limit_reached(self) -> bool:
        """Done because of the limit. The interval may have more keys; `rest` counts them."""
        return self.returned == self._limit

    def rest(self) -> RangeQuery:
        """A query that counts the keys after the last one returned, at the same revision."""
        end = b"\x00" if self._query.end is None else self._query.end
        return RangeQuery(self._resume, end, revision=self.revision, count_only=True)

    def next(self, txn: ReadTxn) -> Chunk:
        """The next kvs; there may be none. `txn`: the newest state.

        At most the size of one RangeScan step plus one cached run. Raises CompactedError.
        """
        self._state.check_readable(self.revision)
        cache, keys_only = self._state.range_cache, self._query.keys_only
        newer = newer_than(self.revision)
        chunk = Chunk(cache, cache.changes, keys_only=keys_only)
        keys_left = KEYS_PER_STEP
        timer = StepTimer()
        while keys_left > 0 and chunk.size_bytes < BYTES_PER_STEP and not self.done:
            run, border = cache.find(self._resume, keys_only=keys_only)
            if run is not None and run.newest < newer:
                self._take(chunk, run)
            else:
                keys_left = self._read(txn, chunk, border if run is None else run.end, newer, keys_left, timer)
                if self._resume != border:
                    break  # the step has enough keys or bytes
        return chunk

    def _take(self, chunk: Chunk, run: Run) -> None:
        """Adds the query's part of a cached run."""
        end_key = self._query.end
        begin, end = run.skip(self._resume), len(run.ends)
        if end_key is not None and (run.end is None or end_key < run.end):
            end = run.skip(end_key)
        end = min(end, begin + self._limit - self.returned)
        if end > begin:
            chunk.add_cached(run.slice(begin, end))
        self.returned += end - begin
        if self.limit_reached:
            self._resume = key_of(run.encoded_kv(end - 1)) + b"\x00"
            self.done = True
        else:
            self._continue_from(run.end)

    def _read(
        self, txn: ReadTxn, chunk: Chunk, border: bytes | None, newer: bytes, keys_left: int, timer: StepTimer
    ) -> int:
        """Reads from the tables up to `border`, the end of the query or of the step. Returns `keys_left`."""
        query, state, start = self._query, self._state, self._resume
        end = border if query.end is None or (border is not None and border < query.end) else query.end
        newest, max_bytes = b"", BYTES_PER_STEP
        for key, record in walk_live(state, txn, start, end, self.revision):
            newest = max(newest, record)
            stored = self._stored(txn, key, record, newer)
            if stored:
                if query.keys_only and record >= newer:
                    max_bytes -= event_bytes(stored)  # reading it has cost time too
                    stored = older_key_only_kv(stored)
                chunk.add_stored(stored)
                self.returned += 1
            keys_left = 0 if timer.is_cold() else keys_left - key_work(key)
            if self.limit_reached or keys_left <= 0 or chunk.size_bytes >= max_bytes:
                end = key + b"\x00"
                break
        newest = newest_change(state, start, end, self.revision, newest)
        chunk.end_part((start, end, newest) if newest < newer else None)
        if self.limit_reached and end is not None:
            self._resume = end
            self.done = True
        else:
            self._continue_from(end)
        return keys_left

    def _stored(self, txn: ReadTxn, key: bytes, record: bytes, newer: bytes) -> bytes | None:
        """None if the key did not exist. An older KeyValue includes its value even if only keys are wanted."""
        tables = self._state.tables
        if record >= newer:
            return older_stored(txn, tables, key, record, self.revision)
        if len(record) == HEADER_BYTES:
            return None
        if self._query.keys_only:
            return key_only_kv(key, record)
        return stored_at(txn, tables, record[:REVISION_BYTES])

    def _continue_from(self, key: bytes | None) -> None:
        """All keys before `key` are read; None: all keys."""
        end = self._query.end
        if key is None or (end is not None and key >= end):
            self.done = True
        else:
            self._resume = key
