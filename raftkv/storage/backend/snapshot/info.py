"""The metadata of a data file: its size, its last entry, its cluster and its member.

For files that are not open: received snapshots and snapshot files. Only `claim_store` writes. The checkpoint is
ignored: a data file that was not closed rolls back to its checkpoint (see datadir.py) and then holds something else.
"""

from __future__ import annotations

import os
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from raftkv.storage.backend.environment import OpenTables, consistent_index, from_lmdb, open_file
from raftkv.storage.backend.errors import CorruptionError, SchemaError
from raftkv.storage.backend.lmdb_file import read_metas
from raftkv.storage.backend.schema import NO_LINEAGE, Meta, StoredLineage, pack_u64, read_lineage, unpack_u64

_CLAIM_BYTES: Final = 1 << 20
"""Space in the map and on the disk for the three or four pages that are copied to write the member id."""


class StoreInfo(NamedTuple):
    """As of the newest commit in the file. None: the store has no such entry."""

    size_bytes: int
    """Up to the end of the last used page; the file may be longer."""
    consistent_index: int
    term: int
    """(0, 0): nothing was applied yet."""
    cluster_id: int | None
    member_id: int | None
    conf_state: bytes | None
    """As `raft.codec` encodes it."""
    lineage: StoredLineage = NO_LINEAGE


def store_info(path: Path) -> StoreInfo:
    """Reads the metadata from a data file of any name.

    Not for a store that is open, because its pages may be reused during the read. A corrupt page can kill the process,
    so a file from elsewhere must have been checked with its checksums. Raises CorruptionError unless it is a complete
    store that this raftkv supports, OSError.
    """
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        metas = read_metas(fd, path)
        found_bytes = os.fstat(fd).st_size
    finally:
        os.close(fd)
    if found_bytes < metas.size_bytes:
        # LMDB would crash with SIGBUS.
        raise CorruptionError(path, f"{found_bytes} bytes of {metas.size_bytes}", "fetch it again")
    env = open_file(path, metas.size_bytes, readahead=False)  # only a few pages are read
    try:
        meta = OpenTables(env, path).tables.meta
        with env.begin() as txn:
            index, term = consistent_index(txn, meta)
            raw_ids = [meta.get(txn, key) for key in (Meta.CLUSTER_ID, Meta.MEMBER_ID)]
            conf_state, lineage = meta.get(txn, Meta.CONF_STATE), read_lineage(lambda key: meta.get(txn, key))
        cluster_id, member_id = (None if raw is None else unpack_u64(raw) for raw in raw_ids)
    except SchemaError as error:
        raise CorruptionError(path, f"an id in it cannot be read ({error})", "fetch it again") from error
    except lmdb.Error as error:
        raise from_lmdb(error, path) from error
    finally:
        env.close()
    return StoreInfo(metas.size_bytes, index, term, cluster_id, member_id, conf_state, lineage)


def claim_store(path: Path, member_id: int) -> None:
    """Writes this member's id into a data file that is not open, and the mark that it has a WAL. The caller syncs it.

    Without the mark, a start that finds no WAL would delete the store as incomplete. Raises CorruptionError, and
    OSError, also if the disk is full; the caller must then delete the file.
    """
    size_bytes = path.stat().st_size
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        # LMDB reports an I/O error if only a part of a write fits.
        os.posix_fallocate(fd, size_bytes, _CLAIM_BYTES)
    finally:
        os.close(fd)
    env = open_file(path, size_bytes + _CLAIM_BYTES, readonly=False, readahead=False)
    try:
        opened, txn = OpenTables(env, path), env.begin(write=True)
        opened.tables.meta.put(txn, Meta.MEMBER_ID, pack_u64(member_id))
        opened.tables.meta.put(txn, Meta.LOG_CREATED, b"\x01")
        opened.commit(txn)
    except lmdb.Error as error:
        raise from_lmdb(error, path) from error
    finally:
        env.close()
