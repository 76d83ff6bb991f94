"""Writes the content of etcd's database as a raftkv store: everything but the members."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path
from typing import TYPE_CHECKING, Final

from raftkv.state.lease.ttl import granted_ttl_s
from raftkv.state.mvcc.loader import load_history, set_revisions
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import (
    Meta,
    pack_alarm,
    pack_consistent_index,
    pack_lease,
    pack_lease_id,
    pack_lease_key,
    pack_u64,
    short_key,
)
from raftkv.storage.backend.snapshot.new_store import NewStore

if TYPE_CHECKING:
    from raftkv.state.etcdfiles.database import EtcdDatabase
    from raftkv.state.mvcc.loader import HistoryItem
    from raftkv.storage.backend.snapshot.snapshot_file import Progress

_MIN_TTL_S: Final = 2
"""etcd raises shorter TTLs when it starts, if it has the default election timeout."""
_MAX_TIMES: Final = 8
"""Upper bound on the size of the store, as a multiple of the size of etcd's database."""
_STEP_ITEMS: Final = 4096
"""Revisions between two reports of progress."""


def convert(database: EtcdDatabase, path: Path, progress: Progress | None = None) -> int | None:
    """Creates the file `path`. Returns its HashKV, if it has keys. Raises CorruptionError, NoSpaceError or OSError, and
    then leaves no file."""
    store = NewStore(path, _MAX_TIMES * database.size_bytes)
    try:
        leases = _write_leases(store, database)

        def attach(key: bytes, lease: int) -> None:
            if lease in leases:  # etcd too keeps keys of a lease that is gone
                entry = pack_lease_key(lease, key)
                store.tables.lease_keys.put(store.txn, *entry)
                store.note(sum(map(len, entry)))

        compacted, finished = database.compaction()
        hashed = load_history(store, _reported(database, progress), attach, compacted=compacted)
        if progress is not None:
            progress(database.size_bytes, database.size_bytes)
        set_revisions(store, max(database.revision, compacted, 1), compacted, finished)
        _write_users(store, database)
        for alarm in database.alarms():
            store.tables.alarms.put(store.txn, pack_alarm(alarm.memberID, alarm.alarm), b"")
        index, term = database.position()
        store.tables.meta.put(store.txn, Meta.CONSISTENT_INDEX, pack_consistent_index(index, term or min(index, 1)))
        store.finish()
    except SchemaError as error:
        store.discard()
        raise database.corruption(str(error)) from error
    except BaseException:
        store.discard()
        raise
    return hashed


def _reported(database: EtcdDatabase, progress: Progress | None) -> Iterator[HistoryItem]:
    if progress is None:
        yield from database.history()
        return
    for number, item in enumerate(database.history()):
        if not number % _STEP_ITEMS:
            read_bytes = min(database.read_bytes, database.size_bytes)
            progress(read_bytes * 3 // 4, database.size_bytes)  # sorting and writing the keys takes the rest
        yield item


def _write_leases(store: NewStore, database: EtcdDatabase) -> frozenset[int]:
    """Returns the lease ids."""
    ids = []
    for lease in database.leases():
        ttl_s = granted_ttl_s(lease.TTL, _MIN_TTL_S)
        remaining_s = lease.RemainingTTL if 0 < lease.RemainingTTL < ttl_s else 0
        store.tables.leases.put(store.txn, pack_lease_id(lease.ID), pack_lease(ttl_s, remaining_s))
        ids.append(lease.ID)
    return frozenset(ids)


def _write_users(store: NewStore, database: EtcdDatabase) -> None:
    txn, tables = store.txn, store.tables
    for user in database.users():
        user.roles.sort()
        tables.auth_users.put(txn, short_key(user.name), user.SerializeToString())
    for role in database.roles():
        role.keyPermission.sort(key=lambda each: each.key)
        tables.auth_roles.put(txn, short_key(role.name), role.SerializeToString())
    is_on, revision = database.authentication()
    if is_on:
        tables.meta.put(txn, Meta.AUTH_ENABLED, b"\x01")
    if revision:
        tables.meta.put(txn, Meta.AUTH_REVISION, pack_u64(revision))
