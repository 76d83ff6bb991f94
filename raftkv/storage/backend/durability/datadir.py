"""The directory of the data file: its lock, its file names, and which file is authoritative after a crash.

    data.mdb        the store; the file is a little longer than its content
    checkpoint      the last durable snapshot of data.mdb (see checkpoint_file.py); exists whenever data.mdb does
    checkpoint.tmp  the next checkpoint being written, or reserved blocks for it
    checkpoint.old  a second name of the checkpoint while it is replaced
    data.mdb.next   a complete, synced store that is to replace data.mdb; the next open finishes the swap
    data.mdb.tmp    a copy being written; deleted after a crash
    new.tmp/        a store being created for the first time; deleted after a crash
    incoming.tmp/   a snapshot being received from a peer; deleted after a crash
    salvage.tmp/    a store being built from the intact records of a corrupt one; deleted after a crash
    received-*.mdb  a complete snapshot from a peer; the WAL decides whether it is used (see received.py)
    lock.mdb        LMDB's reader table, if it cannot be kept in memory (space/reader_table.py)
    backend.lock    locked with flock while a Backend is open

This module owns the order of renames. It does not use LMDB.
"""

from __future__ import annotations

import fcntl
import fnmatch
import logging
import os
import shutil
from pathlib import Path
from typing import Final

from raftkv.storage.backend.caching import disable_readahead
from raftkv.storage.backend.durability.checkpoint_file import (
    CHECKPOINT_NAME,
    CHECKPOINT_OLD_NAME,
    CheckpointRecord,
    read_checkpoint,
    write_checkpoint,
)
from raftkv.storage.backend.errors import REBUILD, CorruptionError, LockedError
from raftkv.storage.backend.files import write_all
from raftkv.storage.backend.lmdb_file import DATA_NAME, MetaPages, read_metas
from raftkv.system.page_cache import drop_page_cache
from raftkv.system.paths import exists, sync_directory

_log = logging.getLogger(__name__)

NEXT_NAME: Final = "data.mdb.next"
TMP_NAME: Final = "data.mdb.tmp"
NEW_DIR_NAME: Final = "new.tmp"
INCOMING_DIR_NAME: Final = "incoming.tmp"
SALVAGE_DIR_NAME: Final = "salvage.tmp"
LOCK_NAME: Final = "backend.lock"
_RECEIVED_GLOB: Final = "received-*.mdb"


class DirectoryLock:
    """An exclusive flock on a directory. The kernel releases it when the process exits or crashes."""

    __slots__ = ("_fd",)

    def __init__(self, directory: Path) -> None:
        """Raises LockedError if another process holds it."""
        self._fd = os.open(directory / LOCK_NAME, os.O_RDWR | os.O_CREAT | os.O_CLOEXEC, 0o600)
        try:
            fcntl.flock(self._fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            os.close(self._fd)
            raise LockedError(f"{directory}: another raftkv process has this store open; stop it first") from None

    def release(self) -> None:
        os.close(self._fd)


def make_directory(directory: Path, parents_mode: int = 0o700) -> None:
    """Creates the directory and its parents, durably, and as etcd does with mode 700. Existing ones keep theirs."""
    missing = [path for path in (directory, *directory.parents) if not exists(path)]
    for path in reversed(missing or [directory]):  # `parents=True` would apply the mode only to the last one
        path.mkdir(mode=0o700 if path == directory else parents_mode, exist_ok=True)
    for path in missing:
        sync_directory(path.parent)


def remove_leftovers(directory: Path) -> None:
    """Deletes unfinished files of an earlier process. Received snapshots stay: they are complete, and the WAL decides
    whether they are used."""
    for name in (TMP_NAME, CHECKPOINT_OLD_NAME):
        (directory / name).unlink(missing_ok=True)
    for name in (NEW_DIR_NAME, INCOMING_DIR_NAME, SALVAGE_DIR_NAME):
        shutil.rmtree(directory / name, ignore_errors=True)


def received_files(directory: Path) -> list[Path]:
    """Not with `Path.glob`, which hides permission errors."""
    return [directory / name for name in sorted(fnmatch.filter(os.listdir(directory), _RECEIVED_GLOB))]


def stage_next(directory: Path, whole: Path) -> None:
    """Decides that `whole` (on the same file system, content synced) becomes the store.

    After a crash before this the old store is used; after this, the new one.
    """
    os.rename(whole, directory / NEXT_NAME)
    sync_directory(directory)


def finish_swap(directory: Path, consistent: tuple[int, int]) -> bool:
    """Puts a staged store in place. After a crash at any step it can run again. False if no store is staged.

    No environment may be open on the directory. `consistent`: (consistent index, term) of the new store. (0, 0) is safe
    if the caller does not know it; the first checkpoint after the open corrects it.
    """
    staged = directory / NEXT_NAME
    try:
        metas = _metas_of(staged)
    except FileNotFoundError:
        return False
    # The checkpoint first. With the new file and the old checkpoint, the next start would write the old file's meta
    # pages into the new file. In this order the staged file still exists after a crash, and this function runs again.
    write_checkpoint(directory, CheckpointRecord(metas, *consistent, clean=True))
    os.rename(staged, directory / DATA_NAME)
    sync_directory(directory)
    return True


def _metas_of(path: Path) -> MetaPages:
    with path.open("rb") as file:
        disable_readahead(file.fileno())
        return read_metas(file.fileno(), path)


def load_checkpoint(directory: Path) -> CheckpointRecord | None:
    """The checkpoint of the data file; None if this directory never had a store.

    Raises CorruptionError if one exists without the other, or if the data file is too short for the snapshot.
    """
    data, path = directory / DATA_NAME, directory / CHECKPOINT_NAME
    record = read_checkpoint(path)
    if record is None:
        if exists(data):
            raise CorruptionError(path, f"missing, but {DATA_NAME} exists", REBUILD)
        return None
    try:
        size_bytes = data.stat().st_size
    except FileNotFoundError:
        raise CorruptionError(data, f"missing, but {CHECKPOINT_NAME} exists", REBUILD) from None
    if size_bytes < record.metas.size_bytes:
        found = f"truncated to {size_bytes} bytes; its last checkpoint needs {record.metas.size_bytes}"
        raise CorruptionError(data, found, REBUILD)
    return record


def roll_back(directory: Path, record: CheckpointRecord) -> None:
    """Rolls the data file back to the snapshot of its checkpoint. Idempotent. No environment may be open.

    The restored pages are not synced: after a crash before the next checkpoint this runs again.
    """
    path = directory / DATA_NAME
    fd = os.open(path, os.O_RDWR | os.O_CLOEXEC)
    try:
        failure = drop_page_cache(fd)  # the last process may have exited because a write had failed
        if failure is not None:
            _log.warning(
                "previous write to the database file failed", extra={"kv": {"file": str(path), "error": str(failure)}}
            )
        os.lseek(fd, 0, os.SEEK_SET)
        write_all(fd, record.metas.raw)
    finally:
        os.close(fd)


def check_data_file(directory: Path, record: CheckpointRecord) -> None:
    """Raises CorruptionError unless data.mdb is at the snapshot of this checkpoint. Meta pages have no checksum of
    their own, so the saved ones replace any that differ."""
    path = directory / DATA_NAME
    metas, size_bytes = _metas_of(path), path.stat().st_size
    if size_bytes < metas.size_bytes:
        raise CorruptionError(path, f"truncated to {size_bytes} bytes; {metas.size_bytes} are in use", REBUILD)
    saved = record.metas.newest.txn_id
    if metas.newest.txn_id != saved:
        found = f"is at transaction {metas.newest.txn_id}, but its checkpoint is at transaction {saved}"
        raise CorruptionError(path, found, REBUILD)
    if metas.raw != record.metas.raw:
        _log.warning("restoring corrupt meta pages from the checkpoint", extra={"kv": {"file": str(path)}})
        roll_back(directory, record)


def install(directory: Path, copy: Path) -> None:
    """Makes a received snapshot (the bytes of a `SnapshotReader`, on the same file system) the store of a directory.

    Moves `copy`. After a crash the directory has the old store or the new one.
    Raises CorruptionError if it is not a complete data file, LockedError, OSError.
    """
    make_directory(directory)
    lock = DirectoryLock(directory)
    try:
        fd = os.open(copy, os.O_RDWR | os.O_CLOEXEC)
        try:
            metas = read_metas(fd, copy)
            size_bytes = os.fstat(fd).st_size
            if size_bytes < metas.size_bytes:
                raise CorruptionError(copy, f"{size_bytes} bytes of {metas.size_bytes}", "send the snapshot again")
            os.fsync(fd)
        finally:
            os.close(fd)
        stage_next(directory, copy)
        finish_swap(directory, (0, 0))
    finally:
        lock.release()
