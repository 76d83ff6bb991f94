"""Reads the store in a snapshot, or in a copy of a data file. Changes nothing, and takes no lock.

LMDB trusts its pages: a corrupt one can kill the process. So call `check_saved` first.
"""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import NamedTuple, Self

import google_crc32c

from raftkv.storage.backend.environment import OpenTables, consistent_index, lmdb_errors, open_file
from raftkv.storage.backend.errors import REBUILD, CorruptionError, SchemaError
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.integrity.check import Checked, Progress, check_file
from raftkv.storage.backend.schema import NO_LINEAGE, Meta, StoredLineage, Tables, read_lineage, unpack_u64
from raftkv.storage.backend.snapshot.snapshot_file import TAKE_ANOTHER, open_snapshot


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


class SavedStore:
    """An open file; `txn` reads it. Close it, or use it in a `with`."""

    __slots__ = ("_env", "_path", "_size_bytes", "tables", "txn")

    txn: ReadTxn
    tables: Tables

    def __init__(self, path: Path, *, readahead: bool = True) -> None:
        """Raises OldFormatError or CorruptionError unless it is a complete store of the current format, OSError."""
        self._path = path
        self._size_bytes = open_snapshot(path).size_bytes
        self._env = open_file(path, self._size_bytes, readahead=readahead)
        try:
            with lmdb_errors(path):
                self.tables = self._open_tables()
                self.txn = self._env.begin()
        except BaseException:
            self._env.close()
            raise

    def _open_tables(self) -> Tables:
        return OpenTables(self._env, self._path).tables

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        self.txn.abort()
        self._env.close()

    def info(self) -> StoreInfo:
        """Raises CorruptionError."""
        get = partial(self.tables.meta.get, self.txn)
        try:
            cluster_id, member_id = (
                None if raw is None else unpack_u64(raw) for raw in map(get, (Meta.CLUSTER_ID, Meta.MEMBER_ID))
            )
        except SchemaError as error:
            raise CorruptionError(self._path, f"an id in it cannot be read ({error})", TAKE_ANOTHER) from error
        index, term = consistent_index(self.txn, self.tables.meta)
        return StoreInfo(self._size_bytes, index, term, cluster_id, member_id, get(Meta.CONF_STATE), read_lineage(get))

    def crc(self) -> int:
        """CRC-32 Castagnoli over all tables in the order of their names: name, then keys and values. Reads everything.

        etcd's tools hash their own format in the same way. The same file always gives the same number.
        Snapshots of two members in the same state differ, because a store holds its member's id. Raises
        CorruptionError.
        """
        crc = 0
        extend = google_crc32c.extend
        with lmdb_errors(self._path):
            for table in sorted(filter(None, self.tables), key=lambda each: each.name):
                crc = extend(crc, table.name.encode("ascii"))
                for key, value in table.items(self.txn):
                    crc = extend(extend(crc, key), value)
        return int(crc)


def check_saved(path: Path, progress: Progress | None = None) -> Checked:
    """Verifies the store in a file, whatever its SHA-256 says: it may have been corrupt when it was saved. Raises
    CorruptionError, OSError."""
    open_snapshot(path)
    try:
        return check_file(path, progress)
    except CorruptionError as error:
        if error.remedy != REBUILD:
            raise
        raise CorruptionError(path, f"corrupt: {error.found}", TAKE_ANOTHER) from error
