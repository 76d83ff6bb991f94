"""Reads a snapshot of format 1 or 2 in place. A converted copy would need disk space, and have another `crc`."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import lmdb

from raftkv.storage.backend.environment import open_db
from raftkv.storage.backend.errors import CorruptionError, OldFormatError
from raftkv.storage.backend.schema import DUP_TABLES, LATER_TABLES, Tables
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from raftkv.storage.backend.snapshot.snapshot_file import TAKE_ANOTHER
from raftkv.storage.backend.table import Events, History, Table


def open_saved(path: Path) -> SavedStore:
    """Like `SavedStore`, for a file of any release."""
    try:
        return SavedStore(path)
    except OldFormatError:
        return _OldStore(path)


class _OldStore(SavedStore):
    """A table that the file lacks is None, and must not be read."""

    def _open_tables(self) -> Tables:
        return Tables(*map(self._open_table, Tables._fields))  # type: ignore[arg-type]

    def _open_table(self, name: str) -> Table | None:
        try:
            db = open_db(self._env, name.encode("ascii"), has_duplicates=name in DUP_TABLES, create=False)
        except lmdb.NotFoundError:
            if name in LATER_TABLES:
                return None
            raise CorruptionError(self._path, f"the table {name} is missing", TAKE_ANOTHER) from None
        kind = History if name in DUP_TABLES else Events if name == "events" else Table
        return kind(name, db, partial(CorruptionError, self._path, remedy=TAKE_ANOTHER))
