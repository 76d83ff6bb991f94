"""Restores from etcd's own files: a snapshot, a copy of its database, or the data directory of a stopped member.

The database is converted to a raftkv store. For a data directory, the WAL is then replayed.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager, nullcontext, suppress
from pathlib import Path
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from raftkv.errors import StartError
from raftkv.server.bootstrap.initial_cluster import GENESIS
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.auth.store import AuthStore
from raftkv.state.etcdfiles.bbolt.reader import is_bbolt
from raftkv.state.etcdfiles.conversion import convert
from raftkv.state.etcdfiles.database import EtcdDatabase
from raftkv.state.etcdfiles.directory import EtcdDirectory, locked_database
from raftkv.state.etcdfiles.recognition import DATABASE, is_etcd_directory
from raftkv.state.lease.lessor import Lessor
from raftkv.state.mvcc.store import Store
from raftkv.steps import run_to_end
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.lmdb_file import MAX_PAGE_BYTES
from raftkv.storage.backend.schema import Meta, pack_consistent_index, pack_u64
from raftkv.storage.backend.snapshot.received import claim_store
from raftkv.storage.backend.snapshot.snapshot_file import DIGEST_BYTES, SnapshotFile, ends_with_digest, verify_snapshot
from raftkv.system.paths import is_directory
from raftkv.tools.snapshot.etcd_entries import apply_entries

if TYPE_CHECKING:
    from raftkv.storage.backend.snapshot.snapshot_file import Progress

_CONVERTED_NAME: Final = "etcd.tmp"
_RESERVE_BYTES: Final = 1 << 20
"""For the few pages that the last changes copy."""


class EtcdSource:
    """etcd's files, which the caller keeps open."""

    def __init__(
        self, database: EtcdDatabase, directory: EtcdDirectory | None = None, *, verifies: bool = False
    ) -> None:
        """`verifies`: `fill` compares the checksum at the end of the database."""
        self._verifies = verifies
        self._database = database
        self._directory = directory

    def fill(self, store_dir: Path, member_id: int, progress: Progress | None) -> int:
        """Replaces the store in `store_dir`. Returns the number of entries that were only in the WAL.

        Raises CorruptionError, NoSpaceError, OSError."""
        path = store_dir / _CONVERTED_NAME
        with _verifying(self._database.path) if self._verifies else nullcontext():
            hashed = convert(self._database, path, progress)
        claim_store(path, member_id)
        install(store_dir, path)
        with closing(Backend.open(store_dir)) as backend:
            replayed = 0 if self._directory is None else _replay(self._directory, backend, progress)
            _forget_position(backend, None if replayed else hashed)
        return replayed


def is_of_etcd(path: Path) -> bool:
    """Whether etcd has written this file or directory. Raises OSError."""
    if is_directory(path):
        with suppress(FileNotFoundError, NotADirectoryError):
            os.stat(path / DATABASE)  # raises if this user lacks permission
        return is_etcd_directory(path)
    with path.open("rb") as file:
        return is_bbolt(file.read(2 * MAX_PAGE_BYTES))


@contextmanager
def open_etcd_source(path: Path, wal_dir: Path | None, *, skip_hash_check: bool) -> Iterator[EtcdSource]:
    """Raises StartError, CorruptionError, LockedError, OSError."""
    if is_directory(path):
        with EtcdDirectory(path, wal_dir) as directory:
            yield EtcdSource(directory.database, directory)
        return
    with open_database(path) as database:
        if not skip_hash_check and not ends_with_digest(path.stat().st_size):
            raise StartError(
                f"{path} has no trailing checksum, so `snapshot save` did not write it, or it is incomplete",
                "If it is the database of a stopped member, pass its data directory instead, so that its WAL is "
                "replayed too; or add --skip-hash-check",
            )
        yield EtcdSource(database, verifies=not skip_hash_check)


def open_database(path: Path) -> EtcdDatabase:
    """Raises CorruptionError, LockedError if a running etcd uses it, OSError."""
    in_use = f"{path}: a running etcd is using this file; take a snapshot of it instead: raftkv snapshot save"
    with locked_database(path, in_use):
        return EtcdDatabase(path)


def verify_database(path: Path, progress: Progress | None) -> bool:
    """Compares the checksum at the end. False: there is none. Raises CorruptionError, OSError."""
    size = path.stat().st_size
    if not ends_with_digest(size):
        return False
    with path.open("rb") as file:
        file.seek(-DIGEST_BYTES, os.SEEK_END)
        verify_snapshot(SnapshotFile(path, size - DIGEST_BYTES, file.read()), progress)
    return True


@contextmanager
def _verifying(path: Path) -> Iterator[None]:
    """Compares the checksum in a thread, since a restore is downtime. A mismatch replaces the block's own error."""
    is_over = False

    def check_interrupted(_done_bytes: int, _size_bytes: int) -> None:
        if is_over:
            raise InterruptedError

    with ThreadPoolExecutor(1) as thread:
        verified = thread.submit(verify_database, path, check_interrupted)
        try:
            try:
                yield
            except Exception:
                verified.result()
                raise
            verified.result()
        finally:
            is_over = True


def _replay(directory: EtcdDirectory, backend: Backend, progress: Progress | None) -> int:
    """To the end of the WAL: the commit index on disk may be older than acknowledged writes."""
    first, last = directory.applied + 1, directory.log.last
    total = last + 1 - first

    def report(index: int) -> None:
        if progress is not None:  # it counts bytes, so the progress bar runs a second time
            size_bytes = directory.database.size_bytes
            progress(size_bytes * (index + 1 - first) // total, size_bytes)

    try:
        apply_entries(backend, directory.log.entries(first, last), report)
    except (DecodeError, MalformedEntry) as error:
        found = f"its WAL has an entry that cannot be read: {error}"
        raise CorruptionError(
            directory.database.path, found, "take a snapshot from a running member instead"
        ) from error
    return total


def _forget_position(backend: Backend, hashed: int | None) -> None:
    """Reset the log position, and derive the state hash from the content alone. `hashed`: HashKV, if it is known.

    Members that are restored from different directories of one cluster have the same state hash if they have the same
    keys, however much of it came from the WAL.
    """
    store = Store(backend.tables)
    for part in (store, Lessor(backend.tables), AuthStore(backend.tables)):
        part.load(backend.read())  # what would prevent a start must be found now
    if hashed is None:
        hashed = run_to_end(store.hash_kv(backend.read, 0)).hash
    backend.reserve(_RESERVE_BYTES)
    txn, meta = backend.begin_write(), backend.tables.meta
    meta.put(txn, Meta.STATE_HASH, pack_u64(hashed))
    meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(GENESIS.index, GENESIS.term))
    backend.commit()
