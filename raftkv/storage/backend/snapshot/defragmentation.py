"""Defragmentation: the store is copied without its free pages, and the copy takes its place.

Each table is appended to a new file in key order, so pages are filled completely. LMDB's own compacting copy is not
used: it writes outside its buffers when a table has large pages of duplicates, and one key with a few hundred revisions
is enough for that.

Python would hold the GIL during the copy, so a child process does it, reading the data file while the environment stays
open. The newest snapshot in the file must not change meanwhile: no commits until the end.
"""

from __future__ import annotations

import os
import subprocess
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import lmdb

from raftkv.storage.backend.durability.datadir import TMP_NAME
from raftkv.storage.backend.environment import from_lmdb, open_file
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.files import FULL_ERRNOS, remove_large
from raftkv.storage.backend.handles import Db, ReadTxn
from raftkv.storage.backend.lmdb_file import DATA_NAME, MetaPages, count_free_pages, read_metas
from raftkv.storage.backend.snapshot.child_process import run_in_child

COMMIT_BYTES: Final = 16 << 20
"""Bytes of entries in one transaction, which holds its pages in memory."""
_ENTRY_BYTES: Final = 16
"""Approximate overhead of an entry, in addition to its key and value."""
_SLACK_BYTES: Final = 1 << 20
"""For the pages that are copied and freed from one transaction to the next."""


class Defragmentation:
    """A compacted copy of the newest snapshot, to take the place of the store.

    `Backend.begin_defragment` creates it. `done`: the copy is complete and synced.
    """

    __slots__ = ("_cancelled", "_child", "_directory", "done", "txn")

    def __init__(self, directory: Path, txn: ReadTxn) -> None:
        self._directory = directory
        self._child: subprocess.Popen[bytes] | None = None
        self._cancelled = False
        self.txn = txn
        self.done = False

    def run(self) -> None:
        """Runs in a worker thread. Writes and syncs the copy. Reads continue meanwhile; writers must be paused.

        Raises NoSpaceError if the disk has no space for a second copy, else OSError or BackendError.
        """
        fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_TRUNC | os.O_CLOEXEC, 0o600)
        try:
            self._write(fd)
        finally:
            os.close(fd)
        self.done = True

    def _write(self, fd: int) -> None:
        # By descriptor, not by name: if this process dies and the next one removes the file, the copier must not
        # recreate it.
        source, target = str(self._directory / DATA_NAME), f"/proc/self/fd/{fd}"
        arguments = (source, str(self.txn.id()), target)
        run_in_child("defragmentation", copy_tables, *arguments, pass_fds=(fd,), on_start=self._on_start)

    def _on_start(self, child: subprocess.Popen[bytes]) -> None:
        self._child = child
        if self._cancelled:
            child.kill()

    def cancel(self) -> None:
        """Interrupts `run`, which then raises BackendError unless it has already finished."""
        self._cancelled = True
        if self._child is not None:
            self._child.kill()

    @property
    def path(self) -> Path:
        return self._directory / TMP_NAME

    def discard(self) -> None:
        """Call after `run` has returned or raised. Idempotent."""
        self.txn.abort()
        remove_large(self.path)


def copy_tables(source: str, txn_id: str, target: str) -> None:
    """Runs in the child process."""
    path = Path(source)
    metas, in_use_bytes = _measure(path)
    old = open_file(path, metas.size_bytes)
    try:
        with old.begin(buffers=True) as txn:
            if txn.id() != int(txn_id):
                raise BackendError(f"{path}: another process wrote to it (transaction {txn.id()}, not {txn_id})")
            # The copy cannot need more pages than the store has. The map is only address space.
            new = open_file(Path(target), 2 * metas.size_bytes + 16 * _SLACK_BYTES, readonly=False)
            try:
                _reserve(Path(target), in_use_bytes + _SLACK_BYTES)
                _Copier(old, txn, new).run()
            except lmdb.Error as error:
                raise from_lmdb(error, path) from error
            finally:
                new.close()
    finally:
        old.close()
    _finish(Path(target))


def _measure(path: Path) -> tuple[MetaPages, int]:
    fd = os.open(path, os.O_RDONLY | os.O_CLOEXEC)
    try:
        metas = read_metas(fd, path)
        return metas, metas.size_bytes - count_free_pages(fd, metas.newest, path) * metas.newest.page_size
    finally:
        os.close(fd)


def _reserve(target: Path, size_bytes: int) -> None:
    """Detects a full disk before the work starts. LMDB would report an I/O error if a write fits only in part."""
    fd = os.open(target, os.O_RDWR | os.O_CLOEXEC)
    try:
        os.posix_fallocate(fd, 0, size_bytes)
    except OSError as error:
        if error.errno in FULL_ERRNOS:
            raise NoSpaceError(f"not enough disk space for a defragmented copy ({size_bytes:,} bytes)") from error
        raise
    finally:
        os.close(fd)


def _finish(target: Path) -> None:
    fd = os.open(target, os.O_RDWR | os.O_CLOEXEC)
    try:
        os.ftruncate(fd, read_metas(fd, target).size_bytes)
        os.fsync(fd)
    finally:
        os.close(fd)


class _Copier:
    def __init__(self, old: lmdb.Environment, source: lmdb.Transaction[memoryview], new: lmdb.Environment) -> None:
        self._old = old
        self._source = source
        self._new = new
        self._txn = new.begin(write=True)
        self._left_bytes = COMMIT_BYTES
        """Bytes until the next commit."""

    def run(self) -> None:
        # The unnamed table holds only the names of the others.
        names = [bytes(name) for name, _ in self._source.cursor()]
        for name in names:
            old = self._old.open_db(name, txn=self._source, create=False)
            self._copy(old, self._open_like(name, old))
        self._txn.commit()

    def _open_like(self, name: bytes, old: Db) -> Db:
        return self._new.open_db(name, txn=self._txn, **old.flags())

    def _copy(self, old: Db, new: Db) -> None:
        items = self._source.cursor(old).iternext()
        while True:
            consumed, added = self._txn.cursor(new).putmulti(self._next_batch(items), append=True)
            if added != consumed:
                raise BackendError("the store's entries are not in key order")
            if self._left_bytes > 0:
                return
            self._txn.commit()
            self._txn = self._new.begin(write=True)
            self._left_bytes = COMMIT_BYTES

    def _next_batch(self, items: Iterator[tuple[memoryview, memoryview]]) -> Iterator[tuple[memoryview, memoryview]]:
        """The next items, as many as fit in one transaction."""
        while self._left_bytes > 0:
            item = next(items, None)
            if item is None:
                return
            self._left_bytes -= len(item[0]) + len(item[1]) + _ENTRY_BYTES
            yield item
