"""The file that a defragmentation writes: an exact copy of the store's records, or their conversion to format 3."""

from __future__ import annotations

from functools import partial
from pathlib import Path
from typing import Final

import lmdb

from raftkv.storage.backend.environment import OpenTables, create_tables, open_db
from raftkv.storage.backend.errors import REBUILD, BackendError, CorruptionError
from raftkv.storage.backend.header import VERSION_KEY
from raftkv.storage.backend.lmdb_file import DUPFIXED, DUPSORT, Tree
from raftkv.storage.backend.schema import CURRENT_HEADER_BYTES, LIVE, Meta
from raftkv.storage.backend.table import Table

_OBSOLETE: Final = frozenset({VERSION_KEY, Meta.CONVERSION_POSITION})
"""Records of `meta` that are not converted."""


class ExactCopy:
    """Takes the bytes of records as they are, with their checksums. So what was corrupt stays recognizably corrupt."""

    def __init__(self, env: lmdb.Environment, path: Path) -> None:
        self._env = env
        self._path = path
        self.begin()

    def begin(self) -> None:
        self.txn = self._env.begin(write=True)

    def commit(self) -> None:
        self.txn.commit()

    def table(self, name: bytes, tree: Tree) -> Table:
        if tree.flags not in {0, DUPSORT | DUPFIXED}:
            raise BackendError(f"table {name!r} has the unknown flags {tree.flags:#x}")
        db = open_db(self._env, name, self.txn, has_duplicates=bool(tree.flags))
        return Table(name.decode("ascii", "replace"), db, partial(CorruptionError, self._path, remedy=REBUILD))

    def value(self, table: Table, key: bytes, value: bytes) -> bytes | None:
        """The value to write; None if the record is left out."""
        return value

    def check_count(self, table: Table, expected: int) -> None:
        if (copied := table.count(self.txn)) != expected:
            raise BackendError(f"the copy of table {table.name} has {copied} entries instead of {expected}")


class ConvertedCopy(ExactCopy):
    """Takes the records of format 1 or 2, and adds checksums."""

    def __init__(self, env: lmdb.Environment, path: Path, *, is_new: bool) -> None:
        self._open = create_tables(env, path) if is_new else OpenTables(env, path)
        super().__init__(env, path)

    def commit(self) -> None:
        self._open.commit(self.txn)

    def table(self, name: bytes, tree: Tree) -> Table:
        for table in self._open.tables:
            if table.name.encode("ascii") == name:
                return table
        raise BackendError(f"the store has the unknown table {name!r}")

    def value(self, table: Table, key: bytes, value: bytes) -> bytes | None:
        if table.name in {"current", "current_ext"} and len(value) > CURRENT_HEADER_BYTES:
            return value[:CURRENT_HEADER_BYTES] + LIVE  # format 1 had the key's value here too
        return None if table.name == "meta" and key in _OBSOLETE else value

    def check_count(self, table: Table, expected: int) -> None:
        if table.name != "meta":
            super().check_count(table, expected)
