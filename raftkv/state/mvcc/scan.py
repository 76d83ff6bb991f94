"""A Range in small steps, on one snapshot.

A scan has two phases. *Collect* walks the interval until it has what the query needs. If a limit ends that early, the
remaining keys are only *counted*: with the block counters where a block is completely inside the interval, one by one
at its edges, and for a past revision also with the events since then, each of which changed the number of live keys by
a known amount. A later page of a list starts from the count of an earlier one instead (list_counts.py).

Between two steps a scan holds no cursor, only the key to continue from. So `txn` may be replaced by another transaction
on the same snapshot. The first step uses the shared read transaction, and only a longer scan pins a snapshot. A step is
limited by keys and bytes, so the same data always gives the same steps, unless it has to be read from disk.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final, NamedTuple

from raftkv.pb.responses import range_tail
from raftkv.state.mvcc.chunk import Chunk
from raftkv.state.mvcc.chunk_reader import ChunkReader
from raftkv.state.mvcc.codec import encode_kv, live_change, parse_event
from raftkv.state.mvcc.decompression import join
from raftkv.state.mvcc.live_walk import walk_live
from raftkv.state.mvcc.query import KEY, RangeQuery
from raftkv.state.mvcc.records import (
    HEADER_BYTES,
    encoded_kv_at,
    event_at,
    newer_than,
    older_kv,
    older_stored,
)
from raftkv.state.mvcc.sort import Backwards, Ordering, SortedRuns
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import key_work
from raftkv.steps import Steps, StepTimer
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import CURRENT_HEADER, KEY_CHUNK, REVISION_BYTES, pack_revision

KEYS_PER_STEP: int = 2000
"""Keys or events per step: 1 to 4 ms. A long key counts as several (`key_work`)."""
BYTES_PER_STEP: Final = 1 << 20
"""Bytes of KeyValues or events per step. The last one may exceed it."""
CACHE_SPEEDUP: Final = 8
"""A step may take this many times more bytes from the cache, because these need no lookup or copy."""
FEW_EVENTS: Final = 512
"""Up to this many revisions after the read one, reading their events is cheap enough in any case."""


class RangeResult(NamedTuple):
    """The result of a Range. `body` follows the encoded header in a RangeResponse."""

    body: bytes
    """Fields 2 (kvs), 3 (more) and 4 (count) of RangeResponse, encoded."""
    total: int
    """The `count` field."""
    revision: int
    """The current revision at the time of the read: header.revision."""


class RangeScan:
    """One execution of a query. The constructor raises CompactedError or FutureRevisionError."""

    __slots__ = (
        "_by_counters",
        "_bytes_left",
        "_changes",
        "_count",
        "_edge_sign",
        "_edges",
        "_encoded_kvs",
        "_is_planned",
        "_joined",
        "_joined_count",
        "_newest",
        "_order",
        "_planned",
        "_resume",
        "_resume_event",
        "_revision",
        "_sorts_keys_first",
        "_state",
        "_stopped_at",
        "held_bytes",
        "is_done",
        "last_step_work",
        "query",
        "txn",
    )

    def __init__(self, state: StoreState, txn: ReadTxn, query: RangeQuery, newest: int) -> None:
        """`newest`: the main revision of the newest write that `txn` sees, committed or not."""
        state.check_readable(query.revision)
        self._state = state
        self.txn = txn
        """May be replaced between steps by another transaction on the same snapshot."""
        self.query = query
        self._newest = newest
        self._revision = query.revision or newest
        self._changes = state.range_cache.changes
        """The cache's count of writes at the start."""
        self._count = 0
        self._resume = query.key
        """The key from which the current phase continues."""
        self._resume_event = pack_revision(self._revision + 1, 0)
        self._encoded_kvs: list[bytes] = []
        """KeyValues that are not joined yet, if the result is in key order."""
        self._joined: list[bytes] = []
        """The KeyValues of earlier steps."""
        self._joined_count = 0
        """Number of KeyValues in `_joined`. In the end, also those that were found beyond the limit."""
        self.held_bytes = 0
        """Memory held by the result so far."""
        self._order: Ordering | None = None
        """The result so far, if it is not in key order."""
        self._sorts_keys_first = False
        """`_order` gets keys instead of KeyValues, so that only the values within the limit are read."""
        self._bytes_left = 0
        """Of the current step, if the query is not plain."""
        self._edges: list[tuple[bytes, bytes | None]] = []
        """Intervals whose live keys must still be counted, the next one at the end."""
        self._edge_sign = 1
        """-1: their keys are subtracted."""
        self._by_counters = False
        """Whether to count with the block counters, which reflect the newest state."""
        self._is_planned = False
        """Whether `_planned` is known. If not, keys are counted one by one."""
        self._planned = 0
        """Live keys in the interval without its edges, according to the block counters or an earlier page."""
        self._stopped_at: tuple[bytes, int] | None = None
        """The key at which a limit ended the walk, and the number of live keys before it."""
        self.last_step_work = 0
        """At least the keys that its last step read. For callers that run many short scans in one step."""
        self.is_done = False
        """The result is complete: `result` or `chunks` may be called."""
        if query.end is not None and query.end <= query.key:
            self.is_done = True
            return
        if query.single:
            return
        if query.fetch or query.count_only:
            self._plan_count()
        if query.count_only:
            self._count = self._planned
        elif not query.by_key:
            is_reversed = query.sort_target == KEY
            self._order = Backwards(query.limit) if is_reversed else SortedRuns(query.descend, query.limit)
            if query.limit and not (query.fetch or query.keys_only or query.wants_value):
                # A key within the limit is then looked up again, which pays if most keys are beyond it.
                self._sorts_keys_first = 2 * query.limit < state.blocks.max_keys(query.key, query.end)

    def steps(self) -> Steps[None]:
        """Runs the scan. A short one does not yield at all."""
        if self.is_done:
            return
        if self.query.single:
            self._collect_single()
        elif self.query.count_only:
            pass
        elif self.query.plain and not (self.query.keys_only and self._state.follows_36):  # etcd 3.6 shows leases
            yield from self._collect_plain()
        else:
            while not self._collect_filtered():
                yield
            if self._sorts_keys_first and self._order is not None:
                yield from self._read_sorted(self._order)
        while self._edges and not self._count_edges():
            yield
        while self._by_counters and self._revision < self._newest and not self._count_events():
            yield
        self._note_count()
        self.is_done = True

    @property
    def is_joined(self) -> bool:
        """The chunks of the result are already built, except the last ones."""
        return self._order is None

    @property
    def expected_bytes(self) -> int:
        """An estimate of the whole result's memory, from the keys found so far and the number of keys ahead."""
        order = self._order
        found = self._joined_count + len(self._encoded_kvs) if order is None else order.kept
        if self.is_done or not found:
            return self.held_bytes
        ahead = self._state.blocks.max_keys(self._resume, self.query.end)
        max_kept = self.query.fetch or (self.query.limit if order is None else order.max_kept)
        if max_kept:
            ahead = min(ahead, max_kept - found)
        return self.held_bytes + self.held_bytes * max(ahead, 0) // found

    def result(self) -> RangeResult:
        more = self._cut()
        encoded_kvs = self._encoded_kvs if self._order is None else self._order.encoded_kvs()
        body = b"".join([*self._joined, *encoded_kvs, range_tail(more, self._count)])
        return RangeResult(body, self._count, self._newest)

    def chunks(self) -> Iterator[bytes]:
        """The body of `result` in chunks, for a result that is too large to be copied in one operation. Can be called
        once."""
        more = self._cut()
        if self._order is None:
            joined = self._joined
            joined.reverse()  # each chunk is freed when it is yielded, which is cheap at the end of a list
            while joined:
                yield joined.pop()
            yield b"".join(self._encoded_kvs)
        else:
            chunk: list[bytes] = []
            size_bytes = 0
            for encoded_kv in self._order.encoded_kvs():
                chunk.append(encoded_kv)
                size_bytes += len(encoded_kv)
                if len(chunk) >= KEYS_PER_STEP or size_bytes >= BYTES_PER_STEP:
                    yield b"".join(chunk)
                    chunk, size_bytes = [], 0
            if chunk:
                yield b"".join(chunk)
        yield range_tail(more, self._count)

    def _cut(self) -> bool:
        """Truncates the result to the limit. Returns whether there are more kvs."""
        limit = self.query.limit
        if not 0 < limit < self._found():
            return False
        if self._order is None and self._encoded_kvs:
            del self._encoded_kvs[limit - self._joined_count :]
        return True

    # --- fetching ---

    def _collect_single(self) -> None:
        """A lookup costs less than a walk, which must also find the neighbors of the key."""
        key = self.query.key
        encoded_kv = encoded_kv_at(self.txn, self._state.tables, key, self._revision)
        self.last_step_work = key_work(key)
        if encoded_kv is not None:
            self._encoded_kvs.append(encoded_kv)
            self._count, self.held_bytes = 1, len(encoded_kv)

    def _collect_plain(self) -> Steps[None]:
        """Collects KeyValues in key order. Each step's are decompressed while the next one's are read."""
        reader = ChunkReader(self._state, self.query, self._revision, looks_ahead=True)
        previous: Chunk | None = None  # of the step before, if the thread has taken it
        is_last = False
        while not is_last:
            chunk = Chunk(self._state.range_cache, self._changes, keys_only=self.query.keys_only)
            is_last = self._fill(reader, chunk)
            self.held_bytes += chunk.size_bytes
            # A short read gains nothing from another step.
            is_short = is_last and previous is None
            is_deferred = not is_short and chunk.start()
            if previous is not None:
                self._finish(previous)
            if is_deferred:
                previous = chunk
            else:
                previous = None
                self._finish(chunk)
            del chunk  # a waiting scan must not keep the buffers of a finished chunk
            if is_deferred or not is_last:
                yield
        if previous is not None:
            self._finish(previous)

    def _finish(self, chunk: Chunk) -> None:
        self._joined.extend(map(join, chunk.finish_parts()))

    def _fill(self, reader: ChunkReader, chunk: Chunk) -> bool:
        """Finds the KeyValues of one step. Returns whether they are the last."""
        self.last_step_work = reader.fill(self.txn, chunk, KEYS_PER_STEP, BYTES_PER_STEP, CACHE_SPEEDUP)
        self._joined_count = reader.found
        self._resume = reader.resume
        if reader.last_key is not None:
            self._stop_early(reader.last_key, reader.found)
        elif reader.is_done:
            self._reached_end(reader.found)
        return reader.is_done

    def _join(self) -> None:
        """Joins the KeyValues of this step, which are in their final order. One chunk takes less memory."""
        if self._encoded_kvs:
            self._joined.append(b"".join(self._encoded_kvs))
            self._joined_count += len(self._encoded_kvs)
            self._encoded_kvs.clear()

    def _collect_filtered(self) -> bool:
        """Takes the keys that pass the filters, in any order."""
        txn, tables, query, order = self.txn, self._state.tables, self.query, self._order
        newer = newer_than(self._revision)
        keys_left = KEYS_PER_STEP
        timer = StepTimer()
        self._bytes_left = BYTES_PER_STEP
        for key, record in walk_live(self._state, txn, self._resume, query.end, self._revision):
            keys_left -= key_work(key)
            if record >= newer:
                older = older_kv(txn, tables, key, record, self._revision)
                if older is not None:
                    self._offer(key, record, older)
            elif len(record) > HEADER_BYTES:
                self._offer(key, record, event_at(txn, tables, record[:REVISION_BYTES]) if query.wants_value else None)
            if query.fetch and query.fetch == self._found():
                self._end_step(keys_left)
                return self._stop_early(key, self._count)
            if keys_left <= 0 or self._bytes_left <= 0 or timer.is_cold():
                self._resume = key + b"\x00"
                self._end_step(keys_left)
                if order is None:
                    self._join()
                return False
        self._end_step(keys_left)
        return self._reached_end(self._count)

    def _offer(self, key: bytes, record: bytes, encoded_kv: bytes | None) -> None:
        """Counts a live key, and takes it if it passes the filters. Without `encoded_kv`, `record` describes it."""
        query, value = self.query, b""
        self._count += 1
        if encoded_kv is None:
            mod, _, create, version, lease = CURRENT_HEADER.unpack_from(record)
        else:
            self._bytes_left -= len(encoded_kv)  # reading it has cost time even if the response omits it
            _, create, mod, version, value, lease = parse_event(encoded_kv)
        if query.filters is not None and not query.filters.admit(create, mod):
            return
        if self._sorts_keys_first:
            taken = key
        elif query.keys_only:
            # If no values are needed, etcd 3.7 responds from its index, which has no leases.
            shown = lease if query.wants_value or self._state.follows_36 else 0
            taken = encode_kv(key, create, mod, version, b"", shown)
        else:
            taken = encoded_kv or event_at(self.txn, self._state.tables, record[:REVISION_BYTES])
        if taken is not encoded_kv:
            self._bytes_left -= len(taken)
        if self._order is None:
            self._encoded_kvs.append(taken)
        else:
            self._order.add(query.sort_value(create, mod, version, value), taken)

    def _read_sorted(self, order: Ordering) -> Steps[None]:
        """Reads the KeyValues of the keys that `order` has kept."""
        self._order, self._resume, self.held_bytes = None, self.query.key, 0
        work = self.last_step_work
        timer = StepTimer()
        for key in order.encoded_kvs():
            if work >= KEYS_PER_STEP or self._bytes_left <= 0 or timer.is_cold():
                self._join()
                yield
                work = 0
                timer = StepTimer()
                self._bytes_left = BYTES_PER_STEP
            encoded_kv = encoded_kv_at(self.txn, self._state.tables, key, self._revision)
            assert encoded_kv is not None, "the walk has found it in the same snapshot"
            self._encoded_kvs.append(encoded_kv)
            self.held_bytes += len(encoded_kv)
            self._bytes_left -= len(encoded_kv)
            work += key_work(key)
        self._join()
        self.last_step_work, self._joined_count = work, order.found

    def _found(self) -> int:
        """The number of keys so far that belong to the result, or would without a limit."""
        return self._joined_count + len(self._encoded_kvs) if self._order is None else self._order.found

    def _end_step(self, keys_left: int) -> None:
        self.last_step_work = KEYS_PER_STEP - keys_left
        if self._order is None:
            self.held_bytes += sum(map(len, self._encoded_kvs))
        else:
            self._order.end_run()
            self.held_bytes = self._order.held_bytes

    def _reached_end(self, count: int) -> bool:
        """The walk reached the end of the interval, so nothing is left to count."""
        self._count = count
        self._edges, self._by_counters = [], False
        return True

    def _stop_early(self, key: bytes, seen: int) -> bool:
        """The query has enough with `key`, live key number `seen`. The remaining keys are only counted."""
        self._stopped_at = key, seen - 1
        if self._is_planned:
            self._count = self._planned
        else:
            self._count = seen
            self._edges = [(key + b"\x00", self.query.end)]
        return True

    # --- counting ---

    def _plan_count(self) -> None:
        """Decides how to count the keys that are not fetched. This must happen now, while the block counters match the
        snapshot."""
        query = self.query
        since = self._newest - self._revision
        if since and self._plan_from_earlier_page(since):
            return
        whole, edges = self._state.blocks.plan(query.key, query.end)
        self._is_planned = self._by_counters = since <= max(FEW_EVENTS, whole)
        if self._by_counters:
            self._planned = whole
            self._edges = edges
        else:
            self._edges = [(query.key, query.end)]

    def _plan_from_earlier_page(self, since: int) -> bool:
        """Clients spread their pages over the members, so the last one that was read here may be a few pages back."""
        key, state = self.query.key, self._state
        known = state.list_counts.find(self._revision, self.query.end)
        if known is None:
            return False
        start, count = known
        between = min(start, key), max(start, key)
        if state.blocks.count_bounds(between[0], between[1])[1] > max(since, KEYS_PER_STEP):
            return False
        self._is_planned, self._planned = True, count
        self._edges, self._edge_sign = [between], 1 if key <= start else -1
        return True

    def _note_count(self) -> None:
        """The revision of a request that is still being applied may get more changes."""
        state = self._state
        if self._stopped_at is not None and state.compacted_revision <= self._revision <= state.current_revision:
            key, before = self._stopped_at
            state.list_counts.note(self._revision, key, self.query.end, self._count - before)

    def _count_edges(self) -> bool:
        tables = self._state.tables
        revision = self._newest if self._by_counters else self._revision
        newer = newer_than(revision)
        keys_left, bytes_left = KEYS_PER_STEP, BYTES_PER_STEP
        timer = StepTimer()
        while self._edges:
            start, end = self._edges.pop()
            count = 0
            for key, record in walk_live(self._state, self.txn, start, end, revision):
                if record < newer:
                    count += len(record) > HEADER_BYTES
                else:
                    stored = older_stored(self.txn, tables, key, record, self._revision)
                    if stored is not None:
                        count += 1
                        bytes_left -= len(stored)
                keys_left -= 1 + len(key) // KEY_CHUNK  # as `key_work`
                bytes_left -= len(record)
                if keys_left <= 0 or bytes_left <= 0 or timer.is_cold():
                    self._count += self._edge_sign * count
                    self._edges.append((key + b"\x00", end))
                    return False
            self._count += self._edge_sign * count
        self.last_step_work += KEYS_PER_STEP - keys_left
        return True

    def _count_events(self) -> bool:
        """Corrects the count for a past revision: undoes how each event since then changed the number of live keys."""
        start, end = self.query.key, self.query.end
        events_left, bytes_left = KEYS_PER_STEP, BYTES_PER_STEP
        timer = StepTimer()
        events, compacted = self._state.tables.events, self._state.compacted_revision
        for revision, event in events.since(self.txn, self._resume_event, compacted, self._newest):
            key, change = live_change(event)
            if key >= start and (end is None or key < end):
                self._count -= change
            events_left -= 1
            bytes_left -= len(event)
            if events_left <= 0 or bytes_left <= 0 or timer.is_cold():
                self._resume_event = revision + b"\x00"
                return False
        self.last_step_work += KEYS_PER_STEP - events_left
        return True
