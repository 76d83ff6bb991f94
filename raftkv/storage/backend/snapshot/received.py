"""A snapshot received from a peer, from its first byte until it is installed.

The file has three names in sequence. The name determines what happens to it after a crash:

    incoming.tmp/data.mdb                being written: deleted at the next open
    received-<index>-<term>.mdb          complete, checked and durable: kept, until the WAL decides
    data.mdb.next                        the store from now on: the next open finishes the swap (see datadir.py)

The WAL decides between the second and the third: it restarts after (index, term), durably. From then on it lacks the
entries that the old store would need next. So the order is `ReceivedSnapshot.finish`, the record in the WAL,
`Backend.install`. After a crash: read the WAL, `resolve_received`, `Backend.open`. Without the record the old store and
the old WAL stay in use; with it, the new store and the new WAL. No crash mixes the two.

This module does not depend on the transport or the WAL format.
"""

from __future__ import annotations

import logging
import os
import shutil
import threading
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager
from pathlib import Path
from typing import Final, NamedTuple

from raftkv.storage.backend.caching import drop_large_folios
from raftkv.storage.backend.durability.datadir import (
    INCOMING_DIR_NAME,
    DirectoryLock,
    make_directory,
    received_files,
    stage_next,
)
from raftkv.storage.backend.environment import OpenTables, lmdb_errors, open_file
from raftkv.storage.backend.errors import BackendError, CorruptionError, NoSpaceError
from raftkv.storage.backend.files import if_disk_is_full
from raftkv.storage.backend.lmdb_file import DATA_NAME, read_metas
from raftkv.storage.backend.schema import Meta, StoredLineage, pack_u64
from raftkv.storage.backend.snapshot.saved_store import SavedStore, StoreInfo
from raftkv.storage.backend.snapshot.verification import Verification
from raftkv.system.paths import is_directory, sync_directory

_log = logging.getLogger(__name__)

SEND_AGAIN: Final = "fetch the snapshot again, or from another member"
SYNC_STEP_BYTES: Final = 32 << 20
"""Synced after this many bytes, because one sync of gigabytes at the end would delay the WAL's own syncs."""
_CLAIM_BYTES: Final = 1 << 20
"""Space in the map and on the disk for the three or four pages that are copied to write the member id."""


class Expected(NamedTuple):
    """The metadata that the sender announced, to be verified, and this member's id."""

    consistent_index: int
    term: int
    cluster_id: int
    conf_state: bytes
    member_id: int
    """This member's own id, which replaces the sender's in the snapshot."""


class ReceivedSnapshot:
    """A snapshot that is being received. At most one per directory.

    Several threads may call `write` concurrently; the other methods are not thread-safe. After an error, call
    `discard`. `done`: complete, checked and durable under `path`. Then `consistent_index`, `term` and `lineage` are
    set.
    """

    __slots__ = (
        "_arrived",
        "_changed",
        "_directory",
        "_failure",
        "_fd",
        "_incoming",
        "_unsynced_bytes",
        "_writers",
        "consistent_index",
        "done",
        "lineage",
        "path",
        "size_bytes",
        "term",
    )

    path: Path
    consistent_index: int
    term: int
    lineage: StoredLineage

    def __init__(self, directory: Path, size_bytes: int) -> None:
        """Reserves space for a snapshot of `size_bytes` next to the store in `directory`, which may be open, or not
        exist yet.

        Runs in a worker thread. Deletes leftovers of an unfinished transfer. Raises NoSpaceError, CorruptionError for
        an invalid size, or OSError, and leaves no files in those cases.
        """
        self._directory = directory
        self._incoming = directory / INCOMING_DIR_NAME / DATA_NAME
        self._changed = threading.Condition()
        """Lock for the fields below, which writers share. Not held while a writer waits for the disk."""
        self._fd = -1
        self._writers = 0
        """Number of threads that write. Invariant: `_fd` is not closed while there are any. Otherwise another file
        could get its number, and their bytes."""
        self._arrived: list[tuple[int, int]] = []
        """The ranges of offsets that have arrived, disjoint and ascending. Few: about one per chunk in flight."""
        self._unsynced_bytes = 0
        self._failure: OSError | None = None
        """Error of a write or a sync. Kept, because the kernel reports it only once; a later sync succeeds."""
        self.size_bytes = size_bytes
        self.done = False
        if size_bytes <= 0 or size_bytes % 512:
            raise CorruptionError(self._incoming, f"{size_bytes} bytes is not a valid store size", SEND_AGAIN)
        make_directory(directory)
        shutil.rmtree(self._incoming.parent, ignore_errors=True)
        try:
            with self._writing():
                self._incoming.parent.mkdir(mode=0o700)
                self._fd = os.open(self._incoming, os.O_RDWR | os.O_CREAT | os.O_EXCL | os.O_CLOEXEC, 0o600)
                os.posix_fallocate(self._fd, 0, size_bytes)
        except (NoSpaceError, OSError):
            self.discard()
            raise

    @property
    def received_bytes(self) -> int:
        """Bytes that have arrived."""
        with self._changed:
            return sum(end - begin for begin, end in self._arrived)

    def write(self, offset: int, data: bytes) -> None:
        """Runs in a worker thread. Chunks may arrive in any order, and more than once.

        Raises CorruptionError if the chunk is not within the store, BackendError after `discard`, NoSpaceError,
        OSError.
        """
        end = offset + len(data)
        if not 0 <= offset <= end <= self.size_bytes:
            found = f"got bytes {offset} to {end} of a store that has {self.size_bytes}"
            raise CorruptionError(self._incoming, found, SEND_AGAIN)
        with self._changed:
            if self._fd < 0:
                raise BackendError(f"{self._incoming}: this snapshot transfer was cancelled")
            fd = self._fd
            self._writers += 1
        try:
            with self._writing():
                self._write_all(fd, offset, data)
        finally:
            with self._changed:
                self._writers -= 1
                self._changed.notify_all()

    def _write_all(self, fd: int, offset: int, data: bytes) -> None:
        view, at = memoryview(data), offset
        while view:
            written = os.pwrite(fd, view, at)
            view, at = view[written:], at + written
        with self._changed:
            self._arrived = _joined(self._arrived, offset, at)
            self._unsynced_bytes += len(data)
            sync_due = self._unsynced_bytes >= SYNC_STEP_BYTES
            if sync_due:
                self._unsynced_bytes = 0
        if sync_due:
            os.fdatasync(fd)

    def finish(
        self, expect: Expected, convert: Callable[[Path], bool] | None = None, *, is_verified: bool = False
    ) -> None:
        """Runs in a worker thread. Checks that the snapshot is complete, intact and as announced, writes this member's
        id into it, and syncs it. `convert` returns whether it has replaced the file, which had an earlier format.
        `is_verified`: the caller has verified the records of its source.

        From here on it survives a crash, until `resolve_received` decides. Raises CorruptionError with every
        difference, BackendError if a write has failed, NoSpaceError, OSError.
        """
        assert self._fd >= 0, "finished or discarded"
        assert not self._writers, "chunks are being written"
        self._verify(is_verified)
        if convert is not None and convert(self._incoming):
            old_fd, self._fd = self._fd, os.open(self._incoming, os.O_RDWR | os.O_CLOEXEC)
            os.close(old_fd)
            self.size_bytes = os.fstat(self._fd).st_size
        self._compare(expect)
        index, term = expect.consistent_index, expect.term
        path = self._directory / received_name(index, term)
        with self._writing():
            claim_store(self._incoming, expect.member_id)
            # Content and name must be durable before the WAL names the file: after a crash the file is used unchecked.
            os.fsync(self._fd)
            drop_large_folios(self._fd, self.size_bytes)
            os.close(self._fd)
            self._fd = -1
            os.rename(self._incoming, path)
            self.path = path
            sync_directory(self._directory)
        shutil.rmtree(self._incoming.parent, ignore_errors=True)
        self.consistent_index, self.term = index, term
        self.done = True
        _log.info("received snapshot", extra={"kv": {"path": str(path), "size_bytes": self.size_bytes}})

    def _verify(self, is_verified: bool) -> None:
        if self._failure is not None:
            raise BackendError(f"{self._incoming}: writing it failed: {self._failure}") from self._failure
        if self._arrived != [(0, self.size_bytes)]:
            raise CorruptionError(self._incoming, f"{self.received_bytes} bytes of {self.size_bytes}", SEND_AGAIN)
        try:
            if not is_verified:
                Verification(self._fd, read_metas(self._fd, self._incoming), self._incoming).run()
        except CorruptionError as error:
            raise CorruptionError(self._incoming, error.found, SEND_AGAIN) from error

    def _compare(self, expect: Expected) -> None:
        try:
            with SavedStore(self._incoming, readahead=False) as saved:  # only a few pages are read
                info = saved.info()
        except CorruptionError as error:
            raise CorruptionError(self._incoming, error.found, SEND_AGAIN) from error
        self.lineage = info.lineage
        differences = _differences(info, self.size_bytes, expect)
        if differences:
            raise CorruptionError(self._incoming, "; ".join(differences), SEND_AGAIN)

    @contextmanager
    def _writing(self) -> Iterator[None]:
        full = f"{self._directory}: not enough disk space for a snapshot of {self.size_bytes} bytes; free up space"
        with if_disk_is_full(full):
            try:
                yield
            except OSError as error:
                self._failure = error
                raise

    def discard(self) -> None:
        """Deletes the snapshot. Call it in a worker thread, because freeing many blocks takes time. Waits for writers.
        Idempotent.

        Must not be called once the WAL may have a record of it. From then on only `resolve_received` can decide.
        """
        with self._changed:
            fd, self._fd = self._fd, -1
            self._changed.wait_for(lambda: not self._writers)
        if fd >= 0:
            os.close(fd)
        shutil.rmtree(self._incoming.parent, ignore_errors=True)
        if hasattr(self, "path"):
            self.path.unlink(missing_ok=True)
        self.done = False


def claim_store(path: Path, member_id: int) -> None:
    """Writes this member's id into a data file that is not open, and the mark that it has a WAL. The caller syncs it.

    Without the mark, a start that finds no WAL would delete the store as incomplete. Raises CorruptionError, and
    OSError, also if the disk is full; the caller must then delete the file.
    """
    size_bytes = path.stat().st_size
    with path.open("r+b") as file:
        # LMDB reports an I/O error if only a part of a write fits.
        os.posix_fallocate(file.fileno(), size_bytes, _CLAIM_BYTES)
    with lmdb_errors(path), closing(open_file(path, size_bytes + _CLAIM_BYTES, readonly=False, readahead=False)) as env:
        opened, txn = OpenTables(env, path), env.begin(write=True)
        opened.tables.meta.put(txn, Meta.MEMBER_ID, pack_u64(member_id))
        opened.tables.meta.put(txn, Meta.LOG_CREATED, b"\x01")
        opened.commit(txn)


def received_name(index: int, term: int) -> str:
    """File name of a received snapshot that contains the Raft entries up to this entry."""
    return f"received-{index:016x}-{term:016x}.mdb"


def resolve_received(directory: Path, decided: tuple[int, int] | None) -> bool:
    """Call at startup, before `Backend.open`. Stages the received snapshot that the WAL refers to, and deletes all
    others. True if one was staged; the next open puts it in place.

    `decided`: the WAL, as read from disk, restarts after this (index, term); None if it starts with the first entry.
    May be repeated after a crash at any step: a snapshot that is already staged has been renamed. If there were another
    file of that name, rolling back to it would be correct too, because the WAL has everything that follows. Raises
    LockedError, OSError.
    """
    if not is_directory(directory):
        return False
    lock = DirectoryLock(directory)
    try:
        chosen = None if decided is None else directory / received_name(*decided)
        staged = False
        for path in received_files(directory):
            if path == chosen:
                # Not synced again: it was durable before the WAL named it.
                stage_next(directory, path)
                staged = True
            else:
                path.unlink()
            message = "staged received snapshot" if path == chosen else "deleted unused received snapshot"
            _log.info(message, extra={"kv": {"path": str(path), "chosen": path == chosen}})
        return staged
    finally:
        lock.release()


def _joined(spans: list[tuple[int, int]], begin: int, end: int) -> list[tuple[int, int]]:
    """Adds a span to disjoint, ascending spans, and merges it with those that it touches."""
    if begin == end:
        return spans
    disjoint = [span for span in spans if span[1] < begin or span[0] > end]
    touching = [(begin, end), *(span for span in spans if not (span[1] < begin or span[0] > end))]
    return sorted([*disjoint, (min(each[0] for each in touching), max(each[1] for each in touching))])


def _differences(info: StoreInfo, size_bytes: int, expect: Expected) -> list[str]:
    """One phrase for each difference between a store and what was announced."""
    pairs = {
        "size_bytes": (info.size_bytes, size_bytes),
        "consistent index": (info.consistent_index, expect.consistent_index),
        "term": (info.term, expect.term),
        "cluster id": (_hex(info.cluster_id), _hex(expect.cluster_id)),
        "conf_state": (_hex(info.conf_state), _hex(expect.conf_state)),
    }
    return [f"its {name} is {found}, not {wanted}" for name, (found, wanted) in pairs.items() if found != wanted]


def _hex(value: int | bytes | None) -> str:
    if value is None:
        return "missing"
    return f"{value:x}" if isinstance(value, int) else value.hex() or "empty"
