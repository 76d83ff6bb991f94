"""Defragmentation: the store is copied without its free pages, and the copy takes its place.

The copy is written in rounds, while commits continue. Each round applies the changes between the snapshot that the copy
already has and a newer one (changes.py). The first starts from nothing and appends each table in key order, so pages
are filled completely. LMDB's own compacting copy is not used: it cannot catch up, and it writes outside its buffers
when a table has large pages of duplicates; one key with a few hundred revisions is enough for that.

Records are copied as they are, with their checksums. So what was corrupt stays recognizably corrupt.

A long round would hold the GIL, so a child process runs it. A short one takes less time than starting a process, and
runs in steps on the event loop.
"""

from __future__ import annotations

import json
import os
from collections.abc import Generator, Iterator
from contextlib import closing, contextmanager
from functools import partial
from pathlib import Path
from typing import Final, NamedTuple

import lmdb

from raftkv.storage.backend.caching import drop_large_folios, prefetch
from raftkv.storage.backend.durability.datadir import TMP_NAME
from raftkv.storage.backend.durability.write_back import write_back
from raftkv.storage.backend.environment import lmdb_errors, open_db, open_file, start_file
from raftkv.storage.backend.errors import REBUILD, BackendError, CorruptionError
from raftkv.storage.backend.files import if_disk_is_full, remove_large
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.lmdb_file import DATA_NAME, DUPFIXED, DUPSORT, EMPTY, MetaPages, Tree, read_metas
from raftkv.storage.backend.snapshot.changes import Pages
from raftkv.storage.backend.snapshot.child_process import Cancellation, run_in_child
from raftkv.storage.backend.snapshot.verification import Verification
from raftkv.storage.backend.table import Record, Table

COMMIT_BYTES: Final = 16 << 20
"""Bytes of entries in one transaction, which holds its pages in memory."""
LOOP_COMMIT_BYTES: Final = 2 << 20
"""The same on the event loop, where a commit is one step."""
STEP_BYTES: Final = 128 << 10
"""Bytes read and written in one step."""
_ENTRY_STEP_BYTES: Final = 1 << 10
"""Handling an entry takes about as long as reading this many bytes."""
_ENTRY_BYTES: Final = 16
"""Approximate overhead of an entry, in addition to its key and value."""
_SLACK_BYTES: Final = 1 << 20
"""For the pages that are copied and freed from one transaction to the next."""
_OUT_OF_ORDER: Final = "the store's entries are not in key order"


class _Round(NamedTuple):
    """`old` and `new`: the main trees of two snapshots. The sizes are those of the store."""

    old: Tree
    new: Tree
    page_size: int
    size_bytes: int
    in_use_bytes: int


class Defragmentation:
    """A new database file without free pages, which will replace the current one.

    `Backend.begin_defragment` creates it with a first round to run, and `Backend.advance_defragment` adds the next. A
    round is either `run`, or `steps` and then `sync`. They raise NoSpaceError if the disk has no space for the copy,
    else OSError or BackendError; the copy must then be abandoned.

    `txn`: the snapshot of the latest round. `done`: the copy equals that snapshot, and is synced. `packed_bytes`:
    its size after the first round.
    """

    def __init__(self, directory: Path, txn: ReadTxn, metas: MetaPages, in_use_bytes: int) -> None:
        self._directory = directory
        self._cancellation = Cancellation()
        self._metas = metas
        self._round = _Round(EMPTY, metas.main_tree, metas.newest.page_size, metas.size_bytes, in_use_bytes)
        self._old_txn: ReadTxn | None = None
        """Pins the snapshot that the round starts from."""
        self.txn = txn
        self.done = False
        self.packed_bytes = 0

    def advance(self, txn: ReadTxn, metas: MetaPages) -> None:
        assert self.done, "the previous round is not complete"
        if self._old_txn is not None:
            self._old_txn.abort()
        self._old_txn, self.txn, self.done = self.txn, txn, False
        self._round = self._round._replace(old=self._round.new, new=metas.main_tree, size_bytes=metas.size_bytes)

    def verify(self) -> None:
        """Runs in a worker thread, before the first round. The copy would hide what a corrupt page has lost. Raises
        CorruptionError too."""
        with self._open() as fd:  # first, because verifying may take longer than a client waits for the reason
            _allocate(fd, 0, self._round.in_use_bytes)
        path = self._directory / DATA_NAME
        with path.open("rb") as file:
            Verification(file.fileno(), self._metas, path, self._cancellation).run()

    def run(self) -> None:
        """Runs in a worker thread. Writes the round in a child process, and syncs it."""
        with self._open() as fd:
            # By descriptor, not by name: if this process dies and the next one removes the file, the copier must not
            # recreate it.
            arguments = (str(self._directory / DATA_NAME), json.dumps(self._round), str(fd))
            run_in_child(
                "defragmentation", copy_tables, *arguments, pass_fds=(fd,), on_start=self._cancellation.on_start
            )
        self.sync()
        with self._open() as fd:  # now, so that the store is not cold after the swap
            drop_large_folios(fd, size_bytes := os.fstat(fd).st_size)
            for _ in prefetch(fd, size_bytes):
                if self._cancellation.is_cancelled:
                    break

    def steps(self) -> Generator[None, None, None]:
        """Writes the round in this process."""
        with self._open() as fd:
            yield from _write_round(self._directory / DATA_NAME, self._round, fd, LOOP_COMMIT_BYTES)

    def sync(self) -> None:
        """Runs in a worker thread."""
        with self._open() as fd:
            os.ftruncate(fd, size_bytes := read_metas(fd, self.path).size_bytes)
            write_back(fd, size_bytes)
            os.fsync(fd)
        if self._round.old == EMPTY:
            self.packed_bytes = size_bytes
        self.done = True

    @contextmanager
    def _open(self) -> Iterator[int]:
        fd = os.open(self.path, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            yield fd
        finally:
            os.close(fd)

    def cancel(self) -> None:
        """Interrupts `verify` or `run`, which then raises BackendError unless it has already finished."""
        self._cancellation.cancel()

    @property
    def path(self) -> Path:
        return self._directory / TMP_NAME

    def discard(self) -> None:
        """Call while no round is running. Idempotent."""
        if self._old_txn is not None:
            self._old_txn.abort()
        self.txn.abort()
        remove_large(self.path)


def copy_tables(source: str, round_json: str, target_fd: str) -> None:
    """Runs in the child process."""
    old, new, *rest = json.loads(round_json)
    for _ in _write_round(Path(source), _Round(Tree(*old), Tree(*new), *rest), int(target_fd), COMMIT_BYTES):
        pass


def _write_round(source: Path, work: _Round, target_fd: int, commit_bytes: int) -> Generator[None, None, None]:
    path = source.with_name(TMP_NAME)
    with source.open("rb") as file, lmdb_errors(path):
        if work.old == EMPTY:
            os.ftruncate(target_fd, 0)
            # With another page size, the same values could take almost twice the space.
            start_file(target_fd, path, work.page_size)
        # The copy cannot need many more pages than the store has. The map is only address space.
        map_size_bytes = 2 * work.size_bytes + 4 * COMMIT_BYTES
        target = Path(f"/proc/self/fd/{target_fd}")
        with closing(open_file(target, map_size_bytes, readonly=False, readahead=False)) as env:
            pages = Pages(file.fileno(), work.page_size, source)
            yield from _Copier(pages, work, env, target_fd, commit_bytes).steps(path)


class _Copier:
    def __init__(self, source: Pages, work: _Round, env: lmdb.Environment, fd: int, commit_bytes: int) -> None:
        self._source = source
        self._work = work
        self._env = env
        self._fd = fd
        self._commit_bytes = commit_bytes
        self._appends = work.old == EMPTY
        self._open_bytes = 0
        """Estimated size of the pages that the transaction has changed."""
        self._txn = env.begin(write=True)

    def steps(self, path: Path) -> Iterator[None]:
        if self._appends:
            self._reserve(self._work.in_use_bytes)
        old, new = self._source.tables(self._work.old), self._source.tables(self._work.new)
        for name, tree in new.items():
            if tree.flags not in {0, DUPSORT | DUPFIXED}:
                raise BackendError(f"table {name!r} has the unknown flags {tree.flags:#x}")
            db = open_db(self._env, name, self._txn, has_duplicates=bool(tree.flags))
            table = Table(name.decode("ascii", "replace"), db, partial(CorruptionError, path, remedy=REBUILD))
            yield from self._update(table, old.get(name, EMPTY), tree)
            if (copied := table.count(self._txn)) != tree.entries:
                raise BackendError(f"the copy of table {table.name} has {copied} entries instead of {tree.entries}")
        self._commit()

    def _update(self, table: Table, old: Tree, new: Tree) -> Iterator[None]:
        page_size, appends = self._work.page_size, self._appends
        overhead_bytes = _ENTRY_BYTES if appends else page_size
        appended: list[Record] = []
        step_bytes = 0
        for change in self._source.changes(old, new):
            if change is None:
                step_bytes += page_size
            else:
                key, value, is_put = change
                if appends:
                    appended.append((key, value))
                elif is_put:
                    table.put(self._txn, key, value)
                elif not table.delete(self._txn, key, value):
                    raise BackendError(_OUT_OF_ORDER)
                step_bytes += len(key) + len(value) + _ENTRY_STEP_BYTES
                self._open_bytes += len(key) + len(value) + overhead_bytes
            if step_bytes >= STEP_BYTES or self._open_bytes >= self._commit_bytes:
                self._append(table, appended)
                if self._open_bytes >= self._commit_bytes:
                    self._commit()
                    self._txn = self._env.begin(write=True)
                step_bytes = 0
                yield
        self._append(table, appended)

    def _append(self, table: Table, records: list[Record]) -> None:
        if records and not table.append(self._txn, records):
            raise BackendError(_OUT_OF_ORDER)
        records.clear()

    def _commit(self) -> None:
        if not self._appends:  # else the first reservation is enough
            self._reserve(2 * self._open_bytes)
        self._txn.commit()
        if self._commit_bytes > LOOP_COMMIT_BYTES:  # or the kernel would write gigabytes at once, ahead of the WAL
            write_back(self._fd, (self._env.info()["last_pgno"] + 1) * self._work.page_size)
        self._open_bytes = 0

    def _reserve(self, more_bytes: int) -> None:
        _allocate(self._fd, (self._env.info()["last_pgno"] + 1) * self._work.page_size, more_bytes)


def _allocate(fd: int, end_bytes: int, more_bytes: int) -> None:
    """Detects a full disk before LMDB does, which would report an I/O error if a write fits only in part."""
    size_bytes = end_bytes + more_bytes + _SLACK_BYTES
    with if_disk_is_full(f"not enough disk space for a defragmented copy ({size_bytes:,} bytes)"):
        os.posix_fallocate(fd, end_bytes, more_bytes + _SLACK_BYTES)
