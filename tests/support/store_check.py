"""Checks every invariant between the store's tables, starting from their records.

It reads the whole store. It avoids sharing code with what it checks, so that one bug cannot affect both: it reassembles
the keys of `current_ext` itself, and recounts all counters.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterator
from itertools import takewhile
from typing import TYPE_CHECKING

from raftkv.state.mvcc.blocks import COUNTERS, HAS_LONG_KEYS, Blocks
from raftkv.state.mvcc.codec import DELETE_TYPE, KeyState, delete_event, encode_kv, parse_event
from raftkv.state.mvcc.compression import decompress_event
from raftkv.state.mvcc.records import is_live
from raftkv.state.mvcc.userkeys import FIRST_KEY
from raftkv.storage.backend.checked_table import CheckedTable
from raftkv.storage.backend.checksums import sum_records
from raftkv.storage.backend.errors import CorruptionError, SchemaError
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import (
    CURRENT_HEADER,
    KEY_CHUNK,
    LONGER,
    NODE_ID_BYTES,
    Meta,
    Tables,
    pack_revision,
    short_key,
    unpack_revision,
    unpack_u64,
)

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store


def check(txn: ReadTxn, store: Store) -> list[str]:
    """One message per violation. `txn` must see the latest write of `store`."""
    try:
        records = dict(_user_keys(txn, store.tables))
        history = _history(txn, store.tables)
        return [
            *_check_digests(txn, store.tables),
            *_check_order(records),
            *_check_long_keys(txn, store.tables),
            *_check_events(txn, store.tables, records, history),
            *_check_history(records, history),
            *_check_blocks(txn, store, records),
            *_check_numbers(txn, store, records, history),
        ]
    except (SchemaError, CorruptionError) as error:
        return [str(error)]


def _user_keys(txn: ReadTxn, tables: Tables) -> Iterator[tuple[bytes, bytes]]:
    """Yield (user key, record) in table order, walking the trie of long keys with an explicit stack."""
    for key, value in tables.current.items(txn):
        if not _is_branch(key):
            yield key, value
            continue
        below = [(key[:KEY_CHUNK], entry) for entry in reversed(_children(txn, tables, value))]
        while below:
            prefix, (entry, inner) = below.pop()
            chunk = entry[NODE_ID_BYTES:]
            if _is_branch(chunk):
                below.extend((prefix + chunk[:KEY_CHUNK], e) for e in reversed(_children(txn, tables, inner)))
            else:
                yield prefix + chunk, inner


def _is_branch(chunk: bytes) -> bool:
    if not chunk or chunk[KEY_CHUNK:] not in (b"", LONGER):
        raise SchemaError("current: neither a chunk nor a branch")
    return len(chunk) > KEY_CHUNK


def _children(txn: ReadTxn, tables: Tables, node: bytes) -> list[tuple[bytes, bytes]]:
    return list(takewhile(lambda entry: entry[0][:NODE_ID_BYTES] == node, tables.current_ext.items(txn, node)))


def _history(txn: ReadTxn, tables: Tables) -> dict[bytes, list[bytes]]:
    """Short form of a key -> its superseded revisions, ascending."""
    history: dict[bytes, list[bytes]] = {}
    for short, revision in tables.history.items(txn):
        unpack_revision(revision)
        history.setdefault(short, []).append(revision)
    return history


def _check_digests(txn: ReadTxn, tables: Tables) -> Iterator[str]:
    for table in tables if isinstance(tables.current, CheckedTable) else ():
        if sum_records(table.name, list(txn.cursor(table.db)), b"") != table.digest:
            yield f"{table.name}: the digest is not that of the records"


def _check_order(records: dict[bytes, bytes]) -> Iterator[str]:
    keys = list(records)
    if keys != sorted(keys):
        yield "current: keys of any length are not in byte order"


def _check_long_keys(txn: ReadTxn, tables: Tables) -> Iterator[str]:
    """Every node of `current_ext` has exactly one parent branch, and every branch leads to a non-empty node."""
    nodes = {entry[:NODE_ID_BYTES] for entry, _ in tables.current_ext.items(txn)}
    branches = [value for key, value in tables.current.items(txn) if _is_branch(key)]
    branches += [value for entry, value in tables.current_ext.items(txn) if _is_branch(entry[NODE_ID_BYTES:])]
    if sorted(branches) != sorted(nodes):
        yield "current_ext: branches and nodes do not match one to one"
    if bytes(NODE_ID_BYTES) in nodes:
        yield "current_ext: a node has id 0"
    raw_next = tables.meta.get(txn, Meta.NEXT_NODE_ID)
    if nodes and (raw_next is None or max(nodes) >= raw_next):
        yield "current_ext: a node id is not below the next id to allocate"


def _check_events(
    txn: ReadTxn, tables: Tables, records: dict[bytes, bytes], history: dict[bytes, list[bytes]]
) -> Iterator[str]:
    """Every event is its key's newest revision or a superseded one, and every one of those has its event."""
    unseen = {(short, revision) for short, revisions in history.items() for revision in revisions}
    unseen |= {(short_key(key), record[: len(pack_revision(0, 0))]) for key, record in records.items()}
    for revision, stored in tables.events.items(txn):
        event = decompress_event(stored)
        main, _ = unpack_revision(revision)
        state = parse_event(event)
        if (short_key(state.key), revision) not in unseen:
            yield f"events: revision {main} of {state.key[:40]!r} is known neither to current nor to history"
        unseen.discard((short_key(state.key), revision))
        if event != _canonical(state, event[0] == DELETE_TYPE, main):
            yield f"events: the event at revision {main} is not canonical, or carries another revision"
        record = records.get(state.key)
        if record is None:
            yield f"events: {state.key[:40]!r} is not in current"
        elif record.startswith(revision):
            mod, _, create, version, lease = CURRENT_HEADER.unpack_from(record)
            if not (0 < create <= mod and version > 0 if is_live(record) else mod > 0 == create == version == lease):
                yield f"current: the record of {state.key[:40]!r} has impossible numbers"
            if (state.create, state.mod, state.version, state.lease) != (create, mod, version, lease):
                yield f"events: the newest event of {state.key[:40]!r} differs from its record"
            if is_live(record) == (event[0] == DELETE_TYPE):
                yield f"events: the newest event of {state.key[:40]!r} and its record disagree on whether it is deleted"
    for short, revision in sorted(unseen):
        yield f"events: revision {unpack_revision(revision)[0]} of {short[:40]!r} is missing"


def _canonical(state: KeyState, is_delete: bool, main: int) -> bytes:
    if is_delete:
        return delete_event(state.key, main)
    return encode_kv(state.key, state.create, main, state.version, state.value, state.lease)


def _check_history(records: dict[bytes, bytes], history: dict[bytes, list[bytes]]) -> Iterator[str]:
    newest = {short_key(key): record[: len(pack_revision(0, 0))] for key, record in records.items()}
    for short, revisions in sorted(history.items()):
        if short not in newest:
            yield f"history: {short[:40]!r} is not in current"
        elif revisions[-1] >= newest[short]:
            yield f"history: {short[:40]!r} has a superseded revision above its newest"


def _check_blocks(txn: ReadTxn, store: Store, records: dict[bytes, bytes]) -> Iterator[str]:
    blocks = store.blocks
    if blocks.starts[0] != FIRST_KEY or blocks.starts != sorted(set(blocks.starts)):
        yield "blocks: the first keys are not ascending from the least key"
    live, entries = [0] * len(blocks.starts), [0] * len(blocks.starts)
    for key, record in records.items():
        at = bisect_right(blocks.starts, key) - 1
        entries[at] += 1
        live[at] += is_live(record)
    if (live, entries) != (blocks.live, blocks.entries):
        yield "blocks: the counters in memory differ from current"
    yield from _check_live_keys(blocks, records)
    stored = {start: COUNTERS.unpack(raw) for start, raw in store.tables.blocks.items(txn)}
    expected = dict(zip(blocks.starts, zip(live, entries, strict=True), strict=True))
    if stored != expected and stored | {FIRST_KEY: (0, 0)} != expected:
        yield "blocks: the table differs from the counters in memory"


def _check_live_keys(blocks: Blocks, records: dict[bytes, bytes]) -> Iterator[str]:
    live_keys: list[list[bytes]] = [[] for _ in blocks.starts]
    for key, record in sorted(records.items()):
        if is_live(record):
            live_keys[bisect_right(blocks.starts, key) - 1].append(key)
    for listed, keys in zip(blocks.live_keys, live_keys, strict=True):
        if listed not in (None, HAS_LONG_KEYS, tuple(keys)):
            yield "blocks: a list of live keys differs from current"


def _check_numbers(
    txn: ReadTxn, store: Store, records: dict[bytes, bytes], history: dict[bytes, list[bytes]]
) -> Iterator[str]:
    compaction = store.compaction
    newest = max((unpack_revision(revision)[0] for revision, _ in store.tables.events.items(txn)), default=0)
    if store.current_revision < max(1, newest, store.compacted_revision):
        yield f"current revision {store.current_revision} is below the newest one in the tables"
    if compaction.finished > store.compacted_revision:
        yield "the finished compaction is ahead of the scheduled one"
    scheduled = store.tables.meta.get(txn, Meta.COMPACT_SCHEDULED)
    if scheduled is not None and unpack_u64(scheduled) != store.compacted_revision:
        yield "the compact revision in memory is not the stored one"
    if compaction.pending:
        return
    # CMP-07: of what is below the compact revision, only a put survives, if it is the key's newest up to there.
    bound = pack_revision(max(compaction.finished, 0) + 1, 0)
    tombstones_from = pack_revision(max(compaction.finished, 0), 0)
    for key, record in records.items():
        old = [revision for revision in history.get(short_key(key), []) if revision < bound]
        if old and min(old) < tombstones_from and len(old) + (record < bound) > 1:
            yield f"compaction left superseded revisions of {key[:40]!r}"
        if record < tombstones_from and not is_live(record):
            yield f"compaction left the tombstone of {key[:40]!r}"
