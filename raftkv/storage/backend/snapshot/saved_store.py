"""Reads the store in a snapshot, or in a copy of a data file. Changes nothing, and takes no lock.

LMDB trusts its pages: a corrupt one can kill the process. So call `check_saved` first.
"""

from __future__ import annotations

from pathlib import Path
from typing import Self

import google_crc32c
import lmdb

from raftkv.storage.backend.environment import OpenTables, from_lmdb, open_file
from raftkv.storage.backend.errors import REBUILD, CorruptionError
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.integrity.check import Checked, Progress, check_file
from raftkv.storage.backend.schema import Tables
from raftkv.storage.backend.snapshot.snapshot_file import TAKE_ANOTHER, open_snapshot


class SavedStore:
    """An open file; `txn` reads it. Close it, or use it in a `with`."""

    __slots__ = ("_env", "_path", "tables", "txn")

    txn: ReadTxn
    tables: Tables

    def __init__(self, path: Path) -> None:
        """Raises CorruptionError unless it is a complete store that this raftkv supports, OSError."""
        self._path = path
        self._env = open_file(path, open_snapshot(path).size_bytes)
        try:
            self.tables = OpenTables(self._env, path).tables
            self.txn = self._env.begin()
        except lmdb.Error as error:
            self._env.close()
            raise from_lmdb(error, path) from error
        except BaseException:
            self._env.close()
            raise

    def __enter__(self) -> Self:
        return self

    def __exit__(self, *_exception: object) -> None:
        self.close()

    def close(self) -> None:
        self.txn.abort()
        self._env.close()

    def crc(self) -> int:
        """CRC-32 Castagnoli over all tables in the order of their names: name, then keys and values. Reads everything.

        etcd's tools hash their own format in the same way. The same file always gives the same number.
        Snapshots of two members in the same state differ, because a store holds its member's id. Raises
        CorruptionError.
        """
        crc = 0
        extend = google_crc32c.extend
        try:
            for table in sorted(filter(None, self.tables), key=lambda each: each.name):
                crc = extend(crc, table.name.encode("ascii"))
                for key, value in table.items(self.txn):
                    crc = extend(extend(crc, key), value)
        except lmdb.Error as error:
            raise from_lmdb(error, self._path) from error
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
