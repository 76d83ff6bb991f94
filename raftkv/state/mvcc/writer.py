"""Writes one apply batch. This is the hot path of the store.

A Writer exists for one batch; its transaction may hold many batches. Each request is `begin`, any number of puts and
deletes, then `end`. All changes of a request share one main revision and differ in their sub revision. Reads through
the Writer see the changes before them.

A change writes `current` (the new record), then `history` (the superseded revision, if there was one), then `events`
(with the value). The changes of the batch stay in `events` and `lease_moves`, for watches and leases. `finish` ends the
batch. Before the commit, call `Store.flush`.

After an aborted transaction the store's state in memory is ahead of the disk, and must be reloaded. Permissions and the
existence of leases are checked by `apply`, not here.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from typing import Final, TypeAlias

from raftkv.state.mvcc.codec import (
    KeyState,
    delete_event,
    encode_put,
    mod_field,
    put_head_bytes,
    put_numbers,
)
from raftkv.state.mvcc.compression import MIN_COMPRESSED_BYTES, CompressedTail, compress_event
from raftkv.state.mvcc.errors import KeyNotFoundError
from raftkv.state.mvcc.live_walk import walk_live
from raftkv.state.mvcc.query import RangeQuery, interval
from raftkv.state.mvcc.records import HEADER_BYTES, event_at, has_lease, is_live, newest_state, states_of
from raftkv.state.mvcc.scan import RangeScan
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import get_record, key_work, put_record
from raftkv.storage.backend.checked_table import CheckedEvents, Editor
from raftkv.storage.backend.checksums import NO_PREVIOUS
from raftkv.storage.backend.handles import WriteTxn
from raftkv.storage.backend.schema import CURRENT_HEADER, KEY_CHUNK, LIVE, REVISION, REVISION_BYTES, pack_u64, short_key
from raftkv.storage.backend.table import Record

_pack_header = CURRENT_HEADER.pack
_unpack_header = CURRENT_HEADER.unpack_from
_pack_revision = REVISION.pack
_NO_NUMBERS: Final = bytes(HEADER_BYTES - REVISION_BYTES)
"""What follows the revision in a tombstone."""

KEYS_PER_STEP: int = 500
"""Keys that a long delete reads in one step: 1 to 3 ms."""
DELETE_BYTES: Final = 76
"""Bytes that a deleted key adds to `history` and `events`, besides the key itself in both."""
FEW_KEYS: Final = 4
"""The pages that are reserved for each request are enough for deleting fewer short keys."""
LONG_KEY_BYTES: Final = 200
"""See `key_growth`."""


Change: TypeAlias = tuple[bytes, bytes, bytes | None]
"""One event, for watches: (key, event, prev).

`event`: the bytes of the Event. For a put the encoded KeyValue, for a delete `08 01` and a KeyValue with only key and
mod_revision. `prev`: the revision (a key of `events`) of the KeyValue before the change; None if there was none. A
plain tuple, because every put creates one.
"""

LeaseMove: TypeAlias = tuple[bytes, int, int]
"""A key changed its lease: (key, old lease, new lease), 0 = none."""


def key_growth(key_bytes: int) -> int:
    """Bytes that a put with a key of this length adds, beyond the size of its request. The key is in several tables,
    whose pages are partly empty. For most keys the pages reserved for each request are enough."""
    if key_bytes <= LONG_KEY_BYTES:
        return 0
    return key_bytes if key_bytes <= KEY_CHUNK else 3 * key_bytes


def delete_bytes(keys: int, key_bytes: int) -> int:
    """Bytes that deleting this many keys of this total length adds to the tables."""
    return 2 * key_bytes + DELETE_BYTES * keys


class Writer:
    """The writes of one batch in `txn`. There may be only one at a time."""

    __slots__ = (
        "_blocks",
        "_changes",
        "_compress",
        "_created",
        "_current",
        "_event_table",
        "_events",
        "_history",
        "_invalidate",
        "_main",
        "_mod",
        "_reserve",
        "_state",
        "_sub",
        "_tables",
        "_txn",
        "compressed",
        "events",
        "lease_moves",
    )

    def __init__(self, state: StoreState, txn: WriteTxn, reserve: Callable[[int], None]) -> None:
        """`reserve(size_bytes)` is called before writes that add much more to the tables than the size of their
        request. It raises an error if the disk is full."""
        tables = state.tables
        self._reserve = reserve
        self._state = state
        self._txn = txn
        self._tables = tables
        self._blocks = state.blocks
        self._compress = state.compress
        self._invalidate = state.range_cache.invalidate
        self._current = Editor(tables.current, txn.cursor(tables.current.db))
        self._history = txn.cursor(tables.history.db)
        assert isinstance(tables.events, CheckedEvents), "a store of an earlier format is only read"
        self._event_table = tables.events
        self._events = txn.cursor(tables.events.db)
        self._main = state.current_revision + 1
        self._sub = 0
        self._created = self._mod = b""
        """KeyValue fields, encoded once for all puts of a request. For new keys: create, mod and version 1. For others:
        mod, and the tag of version. Empty until the first put."""
        self._changes: list[Change] = []
        self.events: list[tuple[int, list[Change]]] = []
        """(main revision, its changes in order), ascending. The caller limits the size of a batch, and so of this."""
        self.lease_moves: list[LeaseMove] = []
        """(key, old lease, new lease) where these differ, in order of execution. The caller reads and clears it."""
        self.compressed: CompressedTail | None = None
        """A value of the current request that the proposer has already compressed."""

    def begin(self) -> None:
        """Starts a request: the next change gets main revision current + 1, sub revision 0."""
        self._main = self._state.current_revision + 1
        self._sub = 0
        self._mod = b""

    def end(self) -> int:
        """Ends the request. Returns the revision for its header: a new one, or the current one if nothing changed."""
        state = self._state
        if self._sub:
            state.current_revision = self._main
            self.events.append((self._main, self._changes))
            self._changes = []
        return state.current_revision

    @property
    def revision(self) -> int:
        """The revision for a header at this point of the request: current + 1 after the first change."""
        return self._main if self._sub else self._state.current_revision

    def put(self, key: bytes, value: bytes, lease: int = 0) -> bytes | None:
        """Stores `value`. Returns the revision of the previous KeyValue, for `encoded_kv`; None if the key did not
        exist."""
        if len(key) > LONG_KEY_BYTES:
            self._reserve(key_growth(len(key)))
        old = self._find(key)
        main = self._main
        sub = self._sub
        if not self._mod:
            self._mod = mod_field(main)
            self._created = put_numbers(main, self._mod, 1)
        self._sub = sub + 1
        if old is not None and len(old) > HEADER_BYTES:
            mod, _, create, version, old_lease = _unpack_header(old)
            version += 1
            prev = old[:REVISION_BYTES]
            encoded_kv = encode_put(key, put_numbers(create, self._mod, version), value, lease)
        else:
            mod, create, version, old_lease, prev = 0, main, 1, 0, None
            encoded_kv = encode_put(key, self._created, value, lease)
            self._blocks.note_created(key, main, has_tombstone=old is not None)
        stored = encoded_kv
        if self._compress and len(encoded_kv) >= MIN_COMPRESSED_BYTES:
            stored = compress_event(encoded_kv, put_head_bytes(encoded_kv, value, lease), self.compressed)
        self._replace(key, old, _pack_header(main, sub, create, version, lease) + LIVE, stored)
        watched = prev if prev is None or mod != main else self._prev_before(key)
        self._changes.append((key, encoded_kv, watched))
        if lease != old_lease:
            self.lease_moves.append((key, old_lease, lease))
        self._state.puts += 1
        return prev

    def _find(self, key: bytes) -> bytes | None:
        return self._current.find(key) if len(key) <= KEY_CHUNK else get_record(self._txn, self._tables, key)

    def _store(self, key: bytes, record: bytes) -> None:
        """Writes a record of `current`. Must directly follow the `_find` of its key."""
        self._invalidate(key)
        if len(key) <= KEY_CHUNK:
            self._current.store(key, record)
        else:
            put_record(self._txn, self._tables, key, record)

    def _replace(self, key: bytes, old: bytes | None, record: bytes, event: bytes) -> None:
        """Writes a put to the tables. Must directly follow the `_find` that returned `old`."""
        tables = self._tables
        self._store(key, record)
        # A record starts with its revision, in the bytes of a key of `events`.
        previous = NO_PREVIOUS if old is None else old[:REVISION_BYTES]
        if old is not None:
            tables.history.add(self._history, key if len(key) <= KEY_CHUNK else short_key(key), previous)
        self._event_table.add(self._events, record[:REVISION_BYTES], event, previous)

    def put_with(self, key: bytes, value: bytes | None, lease: int | None) -> bytes | None:
        """Like `put`; None keeps the key's value or lease. Raises KeyNotFoundError if there is no key."""
        if value is None or lease is None:
            state = self.get(key, with_value=value is None)
            if state is None:
                raise KeyNotFoundError
            if value is None:
                value = state.value
                self._reserve(len(value))
            lease = state.lease if lease is None else lease
        return self.put(key, value, lease)

    def delete_in_steps(self, key: bytes, range_end: bytes = b"") -> Iterator[list[bytes]]:
        """Deletes the live keys of the interval in key order, KEYS_PER_STEP at a time. Each step yields the revisions
        of the deleted keys, for `encoded_kv`. Nothing else may be written between two steps.

        If there are no live keys, no new revision is used.
        """
        self._state.deletions += 1
        if not range_end:
            if revisions := self._delete_all(self._find_all((key,)))[0]:
                yield revisions
            return
        start: bytes | None
        start, end = interval(key, range_end)
        while start is not None:
            records = walk_live(self._state, self._txn, start, end, self.revision, self._current)
            revisions, start = self._delete_all(records, KEYS_PER_STEP)
            yield revisions

    def delete_keys(self, keys: Sequence[bytes]) -> None:
        """Deletes those of these keys that exist. `keys` must be ascending, without duplicates."""
        self._state.deletions += len(keys)
        self._delete_all(self._find_all(keys))

    def _find_all(self, keys: Sequence[bytes]) -> Iterator[Record]:
        for key in keys:
            if (record := self._find(key)) is not None:
                yield key, record

    def _delete_all(self, records: Iterator[Record], max_work: int | None = None) -> tuple[list[bytes], bytes | None]:
        """Deletes the live ones of these ascending keys, each as soon as it is found. The other tables are written for
        all of them together. Returns their revisions, and the key to continue at if `max_work` has ended it."""
        main = self._main
        this_request = pack_u64(main)
        deleted: list[bytes] = []
        revisions: list[bytes] = []
        superseded: list[Record] = []
        events: list[Record] = []
        resume: bytes | None = None
        work = key_bytes = 0
        for key, old in records:
            if is_live(old):
                revision, previous = _pack_revision(main, self._sub), old[:REVISION_BYTES]
                self._sub += 1
                self._store(key, revision + _NO_NUMBERS)
                event = delete_event(key, main)
                key_bytes += len(key)
                deleted.append(key)
                revisions.append(previous)
                superseded.append((key if len(key) <= KEY_CHUNK else short_key(key), previous))
                events.append((revision, event))
                self._changes.append((key, event, self._prev_before(key) if old.startswith(this_request) else previous))
                if has_lease(old):
                    self.lease_moves.append((key, _unpack_header(old)[4], 0))
            work += key_work(key)
            if max_work is not None and work >= max_work:
                resume = key + b"\x00"
                break
        if len(deleted) >= FEW_KEYS or key_bytes > KEY_CHUNK:
            self._reserve(delete_bytes(len(deleted), key_bytes))
        if deleted:
            self._tables.history.add_all(self._history, superseded)
            self._event_table.add_all(self._events, events, revisions)
            self._blocks.note_deleted(deleted, main)
            self._state.deletes += len(deleted)
        return revisions, resume

    def _prev_before(self, key: bytes) -> bytes | None:
        """The revision of a key before this request, which has already changed the key. Watchers get that as previous
        value."""
        return next(prev for changed, _, prev in self._changes if changed == key)

    def encoded_kv(self, revision: bytes) -> bytes:
        """The encoded KeyValue that `put` or `delete_in_steps` superseded."""
        return event_at(self._txn, self._tables, revision)

    def get(self, key: bytes, *, with_value: bool = True) -> KeyState | None:
        """The newest state of a key, changes of this request included; None if it does not exist."""
        return newest_state(self._txn, self._tables, key, with_value=with_value)

    def states(self, key: bytes, range_end: bytes, *, with_value: bool = True) -> Iterator[KeyState]:
        """As `Store.live_states`. For a compare with range_end."""
        start, end = interval(key, range_end)
        records = walk_live(self._state, self._txn, start, end, self.revision)
        return states_of(self._txn, self._tables, records, with_value=with_value)

    def scan(self, query: RangeQuery) -> RangeScan:
        """Runs `query` in steps, with the changes of this request so far. Nothing may be written before it is done.
        Raises CompactedError, and FutureRevisionError, also for the revision of this request itself."""
        self._state.ranges += 1
        return RangeScan(self._state, self._txn, query, self.revision)

    def finish(self) -> None:
        """Ends the batch, or a part of one. `Store.flush` writes the remaining counters before the commit."""
        if self._blocks.flush_due:
            self._blocks.flush(self._txn)
        elif self._blocks.split_due:
            self._blocks.split_large(self._txn)
