"""Saves the snapshot of a stopped member, and shows what a snapshot contains.

The member is opened as its next start would do it, because its store alone may be old: after a crash, what came after
the last checkpoint is only in the WAL. All of the WAL counts, since the commit index on disk may be older than
acknowledged writes. It is applied to a copy of the store: a leader may still replace the member's last entries. A
store of an earlier format is converted into a copy too, so that its own release can still open the directory.

An existing snapshot file is replaced only when the new one is complete.
"""

from __future__ import annotations

import os
from contextlib import ExitStack, closing, contextmanager, suppress
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.server.bootstrap.data_dir import boot
from raftkv.server.bootstrap.etcd_data import reject_etcd_data
from raftkv.server.repair.identity import read_identity
from raftkv.server.repair.marker import read_marker
from raftkv.state.apply.offline import apply_offline, load_applier
from raftkv.state.etcdfiles.conversion import convert
from raftkv.state.etcdfiles.snapshot import (
    ETCD_FORMAT,
    RAFTKV_FORMAT,
    SnapshotProcess,
)
from raftkv.state.etcdfiles.snapshot_pipe import SnapshotPipeParser
from raftkv.state.mvcc.store import Store
from raftkv.steps import run_to_end
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.schema import Meta
from raftkv.storage.backend.snapshot.saved_store import check_saved
from raftkv.storage.backend.snapshot.snapshot_file import CHUNK_BYTES, SnapshotWriter, open_snapshot, verify_snapshot
from raftkv.storage.upgrade.old_store import open_saved
from raftkv.system.member_paths import MemberPaths
from raftkv.system.scratch import scratch_directory
from raftkv.tools.snapshot.from_etcd import is_of_etcd, open_database, verify_database
from raftkv.tools.snapshot.ownership import keeping_owner

if TYPE_CHECKING:
    from collections.abc import Iterator

    from raftkv.server.bootstrap.data_dir import Booted
    from raftkv.state.mvcc.hashkv import HashResult
    from raftkv.storage.backend.snapshot.reader import SnapshotReader
    from raftkv.storage.backend.snapshot.snapshot_file import Progress, SnapshotFile
    from raftkv.storage.encryption import Recipients

_READ_BYTES: Final = 4 << 20
"""The size of the entries that are taken from the log at a time."""


# --- of a stopped member ----------------------------------------------------------------------------------------------


class SavedOffline(NamedTuple):
    size_bytes: int
    applied: int
    """Index of the last entry that is applied in the snapshot."""
    replayed: int
    """Entries that were only in the WAL."""
    last_term: int = 0
    """The term of the last log entry; 0 for a sole voter. Among surviving members, the one with the highest term, and
    then the most entries, has every acknowledged write that any of them has."""
    dropped_quotas: int = 0
    """Quotas that the snapshot lacks, because it has etcd's format."""


def save_offline(
    data_dir: Path,
    wal_dir: Path | None,
    path: Path | int,
    progress: Progress | None = None,
    *,
    format_: str = RAFTKV_FORMAT,
    recipients: Recipients = (),
) -> SavedOffline:
    """Save the store of a stopped member, with all entries of its log.

    `path` may be a file descriptor. Raises StartError if the member could not start either, CorruptionError,
    OSError.
    """
    config = stopped_member(data_dir, wal_dir, "take a snapshot of")
    _reject_if_unrepaired(config.data_dir)
    # A copy is not encrypted, and the member's own disk may be full.
    place = path.parent if isinstance(path, Path) and not recipients else Path(gettempdir())
    with keeping_owner(MemberPaths(config.data_dir).store, config.wal_dir), ExitStack() as stack:
        booted = boot(config, convert_into=lambda: stack.enter_context(scratch_directory("save", place)))
        stack.callback(booted.close)
        first, last = booted.applier.index, booted.storage.last_index()
        is_sole_voter = booted.applier.conf_state.voters == (booted.member_id,)
        with _whole_store(booted, place, progress) as (backend, store):
            size_bytes = save_store(backend, path, progress, format_=format_, recipients=recipients)
            dropped_quotas = len(store.all_quotas) if format_ == ETCD_FORMAT else 0
        last_term = 0 if is_sole_voter else booted.storage.term(last)
        return SavedOffline(size_bytes, last, last - first, last_term, dropped_quotas)


def stopped_member(data_dir: Path, wal_dir: Path | None, purpose: str) -> Config:
    """The settings for `boot`. Raises StartError if that would create a new member."""
    config = load([f"--data-dir={data_dir}", *([f"--wal-dir={wal_dir}"] if wal_dir else [])], {})
    reject_etcd_data(config.data_dir, config.wal_dir)
    if not config.has_data():
        raise StartError(
            f"there is no WAL in {config.wal_dir}, so there is no member to {purpose}",
            "Check --data-dir, and --wal-dir if the member is started with one",
        )
    return config


def _reject_if_unrepaired(data_dir: Path) -> None:
    """A member that has diverged from its peers has intact checksums, so only its marker shows it. As at a start, the
    files of a member without peers only have to verify."""
    marked = read_marker(data_dir)
    if marked is not None and ((identity := read_identity(data_dir)) is None or identity.peer_urls):
        raise StartError(
            f"the member in {data_dir} has found corruption, and has not been repaired: {marked}",
            "Save the snapshot from another member, or start this one so that it repairs itself. If no other data is "
            "left, start it with --force-new-cluster, which accepts its files if their checksums are intact",
        )


@contextmanager
def _whole_store(booted: Booted, place: Path, progress: Progress | None) -> Iterator[tuple[Backend, Store]]:
    """The member's store if it has all of the log, and otherwise a copy in `place` that has."""
    last = booted.storage.last_index()
    if booted.applier.index == last:
        yield booted.backend, booted.store
        return
    with ExitStack() as stack:
        try:
            scratch = stack.enter_context(scratch_directory("save", place))
            with closing(booted.backend.begin_snapshot()) as reader, (scratch / "copy").open("wb") as copy:
                reader.verification().run()
                reader.write_to(copy.write, progress)
            install(scratch / "store", scratch / "copy")
            backend = stack.enter_context(closing(Backend.open(scratch / "store", quota_bytes=None)))
            store = Store(backend.tables)
            applier = load_applier(backend, store)
            while applier.index < last:
                for entry in booted.storage.entries(applier.index + 1, last + 1, _READ_BYTES):
                    apply_offline(applier, backend, (entry,))  # one at a time, because they may be highly compressed
            backend.commit()
        except (NoSpaceError, OSError) as failure:
            raise StartError(
                f"the end of the WAL cannot be applied to a temporary copy of the store in {place}: {failure}",
                "Save to a disk with space for two snapshots. For - and --encrypt-to, set TMPDIR to one",
            ) from failure
        yield backend, store


def save_store(
    backend: Backend,
    path: Path | int,
    progress: Progress | None = None,
    *,
    format_: str = RAFTKV_FORMAT,
    recipients: Recipients = (),
) -> int:
    """Write a snapshot of an open store; returns its size."""
    writer = SnapshotWriter(path, recipients)
    reader = backend.begin_snapshot()
    try:
        reader.verification().run()
        if format_ == ETCD_FORMAT:
            _convert(reader, writer, progress)
        else:
            reader.write_to(writer.write, progress)
            writer.write_digest()
        return writer.finish()
    finally:
        reader.close()
        writer.discard()


def _convert(reader: SnapshotReader, writer: SnapshotWriter, progress: Progress | None) -> None:
    """Write the snapshot in etcd's format."""
    process = SnapshotProcess(reader)
    parser = SnapshotPipeParser()
    try:
        while chunk := os.read(process.fd, CHUNK_BYTES):
            writer.write(parser.add(chunk))
            if progress is not None and parser.size_bytes > 0:
                progress(writer.written_bytes, parser.size_bytes)
    except BaseException:
        process.kill()
        with suppress(BackendError, OSError):
            process.finish()
        raise
    process.finish()
    writer.write(parser.digest())


# --- the content of a snapshot ----------------------------------------------------------------------------------------


class SnapshotStatus(NamedTuple):
    """What `snapshot status` prints, and more."""

    hash: int
    """The hash of the content; see `SavedStore.crc`."""
    revision: int
    compacted_revision: int
    """-1: never compacted."""
    total_keys: int
    """Keys that exist at that revision."""
    size_bytes: int
    """Without the checksum at the end."""
    version: str
    """The version of the storage format, such as 3.6.0."""
    verified: bool
    """The checksum at the end matches; False: there is none."""


def snapshot_status(path: Path, progress: Progress | None = None) -> SnapshotStatus:
    """Verify a snapshot of raftkv or etcd, and read all of it. Raises CorruptionError, SchemaError, OSError."""
    if is_of_etcd(path):
        return _status_of_etcd(path, progress)
    saved = _verified(path, progress)
    with open_saved(path) as opened:
        txn, tables = opened.txn, opened.tables
        store = Store(tables)
        store.load(txn)
        return SnapshotStatus(
            hash=opened.crc(),
            revision=store.current_revision,
            compacted_revision=store.compacted_revision,
            total_keys=store.live_keys,
            size_bytes=saved.size_bytes,
            version=(tables.meta.get(txn, Meta.STORAGE_VERSION) or b"").decode("ascii", "replace"),
            verified=saved.digest is not None,
        )


def _status_of_etcd(path: Path, progress: Progress | None) -> SnapshotStatus:
    with open_database(path) as database:
        verified = verify_database(path, progress)
        summary = database.summary()
        return SnapshotStatus(
            hash=summary.crc,
            revision=summary.revision,
            compacted_revision=database.compaction()[0],
            total_keys=summary.live_keys,
            size_bytes=database.size_bytes,
            version=database.version,
            verified=verified,
        )


def snapshot_hash(path: Path, revision: int = 0, progress: Progress | None = None) -> HashResult:
    """HashKV at a revision (0: the newest), the same as from the member that the snapshot was taken of.

    A snapshot of etcd is converted in the directory for temporary files first, which needs about as much space.
    Raises CompactedError, FutureRevisionError, CorruptionError, SchemaError, OSError.
    """
    if not is_of_etcd(path):
        _verified(path, progress)
        return _hash(path, revision)
    with open_database(path) as database, TemporaryDirectory(prefix="raftkv-") as scratch:
        verify_database(path, progress)
        converted = Path(scratch, "store")
        convert(database, converted, progress)
        return _hash(converted, revision)


def _hash(path: Path, revision: int) -> HashResult:
    with open_saved(path) as opened:
        store = Store(opened.tables)
        store.load(opened.txn)
        return run_to_end(store.hash_kv(lambda: opened.txn, revision))


def _verified(path: Path, progress: Progress | None) -> SnapshotFile:
    saved = open_snapshot(path)
    if saved.digest is not None:
        verify_snapshot(saved, progress)
    check_saved(path, progress)
    return saved
