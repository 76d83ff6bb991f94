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
from itertools import count, repeat
from typing import Final, TypeAlias

from raftkv.state.mvcc.codec import (
    KeyState,
    delete_event,
    delete_events,
    encode_put,
    mod_field,
    put_head_bytes,
    put_numbers,
)
from raftkv.state.mvcc.compression import MIN_COMPRESSED_BYTES, compress_event
from raftkv.state.mvcc.errors import KeyNotFoundError
from raftkv.state.mvcc.query import RangeQuery, interval
from raftkv.state.mvcc.records import HEADER_BYTES, event_at, has_lease, newest_state, newest_states
from raftkv.state.mvcc.scan import RangeResult, RangeScan
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import get_record, key_work, put_record, walk
from raftkv.storage.backend.handles import WriteTxn
from raftkv.storage.backend.schema import CURRENT_HEADER, KEY_CHUNK, LIVE, REVISION_BYTES, pack_u64, short_key

_pack_header = CURRENT_HEADER.pack
_unpack_header = CURRENT_HEADER.unpack_from

LARGE_BYTES: Final = 4096
"""A longer record is of format 1 and is stored in overflow pages. See `_free_pages`."""
KEYS_PER_STEP: int = 500
"""Keys that a long delete reads in one step: 1 to 3 ms."""
DELETE_BYTES: Final = 60
"""Bytes that a deleted key adds to `history` and `events`, besides the key itself in both."""
FEW_KEYS: Final = 4
"""Below this count, deleting one by one is faster."""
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


class Writer:
    """The writes of one batch in `txn`. There may be only one at a time."""

    __slots__ = (
        "_append_event",
        "_blocks",
        "_changes",
        "_compress",
        "_created",
        "_get",
        "_invalidate",
        "_main",
        "_mod",
        "_put",
        "_put_history",
        "_reserve",
        "_state",
        "_sub",
        "_tables",
        "_txn",
        "deletes",
        "events",
        "lease_moves",
        "puts",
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
        current = txn.cursor(tables.current)
        self._get = current.get
        self._put = current.put
        self._put_history = txn.cursor(tables.history).put
        self._append_event = txn.cursor(tables.events).put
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
        self.puts = 0
        self.deletes = 0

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
        exist.

        Costs two LMDB puts for a new key, three for a known one.
        """
        is_short = len(key) <= KEY_CHUNK
        if len(key) > LONG_KEY_BYTES:
            self._reserve(key_growth(len(key)))
        old = self._get(key) if is_short else get_record(self._txn, self._tables, key)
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
            self._blocks.change(key, 1, old is None)
        self._invalidate(key)
        header = _pack_header(main, sub, create, version, lease)
        if old is not None and len(old) > LARGE_BYTES:
            self._free_pages(key)
        if is_short:
            self._put(key, header + LIVE)
        else:
            put_record(self._txn, self._tables, key, header + LIVE)
        if old is not None:
            self._put_history(key if is_short else short_key(key), old[:REVISION_BYTES])
        # The header starts with the revision, in the bytes of a key of `events`.
        stored = encoded_kv
        if self._compress and len(encoded_kv) >= MIN_COMPRESSED_BYTES:
            stored = compress_event(encoded_kv, put_head_bytes(encoded_kv, value, lease))
        is_new = self._append_event(header[:REVISION_BYTES], stored, True, True, True)
        assert is_new, "a revision is used twice: the store was not loaded after an abort"
        watched = prev if prev is None or mod != main else self._prev_before(key)
        self._changes.append((key, encoded_kv, watched))
        if lease != old_lease:
            self.lease_moves.append((key, old_lease, lease))
        self.puts += 1
        return prev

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
            record = self._get(key) if len(key) <= KEY_CHUNK else get_record(self._txn, self._tables, key)
            if record is not None and len(record) > HEADER_BYTES:
                self._delete(key, record)
                yield [record[:REVISION_BYTES]]
            return
        start: bytes | None = key
        while start is not None:
            revisions, start = self._delete_step(start, range_end)
            yield revisions

    def delete_keys(self, keys: Sequence[bytes]) -> None:
        """Deletes those of these keys that exist. `keys` must be ascending, without duplicates."""
        self._state.deletions += len(keys)
        get, txn, tables = self._get, self._txn, self._tables
        found = [(key, get(key) if len(key) <= KEY_CHUNK else get_record(txn, tables, key)) for key in keys]
        self._delete_all([(key, record) for key, record in found if record is not None and len(record) > HEADER_BYTES])

    def _delete_step(self, key: bytes, range_end: bytes) -> tuple[list[bytes], bytes | None]:
        """(revisions of the deleted keys, start of the next step or None)."""
        start, end = interval(key, range_end)
        found: list[tuple[bytes, bytes]] = []
        resume: bytes | None = None
        keys_left = KEYS_PER_STEP
        for entry in walk(self._txn, self._tables, start, end):
            if len(entry[1]) > HEADER_BYTES:
                found.append(entry)
            keys_left -= key_work(entry[0])
            if keys_left <= 0:
                resume = entry[0] + b"\x00"
                break
        self._delete_all(found)
        return [record[:REVISION_BYTES] for _, record in found], resume

    def _delete_all(self, found: Sequence[tuple[bytes, bytes]]) -> None:
        """Deletes these live keys. Faster than `_delete` for each: one table after the other, with many entries in one
        call."""
        if len(found) < FEW_KEYS:
            for entry in found:
                self._delete(*entry)
            return
        keys, records = [key for key, _ in found], [record for _, record in found]
        self._reserve_deletes(keys)
        is_put_now = self._sub and max(records) >= pack_u64(self._main)
        if is_put_now or max(map(len, keys)) > KEY_CHUNK or max(map(len, records)) > LARGE_BYTES:
            for entry in found:
                self._delete(*entry)
            return
        size, main = len(found), self._main
        headers = list(map(_pack_header, repeat(main, size), count(self._sub), repeat(0), repeat(0), repeat(0)))
        revisions = [record[:REVISION_BYTES] for record in records]
        events = delete_events(keys, main)
        self._state.range_cache.invalidate_range(keys[0], keys[-1])
        txn, tables = self._txn, self._tables
        txn.cursor(tables.current).putmulti(zip(keys, headers, strict=True))
        txn.cursor(tables.history).putmulti(zip(keys, revisions, strict=True))
        entries = [(header[:REVISION_BYTES], event) for header, event in zip(headers, events, strict=True)]
        _, added = txn.cursor(tables.events).putmulti(entries, append=True)
        assert added == size, "a revision is used twice: the store was not loaded after an abort"
        self._sub += size
        self._blocks.remove(keys)
        self._changes.extend(zip(keys, events, revisions, strict=True))
        for key, record in found:
            if has_lease(record):
                self.lease_moves.append((key, _unpack_header(record)[4], 0))
        self.deletes += size

    def _reserve_deletes(self, keys: Sequence[bytes]) -> None:
        """Lets the backend reserve space for these deletes. Not needed for a few short keys."""
        self._reserve(2 * sum(map(len, keys)) + DELETE_BYTES * len(keys))

    def _delete(self, key: bytes, old: bytes) -> None:
        main, sub = self._main, self._sub
        self._sub = sub + 1
        header = _pack_header(main, sub, 0, 0, 0)
        event = delete_event(key, main)
        self._invalidate(key)
        if len(old) > LARGE_BYTES:
            self._free_pages(key)
        if len(key) <= KEY_CHUNK:
            self._put(key, header)
            self._put_history(key, old[:REVISION_BYTES])
        else:
            self._reserve_deletes([key])
            put_record(self._txn, self._tables, key, header)
            self._put_history(short_key(key), old[:REVISION_BYTES])
        is_new = self._append_event(header[:REVISION_BYTES], event, True, True, True)
        assert is_new, "a revision is used twice: the store was not loaded after an abort"
        self._blocks.change(key, -1, 0)
        mod, _, _, _, old_lease = _unpack_header(old)
        self._changes.append((key, event, old[:REVISION_BYTES] if mod != main else self._prev_before(key)))
        if old_lease:
            self.lease_moves.append((key, old_lease, 0))
        self.deletes += 1

    def _free_pages(self, key: bytes) -> None:
        """Deletes a large record of format 1 before a small one replaces it. LMDB would otherwise write the small one
        into the same pages, if the open transaction wrote them, and keep them all. Long keys are rare, so not worth
        it."""
        if len(key) <= KEY_CHUNK:
            self._txn.delete(key, b"", self._tables.current)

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
        """As `Store.states`. For a compare with range_end."""
        return newest_states(self._txn, self._tables, *interval(key, range_end), with_value=with_value)

    def range(self, query: RangeQuery) -> RangeResult:
        """Runs `query`, with the changes of this request so far.

        Raises CompactedError, FutureRevisionError. A query cannot name the revision of this request itself.
        """
        scan = self.scan(query)
        for _ in scan.steps():
            pass
        return scan.result()

    def scan(self, query: RangeQuery) -> RangeScan:
        """Runs `query` in steps. Nothing may be written before it is done."""
        self._state.ranges += 1
        return RangeScan(self._state, self._txn, query, self.revision)

    def finish(self) -> None:
        """Ends the batch, or a part of one. `Store.flush` writes the remaining counters before the commit."""
        if self._blocks.flush_due:
            self._blocks.flush(self._txn)
        state = self._state
        state.puts += self.puts
        state.deletes += self.deletes
        self.puts = self.deletes = 0
