"""Bulk-loads a complete history, such as etcd's, into an empty store.

`events` is ordered by revision, like the input. The other tables are ordered by key, so the newest revision of a key is
known only at the end. In between, the revisions are sorted: in memory, and in files if there are many. Then every table
is written once, from its first entry to its last. That is ten times as fast as a Writer.

Keys longer than KEY_CHUNK span several table entries. They are rare, and are written last, one by one.
"""

from __future__ import annotations

import heapq
from collections import deque
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from itertools import islice
from operator import itemgetter
from pathlib import Path
from struct import Struct
from typing import TYPE_CHECKING, Final, TypeAlias

from raftkv.state.mvcc.blocks import Blocks
from raftkv.state.mvcc.codec import delete_event, locate_value, wrap_kv
from raftkv.state.mvcc.compression import MIN_COMPRESSED_BYTES, can_compress, compress_tails, stored_form
from raftkv.state.mvcc.hashkv import LoadedHash
from raftkv.state.mvcc.records import LAST_SUB, has_lease, is_live
from raftkv.state.mvcc.userkeys import FIRST_KEY, put_record
from raftkv.storage.backend.schema import (
    CURRENT_HEADER,
    KEY_CHUNK,
    LIVE,
    REVISION_BYTES,
    Meta,
    pack_revision,
    pack_u64,
    short_key,
)

if TYPE_CHECKING:
    from raftkv.storage.backend.snapshot.new_store import NewStore

HistoryItem: TypeAlias = tuple[int, int, bytes, int, int, int, bytes]
"""(main revision, sub revision, key, create revision, version, lease, serialized KeyValue). Version 0: the key was
deleted. A plain tuple, because there are millions."""

RUN_ITEMS: Final = 1_000_000
"""Revisions that are sorted in memory at a time: about 250 MB with short keys."""
RUN_BYTES: Final = 64 << 20
"""Maximum total size of their keys."""
_BATCH_ITEMS: Final = 10_000
"""Keys per write batch."""
_BATCH_BYTES: Final = 2 << 20
"""Bytes of events per write batch. The last one may exceed it."""
_ENTRY_BYTES: Final = 100
"""Memory overhead of an event."""
_THREADS: Final = 2
"""Compressing a batch takes about as long as reading and writing it, so the loader would often wait for one."""

_Record: TypeAlias = tuple[bytes, bytes]
"""(key, record of `current`)."""
_KEY: Final = itemgetter(0)


def load_history(
    store: NewStore,
    history: Iterable[HistoryItem],
    on_leased: Callable[[bytes, int], None],
    *,
    compacted: int = -1,
    compress: bool = True,
) -> int | None:
    """Writes all tables of keys. `on_leased(key, lease)` is called for each key that has a lease at the end.

    `history`: ascending revisions, already validated. Sorts in temporary files next to the store, which it deletes.
    Returns HashKV at the newest revision for the compact revision `compacted`, or None if no key exists.
    """
    hashed = LoadedHash(compacted)
    short, long = _Sorter(store.path, "short"), _Sorter(store.path, "long")
    try:
        batches = _batches_of_events(history, short, long, hashed)
        if compress:
            _write_compressed(store, batches)
        else:
            for events in batches:
                store.append(store.tables.events, events)
        live, entries = _write_keys(store, short, hashed, on_leased)
        more_live, more_entries = _write_long_keys(store, long, hashed, on_leased)
    finally:
        short.close()
        long.close()
    blocks = Blocks(store.tables)
    blocks.add(FIRST_KEY, live + more_live, entries + more_entries)
    blocks.flush(store.txn, entries + more_entries)  # divides that one block
    return hashed.result() if live + more_live else None


def set_revisions(store: NewStore, current: int, compacted: int, finished: int) -> None:
    """`compacted`: the compact revision, -1 for never. `finished`: up to this one, everything superseded is already
    removed; the member removes the rest."""
    meta, txn = store.tables.meta, store.txn
    meta.put(txn, Meta.CURRENT_REVISION, pack_u64(current))
    if compacted < 0:
        return
    meta.put(txn, Meta.COMPACT_SCHEDULED, pack_u64(compacted))
    position = pack_revision(compacted, LAST_SUB) if finished == compacted else pack_revision(max(finished, 0), 0)
    meta.put(txn, Meta.COMPACT_POSITION, position)
    if finished >= 0:
        meta.put(txn, Meta.COMPACT_FINISHED, pack_u64(finished))


def _batches_of_events(
    history: Iterable[HistoryItem], short: _Sorter, long: _Sorter, hashed: LoadedHash
) -> Iterator[list[_Record]]:
    """Yields (revision, event) in batches, and meanwhile passes each revision to a sorter and to the hash."""
    pack_header = CURRENT_HEADER.pack
    entries: list[_Record] = []
    records: list[_Record] = []
    left_bytes = _BATCH_BYTES
    for main, sub, key, create, version, lease, key_value in history:
        if version:
            event = wrap_kv(key_value)
            record = pack_header(main, sub, create, version, lease) + LIVE
            revision = record[:REVISION_BYTES]
            hashed.add_put(revision, key_value)
        else:
            event = delete_event(key, main)
            record = pack_header(main, sub, 0, 0, 0)
            revision = record[:REVISION_BYTES]
            hashed.add_delete(revision, key)
        entries.append((revision, event))
        if len(key) <= KEY_CHUNK:
            records.append((key, record))
        else:
            long.add([(key, record)])
        left_bytes -= len(event) + _ENTRY_BYTES
        if left_bytes <= 0:
            yield entries
            short.add(records)
            entries, records, left_bytes = [], [], _BATCH_BYTES
    yield entries
    short.add(records)


def _write_compressed(store: NewStore, batches: Iterator[list[_Record]]) -> None:
    """Writes the events. Threads compress each batch while the next ones are read, since a restore is downtime."""
    with ThreadPoolExecutor(_THREADS, thread_name_prefix="compress") as threads:
        started: deque[Future[list[_Record]]] = deque()
        for events in batches:
            started.append(threads.submit(_compress, events))
            if len(started) > _THREADS:
                store.append(store.tables.events, started.popleft().result())
        for each in started:
            store.append(store.tables.events, each.result())


def _compress(events: list[_Record]) -> list[_Record]:
    """Gives the events their stored form, and returns them."""
    heads: dict[int, int] = {}
    for place, (_, event) in enumerate(events):
        if len(event) >= MIN_COMPRESSED_BYTES and (head := locate_value(event)) and can_compress(event, head):
            heads[place] = head
    frames = compress_tails([memoryview(events[place][1])[head:] for place, head in heads.items()])
    for (place, head), frame in zip(heads.items(), frames, strict=True):
        revision, event = events[place]
        events[place] = (revision, stored_form(event, head, frame))
    return events


def _write_keys(
    store: NewStore, sorter: _Sorter, hashed: LoadedHash, on_leased: Callable[[bytes, int], None]
) -> tuple[int, int]:
    """(live keys, all entries)."""
    tables = store.tables
    live = entries = 0
    records = sorter.sorted()
    before = next(records, None)
    while before is not None:
        current: list[_Record] = []
        history: list[_Record] = []
        for record in islice(records, _BATCH_ITEMS):
            if record[0] == before[0]:
                history.append((before[0], before[1][:REVISION_BYTES]))
            else:
                current.append(before)
            before = record
        if len(current) + len(history) < _BATCH_ITEMS:
            current.append(before)
            before = None
        for _, revision in history:
            hashed.supersede(revision)
        store.append(tables.history, history)
        store.append(tables.current, current)
        entries += len(current)
        for key, state in current:
            if is_live(state):
                live += 1
                if has_lease(state):
                    on_leased(key, _lease_of(state))
    return live, entries


def _lease_of(record: bytes) -> int:
    return int(CURRENT_HEADER.unpack_from(record)[4])


def _write_long_keys(
    store: NewStore, records: _Sorter, hashed: LoadedHash, on_leased: Callable[[bytes, int], None]
) -> tuple[int, int]:
    live = entries = 0
    for key, record, is_newest in _with_newest(records.sorted()):
        if not is_newest:
            store.tables.history.put(store.txn, short_key(key), record[:REVISION_BYTES])
            hashed.supersede(record[:REVISION_BYTES])
        else:
            put_record(store.txn, store.tables, key, record)
            entries += 1
            if is_live(record):
                live += 1
                if lease := _lease_of(record):
                    on_leased(key, lease)
        store.note(2 * len(key))
    return live, entries


def _with_newest(records: Iterator[_Record]) -> Iterator[tuple[bytes, bytes, bool]]:
    """(key, record, whether it is the last one of its key)."""
    before = next(records, None)
    if before is None:
        return
    for record in records:
        yield *before, before[0] != record[0]
        before = record
    yield *before, True


class _Sorter:
    """Sorts any number of records with limited memory."""

    __slots__ = ("_base", "_bytes", "_name", "_records", "_runs")

    def __init__(self, base: Path, name: str) -> None:
        self._base = base
        self._name = name
        self._records: list[_Record] = []
        self._bytes = 0
        self._runs: list[Path] = []

    def add(self, records: Sequence[_Record]) -> None:
        self._records += records
        self._bytes += sum(map(len, map(_KEY, records)))
        if len(self._records) >= RUN_ITEMS or self._bytes >= RUN_BYTES:
            self._spill()

    def _spill(self) -> None:
        """Writes the records in memory to a file, sorted."""
        self._records.sort(key=_KEY)
        path = self._base.with_name(f"{self._base.name}.{self._name}-{len(self._runs)}")
        self._runs.append(path)
        with path.open("wb", buffering=1 << 20) as file:
            for key, record in self._records:
                file.write(_SIZES.pack(len(key), len(record)) + key + record)
        self._records = []
        self._bytes = 0

    def sorted(self) -> Iterator[_Record]:
        """By key, then by revision: records are added in revision order, and the sort is stable."""
        self._records.sort(key=_KEY)
        if not self._runs:
            return iter(self._records)
        return heapq.merge(*map(_read_run, self._runs), self._records, key=_KEY)

    def close(self) -> None:
        for path in self._runs:
            path.unlink(missing_ok=True)


_SIZES: Final = Struct("=II")


def _read_run(path: Path) -> Iterator[_Record]:
    with path.open("rb", buffering=1 << 18) as file:
        while head := file.read(_SIZES.size):
            key_bytes, record_bytes = _SIZES.unpack(head)
            both = file.read(key_bytes + record_bytes)
            yield both[:key_bytes], both[key_bytes:]
