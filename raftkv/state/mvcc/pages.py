"""A range in key order, read in chunks at one revision, for a client that reads at its own pace.

Between two chunks only a revision and a key are kept. A snapshot would stop the reuse of free pages for as long as the
client reads. Each chunk is read from the newest state, as of the first chunk's revision. So a compaction may overtake a
slow client, as it may overtake one that pages with limits.
"""

from __future__ import annotations

from raftkv.state.mvcc.codec import encode_kv, key_of, parse_event
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.range_cache import Run
from raftkv.state.mvcc.records import HEADER_BYTES, event_at, newer_than, older_kv
from raftkv.state.mvcc.scan import BYTES_PER_STEP, KEYS_PER_STEP
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import key_work, walk
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import CURRENT_HEADER, REVISION_BYTES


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

    def next(self, txn: ReadTxn) -> bytes:
        """The next kvs, encoded as fields of RangeResponse; may be empty. `txn`: the newest state.

        At most the size of one RangeScan step plus one cached run. Raises CompactedError.
        """
        self._state.check_readable(self.revision)
        cache, keys_only = self._state.range_cache, self._query.keys_only
        newer = newer_than(self.revision)
        chunks: list[bytes] = []
        keys_left, bytes_left = KEYS_PER_STEP, BYTES_PER_STEP
        while keys_left > 0 and bytes_left > 0 and not self.done:
            run, border = (None, None) if keys_only else cache.find(self._resume)
            if run is not None and run.newest < newer:
                chunks.append(self._take(run))
            else:
                chunk, keys_left = self._read(txn, border if run is None else run.end, newer, keys_left, bytes_left)
                chunks.append(chunk)
                if self._resume != border:
                    break  # the step has enough keys or bytes
            bytes_left -= len(chunks[-1])
        return b"".join(chunks)

    def _take(self, run: Run) -> bytes:
        """The query's part of a cached run."""
        end_key = self._query.end
        begin, end = run.skip(self._resume), len(run.ends)
        if end_key is not None and (run.end is None or end_key < run.end):
            end = run.skip(end_key)
        end = min(end, begin + self._limit - self.returned)
        chunk = run.slice(begin, end) if end > begin else b""
        self.returned += end - begin
        if self.limit_reached:
            self._resume = key_of(run.encoded_kv(end - 1)) + b"\x00"
            self.done = True
        else:
            self._continue_from(run.end)
        return chunk

    def _read(
        self, txn: ReadTxn, border: bytes | None, newer: bytes, keys_left: int, bytes_left: int
    ) -> tuple[bytes, int]:
        """Reads from the tables up to `border`, the end of the query or of the step. The second result is
        `keys_left`."""
        query, tables, start = self._query, self._state.tables, self._resume
        end = border if query.end is None or (border is not None and border < query.end) else query.end
        newest = b""
        encoded_kvs: list[bytes] = []
        for key, record in walk(txn, tables, start, end):
            newest = max(newest, record)
            encoded_kv = self._encoded_kv(txn, key, record, newer)
            keys_left -= key_work(key)
            if encoded_kv:
                bytes_left -= len(encoded_kv)
                if query.keys_only and record >= newer:
                    state = parse_event(encoded_kv)
                    encoded_kv = encode_kv(key, state.create, state.mod, state.version, b"", 0)
                encoded_kvs.append(encoded_kv)
            if self.returned + len(encoded_kvs) == self._limit or keys_left <= 0 or bytes_left <= 0:
                end = key + b"\x00"
                break
        if newest < newer and not query.keys_only:
            self._state.range_cache.add(start, end, encoded_kvs, newest[:8])
        self.returned += len(encoded_kvs)
        if self.limit_reached and end is not None:
            self._resume = end
            self.done = True
        else:
            self._continue_from(end)
        return b"".join(encoded_kvs), keys_left

    def _encoded_kv(self, txn: ReadTxn, key: bytes, record: bytes, newer: bytes) -> bytes | None:
        """None if the key did not exist. An older KeyValue includes its value even if only keys are wanted."""
        tables = self._state.tables
        if record >= newer:
            return older_kv(txn, tables, key, record, self.revision)
        if len(record) == HEADER_BYTES:
            return None
        if self._query.keys_only:
            mod, _, create, version, _ = CURRENT_HEADER.unpack_from(record)
            return encode_kv(key, create, mod, version, b"", 0)
        return event_at(txn, tables, record[:REVISION_BYTES])

    def _continue_from(self, key: bytes | None) -> None:
        """All keys before `key` are read; None: all keys."""
        end = self._query.end
        if key is None or (end is not None and key >= end):
            self.done = True
        else:
            self._resume = key
