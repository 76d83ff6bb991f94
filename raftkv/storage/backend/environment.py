"""LMDB's environment: its settings, each with its reason, and the checks when it is opened.

Keeps no state, and knows nothing of checkpoints: the file is already the right snapshot when LMDB opens it.
"""

from __future__ import annotations

import errno
import os
from pathlib import Path
from typing import Final

import lmdb

from raftkv.storage.backend.errors import REBUILD, BackendError, CorruptionError, NoSpaceError, SchemaError
from raftkv.storage.backend.handles import Db, ReadTxn, WriteTxn
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.backend.schema import (
    DUP_TABLES,
    READABLE_VERSIONS,
    SCHEMA_VERSION,
    Meta,
    Tables,
    pack_u64,
    unpack_consistent_index,
    unpack_u64,
)

_NEW_STORE_BYTES: Final = 1 << 20
"""Space preallocated for a new store, so that the first writes of a new member need no further blocks."""


def open_environment(directory: Path, map_size_bytes: int, max_readers: int) -> lmdb.Environment:
    """Raises CorruptionError if LMDB does not recognise the file, OSError if a system call fails."""
    try:
        return lmdb.open(
            os.fsencode(directory),
            map_size=map_size_bytes,
            writemap=True,
            sync=False,
            metasync=False,
            readahead=True,  # the quota usually fits in memory; after a start, reading ahead warms the cache
            max_dbs=len(Tables._fields),
            max_readers=max_readers,
            max_spare_txns=1,  # halves the cost of `read` after a commit
            create=False,
            mode=0o600,  # of a new file
            lib_version=0,  # 1.0 aborts under churn with a writable map
        )
    except lmdb.Error as error:
        raise from_lmdb(error, directory / DATA_NAME) from error


def open_file(path: Path, map_size_bytes: int, *, readonly: bool = True, readahead: bool = True) -> lmdb.Environment:
    """Opens a data file of any name that no other process has open. Creates no lock file.

    The map is not writable, so a full disk is an error here, not a signal. `map_size_bytes` must not go beyond the end
    of a file that is only read: LMDB would crash with SIGBUS.
    """
    try:
        return lmdb.open(
            os.fsencode(path),
            map_size=map_size_bytes,
            subdir=False,
            readonly=readonly,
            lock=False,  # it would leave a reader table next to the file
            sync=False,
            metasync=False,
            readahead=readahead,
            max_dbs=64,
            create=False,
            lib_version=0,
        )
    except lmdb.Error as error:
        raise from_lmdb(error, path) from error


def open_tables(env: lmdb.Environment) -> Tables:
    """Opens all tables, and creates those that an older raftkv did not have.

    A store of an earlier format gets the current schema version: records of both formats are valid in it, and
    `Meta.CONVERSION_POSITION` says that the old ones are still to be rewritten.
    """
    txn = env.begin(write=True)
    try:
        tables = Tables(*[_open_table(env, name, txn) for name in Tables._fields])
        stored = txn.get(Meta.SCHEMA_VERSION, db=tables.meta)
        if stored is not None and unpack_u64(stored) < SCHEMA_VERSION:
            txn.put(Meta.SCHEMA_VERSION, pack_u64(SCHEMA_VERSION), db=tables.meta)
            txn.put(Meta.CONVERSION_POSITION, b"\x00", db=tables.meta)
    except BaseException:
        txn.abort()
        raise
    txn.commit()
    return tables


def lacks_tables(env: lmdb.Environment, meta: Db) -> bool:
    """Whether an older raftkv wrote the store. `open_tables` adds what it lacks."""
    with env.begin() as txn:
        names = {bytes(name).decode("ascii", "replace") for name, _ in txn.cursor()}
        version = unpack_u64(txn.get(Meta.SCHEMA_VERSION, b"", db=meta))
    return version < SCHEMA_VERSION or not names.issuperset(Tables._fields)


def _open_table(env: lmdb.Environment, name: str, txn: WriteTxn) -> Db:
    dup = name in DUP_TABLES
    return env.open_db(name.encode("ascii"), txn=txn, dupsort=dup, dupfixed=dup)


def make_data_file(directory: Path) -> None:
    """Creates an empty, synced store in an existing directory. Raises OSError or lmdb.Error, also if the disk is
    full."""
    path = directory / DATA_NAME
    fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
    try:
        env = open_file(path, _NEW_STORE_BYTES, readonly=False)
        try:
            # LMDB reports an I/O error if only a part of a write fits.
            os.posix_fallocate(fd, 0, _NEW_STORE_BYTES)
            tables = open_tables(env)
            with env.begin(write=True) as txn:
                txn.put(Meta.SCHEMA_VERSION, pack_u64(SCHEMA_VERSION), db=tables.meta)
        finally:
            env.close()
        os.fsync(fd)
    finally:
        os.close(fd)


def open_meta(env: lmdb.Environment, path: Path) -> Db:
    """The meta table. Raises CorruptionError unless this raftkv can read the store. `path`: for the message."""
    try:
        meta = env.open_db(b"meta", create=False)
        with env.begin() as txn:
            version = unpack_u64(txn.get(Meta.SCHEMA_VERSION, b"", db=meta))
    except lmdb.Error as error:
        if not isinstance(error, lmdb.NotFoundError):
            raise from_lmdb(error, path) from error
        raise CorruptionError(path, "not a raftkv store (it has no meta table)", "check the data directory") from error
    except SchemaError as error:
        raise CorruptionError(path, f"not a raftkv store ({error})", "check the data directory") from error
    if version not in READABLE_VERSIONS:
        found = f"schema version {version}, this raftkv supports {SCHEMA_VERSION}"
        raise CorruptionError(path, found, "start the raftkv version that wrote it")
    return meta


def consistent_index(txn: ReadTxn, meta: Db, path: Path) -> tuple[int, int]:
    """(consistent index, term) of a snapshot; (0, 0) if nothing was applied yet."""
    raw = txn.get(Meta.CONSISTENT_INDEX, db=meta)
    if raw is None:
        return 0, 0
    try:
        return unpack_consistent_index(raw)
    except SchemaError as error:
        raise CorruptionError(path, str(error), REBUILD) from error


def from_lmdb(error: lmdb.Error, path: Path) -> Exception:
    """The exception to raise for an error of LMDB, or of the kernel below it. `path`: the affected file."""
    code = error.code
    if code in (errno.ENOSPC, errno.EDQUOT):
        return NoSpaceError(f"{path}: the disk is full")
    if code is not None and code > 0:
        return OSError(code, os.strerror(code), str(path))
    if isinstance(error, (lmdb.CorruptedError, lmdb.InvalidError, lmdb.PageNotFoundError, lmdb.VersionMismatchError)):
        return CorruptionError(path, str(error), REBUILD)
    return BackendError(f"{path}: {error}")
