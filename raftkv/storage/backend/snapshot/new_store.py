"""A store that is bulk-loaded into a separate file, before any member uses it.

Each table is appended to in key order, so pages are filled completely and written once. After a crash the file is
unusable: it is deleted, or its directory marks it as incomplete.
"""

from __future__ import annotations

import os
from collections.abc import Sequence
from itertools import chain
from pathlib import Path
from typing import Final

from raftkv.storage.backend.durability.write_back import start_write_back
from raftkv.storage.backend.environment import NEW_PAGE_BYTES, create_tables, lmdb_errors, open_file, start_file
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.files import if_disk_is_full
from raftkv.storage.backend.handles import WriteTxn
from raftkv.storage.backend.lmdb_file import read_metas
from raftkv.storage.backend.snapshot.defragmentation import COMMIT_BYTES
from raftkv.storage.backend.table import Table

_ENTRY_BYTES: Final = 16
"""Approximate overhead of an entry, in addition to its key and value."""
RESERVED_BYTES: Final = 4 * COMMIT_BYTES
"""Blocks reserved ahead: for the pages that one transaction copies and adds."""


class NewStore:
    """Not thread-safe. Call `finish` or `discard` at the end."""

    __slots__ = ("_env", "_fd", "_left_bytes", "_open", "path", "tables", "txn")

    txn: WriteTxn
    """The open transaction. `append` and `note` may replace it."""

    def __init__(self, path: Path, max_bytes: int, page_size: int = NEW_PAGE_BYTES) -> None:
        """`max_bytes`: more than the store can need; it costs only address space. Raises NoSpaceError, OSError."""
        self.path = path
        self._fd = os.open(path, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
        try:
            start_file(self._fd, path, page_size)
            self._env = open_file(path, max_bytes + RESERVED_BYTES, readonly=False)
        except BaseException:
            os.close(self._fd)
            path.unlink()
            raise
        try:
            self._reserve()
            self._open = create_tables(self._env, path)
            self.tables = self._open.tables
            self._begin()
        except BaseException:
            self.discard()
            raise

    def _begin(self) -> None:
        self._reserve()
        self.txn = self._env.begin(write=True)
        self._left_bytes = COMMIT_BYTES

    def _reserve(self) -> None:
        """Before any write: LMDB reports an I/O error if the disk becomes full in the middle of a page."""
        info = self._env.info()
        with if_disk_is_full(f"{self.path.parent}: not enough disk space for the new store; free up space"):
            os.posix_fallocate(self._fd, 0, (info["last_pgno"] + 1) * self._env.stat()["psize"] + RESERVED_BYTES)

    def append(self, table: Table, entries: Sequence[tuple[bytes, bytes]]) -> None:
        """Appends entries to the table. They must be in key order, and a few MiB at most."""
        with lmdb_errors(self.path):
            is_in_order = table.append(self.txn, entries)
        if not is_in_order:
            raise BackendError(f"{self.path}: the entries are not in key order")
        self.note(sum(map(len, chain.from_iterable(entries))) + _ENTRY_BYTES * len(entries))

    def note(self, written_bytes: int) -> None:
        """Accounts for bytes written through `txn`, and commits it when it is large enough."""
        self._left_bytes -= written_bytes
        if self._left_bytes <= 0:
            self._commit()
            start_write_back(self._fd)
            self._begin()

    def _commit(self) -> None:
        with lmdb_errors(self.path):
            self._open.commit(self.txn)

    def finish(self) -> None:
        """Commits, truncates the reserved blocks, and syncs. Raises NoSpaceError, OSError; the caller must then call
        `discard`."""
        self._commit()
        self._env.close()
        os.ftruncate(self._fd, read_metas(self._fd, self.path).size_bytes)
        os.fsync(self._fd)
        os.close(self._fd)
        self._fd = -1

    def discard(self) -> None:
        """Deletes the file. Idempotent; does nothing after `finish`."""
        if self._fd < 0:
            return
        self._env.close()
        os.close(self._fd)
        self._fd = -1
        self.path.unlink(missing_ok=True)
