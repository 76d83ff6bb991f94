"""The tables of a store without a Backend, stores of earlier formats, and writes that the product never makes."""

import os
from pathlib import Path

import lmdb

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.environment import OpenTables, create_tables, open_db
from raftkv.storage.backend.handles import WriteTxn
from raftkv.storage.backend.header import HEADER_TABLE, VERSION_KEY
from raftkv.storage.backend.schema import DUP_TABLES, LATER_TABLES, Tables, pack_u64
from raftkv.storage.backend.table import Table


def _open_environment(directory: Path | str) -> lmdb.Environment:
    path = os.fspath(directory)
    return lmdb.open(path, map_size=1 << 30, sync=False, metasync=False, max_dbs=len(Tables._fields) + 1, lib_version=0)


def open_tables(directory: Path | str) -> tuple[lmdb.Environment, OpenTables]:
    """Creates the store if there is none."""
    is_new = not Path(directory, "data.mdb").exists()
    env = _open_environment(directory)
    return env, (create_tables if is_new else OpenTables)(env, Path(directory))


def make_old_data_file(directory: Path | str, version: int) -> Path:
    """Writes an empty store of format 1 or 2."""
    with _open_environment(directory) as env, env.begin(write=True) as txn:
        for name in Tables._fields:
            if version > 1 or name not in LATER_TABLES:
                open_db(env, name.encode(), txn, has_duplicates=name in DUP_TABLES)
        txn.put(VERSION_KEY, pack_u64(version), db=env.open_db(HEADER_TABLE, txn))
    return Path(directory, "data.mdb")


def pose_as_format(backend: Backend, version: int) -> None:
    """Commits the header of a later release, whose digests this one cannot verify."""
    txn = backend.begin_write()
    header = backend._env.open_db(HEADER_TABLE, txn)
    txn.put(VERSION_KEY, pack_u64(version), db=header)
    txn.put(b"digests", b"in another layout", db=header)
    backend._open._committed = b"in another layout"
    backend._write = None
    txn.commit()
    backend._note_commit()


def overwrite(table: Table, txn: WriteTxn, key: bytes, value: bytes) -> None:
    """Replaces a record, with a valid checksum. Unlike `put`, this changes an event too."""
    if table.name not in DUP_TABLES:
        table.delete(txn, key)
    table.put(txn, key, value)
