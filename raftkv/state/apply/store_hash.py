"""Maintenance.Hash: one checksum of the whole store, for tests.

It is the CRC-32C of all tables in a fixed order, each with its name. It leaves out what can differ between members that
applied the same entries: the last index, versions, and ids of the member. It also leaves out what follows from the
rest: the tables history, blocks and lease_keys. Keys and values are hashed as clients see them, not as they are split
or compressed in the tables.

Members with the same entries have the same checksum, once they have finished their compactions. Each member deletes
compacted revisions at its own pace, and they count until then. So wait for that, or compare HashKV.

The hash is computed in short steps on one snapshot.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TYPE_CHECKING, Final

import google_crc32c

from raftkv.state.mvcc.compression import decompress_event
from raftkv.state.mvcc.records import HEADER_BYTES, is_live
from raftkv.state.mvcc.userkeys import walk
from raftkv.storage.backend.schema import REVISION_BYTES, U64, Meta

if TYPE_CHECKING:
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import ReadTxn
    from raftkv.storage.backend.schema import Tables

RECORDS_PER_STEP: Final = 2000
"""Maximum records per step. They take a few milliseconds."""
BYTES_PER_STEP: Final = 1 << 20
"""Maximum bytes per step. The last record may exceed it."""

_WHOLE_TABLES: Final = ("leases", "auth_users", "auth_roles", "members", "members_removed")
"""Hashed as they are on disk."""
_META: Final = (
    Meta.AUTH_ENABLED,
    Meta.AUTH_REVISION,
    Meta.CLUSTER_ID,
    Meta.CLUSTER_VERSION,
    Meta.COMPACT_SCHEDULED,
    Meta.CONF_STATE,
    Meta.DOWNGRADE,
    Meta.LIVE_KEYS,
)
"""Records of the table `meta` that log entries have set."""


def hash_store(txn: ReadTxn, tables: Tables) -> Steps[int]:
    """`txn`: a pinned snapshot."""
    crc, records_left, bytes_left = 0, RECORDS_PER_STEP, BYTES_PER_STEP
    for record in _records(txn, tables):
        crc = google_crc32c.extend(crc, record)
        records_left -= 1
        bytes_left -= len(record)
        if records_left <= 0 or bytes_left <= 0:
            yield
            records_left, bytes_left = RECORDS_PER_STEP, BYTES_PER_STEP
    return crc


def _records(txn: ReadTxn, tables: Tables) -> Iterator[bytes]:
    yield from _with_lengths("current", _newest(txn, tables))
    yield from _with_lengths("events", ((key, decompress_event(stored)) for key, stored in tables.events.items(txn)))
    for name in _WHOLE_TABLES:
        yield from _with_lengths(name, getattr(tables, name).items(txn))
    # Without their origin, which is missing where the first release has applied the alarm.
    yield from _with_lengths("alarms", ((key, b"") for key, _ in tables.alarms.items(txn)))
    meta = ((key, tables.meta.get(txn, key) or b"") for key in _META)
    yield from _with_lengths("meta", meta)
    # Only if there are any, so that the checksum of a store without quotas is that of earlier releases.
    if tables.meta.get(txn, Meta.QUOTA_LIMITS) is not None:
        quotas = ((key, tables.meta.get(txn, key) or b"") for key in (Meta.QUOTA_LIMITS, Meta.QUOTA_USAGE))
        yield from _with_lengths("quotas", quotas)


def _newest(txn: ReadTxn, tables: Tables) -> Iterator[tuple[bytes, bytes]]:
    """The table `current` with the values, which only the first release stores there."""
    for key, record in walk(txn, tables, b"\x00", None):
        stored = tables.events.get(txn, record[:REVISION_BYTES]) or b"" if is_live(record) else b""
        yield key, record[:HEADER_BYTES] + decompress_event(stored)


def _with_lengths(name: str, items: Iterable[tuple[bytes, bytes]]) -> Iterator[bytes]:
    """Each key and value has its length before it, so that different records never give the same bytes."""
    yield name.encode()
    for key, value in items:
        yield U64.pack(len(key)) + key + U64.pack(len(value)) + value
