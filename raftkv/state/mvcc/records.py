"""Reads one key at one revision.

That takes three tables: `current` has the metadata of a key's newest revision, `history` its superseded revisions, and
`events` the bytes of all revisions. Callers check first whether a revision may be read.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.state.mvcc.codec import DELETE_TYPE, KeyState, parse_event
from raftkv.state.mvcc.compression import decompress_event, event_bytes
from raftkv.state.mvcc.userkeys import get_record, key_work, walk
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.handles import Cursor, ReadTxn
from raftkv.storage.backend.schema import (
    CURRENT_HEADER,
    CURRENT_HEADER_BYTES,
    REVISION_BYTES,
    Tables,
    pack_revision,
    short_key,
)

LAST_SUB: Final = (1 << 32) - 1
HEADER_BYTES: Final = CURRENT_HEADER_BYTES
"""A record of this length is a tombstone. Longer ones are live."""
_NO_LEASE: Final = bytes(8)
BYTES_PER_KEY: Final = 2048
"""Bytes of values that take no longer to read than one key takes to process."""


def is_live(record: bytes) -> bool:
    return len(record) > HEADER_BYTES


def has_lease(record: bytes) -> bool:
    """Whether the key of a live record is attached to a lease, whose id ends the header."""
    return record[HEADER_BYTES - 8 : HEADER_BYTES] != _NO_LEASE


def newer_than(revision: int) -> bytes:
    """`record >= newer_than(revision)` is true for exactly the records that were modified after `revision`."""
    return (revision + 1).to_bytes(8, "big")


def event_at(txn: ReadTxn, tables: Tables, revision: bytes) -> bytes:
    """The event at a revision that another table refers to. For a put this is its encoded KeyValue."""
    return decompress_event(stored_at(txn, tables, revision))


def stored_at(txn: ReadTxn, tables: Tables, revision: bytes) -> bytes:
    """The stored form of that event (compression.py)."""
    stored = txn.get(revision, None, tables.events)
    if stored is None:
        raise SchemaError(f"events: revision {revision.hex()} is missing")
    return stored


def older_revision(history: Cursor, key: bytes, revision: int) -> bytes | None:
    """The newest superseded revision (12B) of `key` up to the main revision `revision`; None if there is none.

    Leaves `history`, a cursor on that table, at the result.
    """
    short = short_key(key)
    if history.set_range_dup(short, pack_revision(revision, LAST_SUB)):
        found = history.prev_dup()
    else:
        found = history.set_key(short) and history.last_dup()
    return history.value() if found else None


def revisions_of(txn: ReadTxn, tables: Tables, key: bytes, compacted: int) -> Iterator[bytes]:
    """The stored revisions (12B) of `key`, the newest first. `compacted`: the compact revision. What was superseded
    before it is left out, whether it has been removed yet or not."""
    record = get_record(txn, tables, key)
    if record is None:
        return
    revision = record[:REVISION_BYTES]
    oldest = pack_revision(compacted, LAST_SUB)
    yield revision
    history = txn.cursor(tables.history)
    found = revision > oldest and history.set_key(short_key(key)) and history.last_dup()
    while found:
        revision = history.value()
        yield revision
        found = revision > oldest and history.prev_dup()


def older_kv(txn: ReadTxn, tables: Tables, key: bytes, revision: int) -> bytes | None:
    """The encoded KeyValue of `key` at `revision`, if its record in `current` is newer. None: the key did not exist
    then."""
    stored = older_stored(txn, tables, key, revision)
    return None if stored is None else decompress_event(stored)


def older_stored(txn: ReadTxn, tables: Tables, key: bytes, revision: int) -> bytes | None:
    """The stored form of that encoded KeyValue."""
    superseded = older_revision(txn.cursor(tables.history), key, revision)
    if superseded is None:
        return None
    stored = stored_at(txn, tables, superseded)
    return None if stored[0] == DELETE_TYPE else stored


def encoded_kv_at(txn: ReadTxn, tables: Tables, key: bytes, revision: int) -> bytes | None:
    """The encoded KeyValue of `key` at `revision`; None if the key did not exist then."""
    record = get_record(txn, tables, key)
    if record is None:
        return None
    if record >= newer_than(revision):
        return older_kv(txn, tables, key, revision)
    return event_at(txn, tables, record[:REVISION_BYTES]) if is_live(record) else None


def newest_state(txn: ReadTxn, tables: Tables, key: bytes, *, with_value: bool = True) -> KeyState | None:
    """The newest state of `key`; None if it does not exist. Without the value this is only one lookup."""
    record = get_record(txn, tables, key)
    return None if record is None or len(record) == HEADER_BYTES else _state(txn, tables, key, record, with_value)


def newest_states(
    txn: ReadTxn, tables: Tables, start: bytes, end: bytes | None, *, with_value: bool = True
) -> Iterator[KeyState]:
    """The newest state of each key in [start, end), in key order. Reads lazily. Deleted keys are included, with version
    0, so that the caller can pause between them."""
    for key, record in walk(txn, tables, start, end):
        yield _state(txn, tables, key, record, with_value and len(record) > HEADER_BYTES)


def size_work(txn: ReadTxn, tables: Tables, start: bytes, end: bytes | None, limit: int, *, with_values: bool) -> int:
    """What the size of the keys in [start, end), and of their values, adds to the work of one unit for each. Stops
    reading above `limit`."""
    work = 0
    for key, record in walk(txn, tables, start, end):
        work += key_work(key) - 1
        if with_values and len(record) > HEADER_BYTES:
            work += event_bytes(stored_at(txn, tables, record[:REVISION_BYTES])) // BYTES_PER_KEY
        if work > limit:
            break
    return work


def _state(txn: ReadTxn, tables: Tables, key: bytes, record: bytes, with_value: bool) -> KeyState:
    mod, _, create, version, lease = CURRENT_HEADER.unpack_from(record)
    value = parse_event(event_at(txn, tables, record[:REVISION_BYTES])).value if with_value else b""
    return KeyState(key, create, mod, version, value, lease)
