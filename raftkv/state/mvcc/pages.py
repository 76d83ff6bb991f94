"""A range in key order, read in chunks at one revision, for a client that reads at its own pace.

Between two chunks only a revision and a key are kept. A snapshot would stop the reuse of free pages for as long as the
client reads. Each chunk is read from the newest state, as of the first chunk's revision. So a compaction may overtake a
slow client, as it may overtake one that pages with limits.
"""

from __future__ import annotations

from raftkv.state.mvcc.chunk import Chunk
from raftkv.state.mvcc.chunk_reader import ChunkReader
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.scan import BYTES_PER_STEP, KEYS_PER_STEP
from raftkv.state.mvcc.state import StoreState
from raftkv.storage.backend.handles import ReadTxn


class RangePages:
    """One execution of a query in ascending key order without filters. Call `next` until `done`.

    The constructor raises CompactedError or FutureRevisionError.
    """

    __slots__ = ("_query", "_reader", "_state", "revision")

    def __init__(self, state: StoreState, query: RangeQuery) -> None:
        assert query.by_key, "chunks are in key order"
        assert query.filters is None, "filters are not supported here"
        state.check_readable(query.revision)
        self._state = state
        self._query = query
        self.revision = query.revision or state.current_revision
        """The revision of all chunks."""
        self._reader = ChunkReader(state, query, self.revision, looks_ahead=False)

    @property
    def returned(self) -> int:
        """Number of keys in the chunks so far."""
        return self._reader.found

    @property
    def done(self) -> bool:
        """There are no more chunks."""
        return self._reader.is_done

    @property
    def limit_reached(self) -> bool:
        """Done because of the limit. The interval may have more keys; `rest` counts them."""
        return self._reader.last_key is not None

    def rest(self) -> RangeQuery:
        """A query that counts the keys beyond the limit, at the same revision."""
        assert self._reader.last_key is not None, "the limit was reached"
        end = b"\x00" if self._query.end is None else self._query.end
        return RangeQuery(self._reader.last_key + b"\x00", end, revision=self.revision, count_only=True)

    def next(self, txn: ReadTxn) -> Chunk:
        """The next kvs; there may be none. `txn`: the newest state.

        At most the size of one RangeScan step plus one cached run. Raises CompactedError.
        """
        self._state.check_readable(self.revision)
        cache = self._state.range_cache
        chunk = Chunk(cache, cache.changes, keys_only=self._query.keys_only)
        self._reader.fill(txn, chunk, KEYS_PER_STEP, BYTES_PER_STEP)
        return chunk
