"""Reads one key at one revision.

That takes three tables: `current` has the metadata of a key's newest revision, `history` its superseded revisions, and
`events` the bytes of all revisions. Callers check first whether a revision may be read.
"""

from __future__ import annotations

from collections.abc import Iterator
from typing import Final

from raftkv.state.mvcc.codec import DELETE_TYPE, KeyState, encode_kv, event_key, live_change, parse_event
from raftkv.state.mvcc.compression import decompress_event, event_bytes
from raftkv.state.mvcc.userkeys import get_record, key_work
from raftkv.storage.backend.checksums import UNKNOWN_PREVIOUS
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import (
    CURRENT_HEADER,
    CURRENT_HEADER_BYTES,
    REVISION_BYTES,
    Meta,
    Tables,
    pack_revision,
    short_key,
    unpack_u64,
)
from raftkv.storage.backend.table import Record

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
    stored = tables.events.get(txn, revision)
    if stored is None:
        raise tables.events.corrupt(f"revision {revision.hex()} is missing")
    return stored


def older_revision(txn: ReadTxn, tables: Tables, key: bytes, record: bytes, revision: int) -> bytes | None:
    """The newest revision (12B) of `key` up to the main revision `revision`, if its `record` is newer. None if there is
    none.

    `history` has no checksums. The event after the result names its predecessor, which confirms it.
    """
    bound = pack_revision(revision, LAST_SUB)
    found, after = tables.history.around(txn, short_key(key), bound)
    after = after or record[:REVISION_BYTES]
    previous, stored = tables.events.previous(txn, after)
    if previous == UNKNOWN_PREVIOUS:
        is_confirmed = found is None or (found < bound < after and event_key(stored_at(txn, tables, found)) == key)
    else:
        after_key, change = live_change(stored)
        is_next = change == 1 if found is None else found == previous
        is_confirmed = is_next and after_key == key and previous < bound < after
    # A reader without a pin may have been overtaken by compaction.
    if not is_confirmed and revision >= unpack_u64(tables.meta.get(txn, Meta.COMPACT_SCHEDULED) or bytes(8)):
        raise tables.history.corrupt(f"the revisions before {after.hex()} do not match their events")
    return found


def revisions_of(txn: ReadTxn, tables: Tables, key: bytes, compacted: int) -> Iterator[bytes]:
    """The stored revisions (12B) of `key`, the newest first. `compacted`: the compact revision. What was superseded
    before it is left out, whether it has been removed yet or not."""
    record = get_record(txn, tables, key)
    revision = None if record is None else record[:REVISION_BYTES]
    oldest = pack_revision(compacted, LAST_SUB)
    while revision is not None:
        yield revision
        revision = tables.history.around(txn, short_key(key), revision)[0] if revision > oldest else None


def older_kv(txn: ReadTxn, tables: Tables, key: bytes, record: bytes, revision: int) -> bytes | None:
    """The encoded KeyValue of `key` at `revision`, if its `record` is newer. None: the key did not exist then."""
    stored = older_stored(txn, tables, key, record, revision)
    return None if stored is None else decompress_event(stored)


def older_stored(txn: ReadTxn, tables: Tables, key: bytes, record: bytes, revision: int) -> bytes | None:
    """The stored form of that encoded KeyValue."""
    superseded = older_revision(txn, tables, key, record, revision)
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
        return older_kv(txn, tables, key, record, revision)
    return event_at(txn, tables, record[:REVISION_BYTES]) if is_live(record) else None


def key_only_kv(key: bytes, record: bytes) -> bytes:
    """The encoded KeyValue of a live record for a list of keys: without value and lease, as from etcd 3.7's index."""
    mod, _, create, version, _ = CURRENT_HEADER.unpack_from(record)
    return encode_kv(key, create, mod, version, b"", 0)


def older_key_only_kv(stored: bytes) -> bytes:
    """The same for the stored form of an encoded KeyValue."""
    state = parse_event(decompress_event(stored))
    return encode_kv(state.key, state.create, state.mod, state.version, b"", 0)


def newest_state(txn: ReadTxn, tables: Tables, key: bytes, *, with_value: bool = True) -> KeyState | None:
    """The newest state of `key`; None if it does not exist. Without the value this is only one lookup."""
    record = get_record(txn, tables, key)
    return None if record is None or len(record) == HEADER_BYTES else _state(txn, tables, key, record, with_value)


def states_of(txn: ReadTxn, tables: Tables, records: Iterator[Record], *, with_value: bool) -> Iterator[KeyState]:
    """The newest state of each key of a walk. Reads lazily. A tombstone has version 0."""
    for key, record in records:
        yield _state(txn, tables, key, record, with_value and len(record) > HEADER_BYTES)


def size_work(txn: ReadTxn, tables: Tables, records: Iterator[Record], limit: int, *, with_values: bool) -> int:
    """What the size of the keys of a walk, and of their values, adds to the work of one unit for each. Stops
    reading above `limit`."""
    work = 0
    for key, record in records:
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
