"""Opening a data directory: it is created, reopened, or rejected with a remedy."""

from __future__ import annotations

import dataclasses
import errno
import os
import shutil
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.config.loader import load
from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.pb import rpc_pb2
from raftkv.raft.codec.records import WireError
from raftkv.raft.types import Entry, HardState
from raftkv.server.bootstrap.data_dir import Booted, CorruptData, DirectoryLock, boot
from raftkv.state.apply.batch import Kind, encode_batch
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError, CorruptionError, NoSpaceError
from raftkv.storage.backend.schema import Meta
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from raftkv.storage.backend.space import map_size
from raftkv.storage.wal.errors import WalFullError, WalMissingError
from raftkv.storage.wal.records import LogPosition
from raftkv.storage.wal.wal import Wal
from tests.support.stopped_member import close

DEFAULT_MEMBER, DEFAULT_CLUSTER = 0x8E9E05C52164694D, 0xCDF818194E3A8C32
"""What etcd computes for http://localhost:2380 and the token etcd-cluster."""


def config(directory: Path, *argv: str) -> Config:
    return load([f"--data-dir={directory}", "--unsafe-no-fsync", *argv], {})


def create(directory: Path, *argv: str, entries: int = 0, applied: int = 0) -> None:
    """Create a member with `entries` puts in its WAL, `applied` of them in its store."""
    booted = boot(config(directory, *argv))
    log = [_put(booted.member_id, index) for index in range(1, entries + 1)]
    booted.wal.stage(HardState(1, booted.member_id, entries), log)
    booted.wal.sync()
    booted.applier.apply(log[:applied])
    close(booted)


def _put(member_id: int, index: int) -> Entry:
    message = rpc_pb2.PutRequest(key=b"k", value=b"%d" % index).SerializeToString()
    return Entry(1, index, data=encode_batch(member_id, index, [(Kind.PUT, message)]))


def ids(booted: Booted) -> tuple[int, int]:
    return booted.member_id, booted.cluster_id


# --- creating and reopening -------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    "later",
    [
        ("--initial-cluster-token=other",),
        ("--name=other", "--initial-cluster=default=http://localhost:2380"),
        ("--initial-cluster=a=http://h:1,b=http://h:2",),
        ("--discovery-srv=example.test",),
        ("--discovery-endpoints=127.0.0.1:1", "--discovery-token=t"),
    ],
    ids=str,
)
def test_new_member_gets_etcd_ids_and_keeps_them(tmp_path: Path, later: tuple[str, ...]) -> None:
    """CL-04, CL-05, F-70. Flags at later starts do not matter."""
    booted = boot(config(tmp_path))
    assert ids(booted) == (DEFAULT_MEMBER, DEFAULT_CLUSTER)
    assert booted.conf_state.voters == (DEFAULT_MEMBER,)
    assert [(member.id, member.peer_urls) for member in booted.members] == [
        (DEFAULT_MEMBER, ("http://localhost:2380",))
    ]
    assert (booted.applier.index, booted.storage.last_index(), booted.store.current_revision) == (0, 0, 1)
    close(booted)

    again = boot(config(tmp_path, *later))
    assert ids(again) == (DEFAULT_MEMBER, DEFAULT_CLUSTER)
    assert again.conf_state == booted.conf_state
    assert list(again.members) == list(booted.members)
    close(again)


def test_unapplied_wal_entries_survive_restart(tmp_path: Path) -> None:
    """RF-41, RF-50."""
    create(tmp_path, entries=5, applied=3)
    booted = boot(config(tmp_path))
    assert (booted.applier.index, booted.storage.last_index()) == (3, 5)
    hard_state, _ = booted.storage.initial_state()
    assert hard_state == HardState(1, DEFAULT_MEMBER, 5)
    assert booted.store.current_revision == 4
    close(booted)


class Crash(BaseException):
    """The process dies here."""


def test_crash_before_wal_is_created_recreates_member(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """F-70. Without a WAL the member never existed."""
    with monkeypatch.context() as patch:
        patch.setattr(Wal, "create", lambda *_, **__: (_ for _ in ()).throw(OSError("power failure")))
        with pytest.raises(StartError):
            boot(config(tmp_path))
    left_over = tmp_path / "member" / "snap" / "left-over"
    left_over.touch()

    booted = boot(config(tmp_path))

    assert ids(booted) == (DEFAULT_MEMBER, DEFAULT_CLUSTER)
    assert not left_over.exists()
    close(booted)


@pytest.mark.parametrize("gone", ["checkpoint", "data.mdb"])
def test_crash_while_deleting_partial_store_is_recovered(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, gone: str
) -> None:
    """The next start must not report the leftover files as a corrupt store."""
    remove_tree = shutil.rmtree

    def dies(*_: object, **__: object) -> None:
        raise Crash

    def dies_in_the_middle(directory: Path, **_: object) -> None:
        if Path(directory).is_relative_to(tmp_path) and (directory / gone).exists():
            (directory / gone).unlink()
            raise Crash
        remove_tree(directory, ignore_errors=True)

    for owner, name, crash in ((Wal, "create", dies), (shutil, "rmtree", dies_in_the_middle)):
        with monkeypatch.context() as patch:
            patch.setattr(owner, name, crash)
            with pytest.raises(Crash):
                boot(config(tmp_path))
    close(boot(config(tmp_path)))
    assert sorted(path.name for path in (tmp_path / "member").iterdir()) == ["lock", "snap", "wal"]


def test_wal_marker_survives_crash_before_first_checkpoint(tmp_path: Path) -> None:
    """Otherwise the store would look partially created and be deleted, although the WAL had acknowledged writes."""
    booted = boot(config(tmp_path))
    booted.backend.poison(OSError("the process dies here"))  # so that closing saves nothing
    close(booted)
    shutil.rmtree(config(tmp_path).wal_dir)
    with pytest.raises(StartError, match="no WAL in"):
        boot(config(tmp_path))


def test_wal_dir_may_be_outside_data_dir(tmp_path: Path) -> None:
    """F-75."""
    wal_dir = tmp_path / "fast disk"
    create(tmp_path / "data", f"--wal-dir={wal_dir}", entries=1, applied=1)
    assert list(wal_dir.glob("*.wal"))
    assert not (tmp_path / "data" / "member" / "wal").exists()


def test_new_directories_are_synced(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A new directory is durable only once its parent is synced."""
    member_dir, wal_dir = tmp_path / "new" / "data" / "member", tmp_path / "fast disk" / "of a" / "wal"
    synced: set[str] = set()
    real = os.fsync

    def fsync(fd: int) -> None:
        synced.add(os.readlink(f"/proc/self/fd/{fd}"))
        real(fd)

    monkeypatch.setattr(os, "fsync", fsync)
    close(boot(load([f"--data-dir={member_dir.parent}", f"--wal-dir={wal_dir}"], {})))
    for created in (member_dir / "snap", wal_dir):
        above = [each for each in created.parents if each.is_relative_to(tmp_path)]
        assert {str(each) for each in above} <= synced


# --- rejected directories ---------------------------------------------------------------------------------------------


def rejection(settings: Config) -> str:
    with pytest.raises(StartError) as rejected:
        boot(settings)
    return str(rejected.value)


@pytest.mark.parametrize("entries", [0, 2])
def test_store_without_its_wal_is_rejected(tmp_path: Path, entries: int) -> None:
    """Even if nothing was applied yet: acknowledged writes may have been in the WAL only."""
    create(tmp_path, entries=entries, applied=entries)
    settings, store_dir = config(tmp_path), tmp_path / "member" / "snap"
    shutil.rmtree(settings.wal_dir)

    text = rejection(settings)

    assert str(settings.wal_dir) in text
    assert str(store_dir) in text
    assert not settings.has_data()
    backend = Backend.open(store_dir)
    assert backend.recovered.consistent_index == entries
    backend.close()


def test_corrupt_wal_error_advises_against_restoring_old_directory(tmp_path: Path) -> None:
    """An old copy has the same data ID, so peers would rely on votes and entries that it has lost."""
    create(tmp_path, entries=3, applied=3)
    (segment,) = (tmp_path / "member" / "wal").glob("*.wal")
    corrupt = bytearray(segment.read_bytes())
    corrupt[200] ^= 1
    segment.write_bytes(corrupt)
    with pytest.raises(StartError, match="log is corrupt") as rejected:
        boot(config(tmp_path))
    assert "raftkv member replace" in rejected.value.hint
    assert "Never restore an old copy" in rejected.value.hint
    assert "backup" not in rejected.value.text


def test_wal_of_unknown_format_is_rejected(tmp_path: Path) -> None:
    create(tmp_path)
    settings = config(tmp_path)
    shutil.rmtree(settings.wal_dir)
    Wal.create(settings.wal_dir, b"somebody else's", unsafe_no_fsync=True).close()
    text = rejection(settings)
    assert str(settings.wal_dir) in text
    assert "not written by this version of raftkv" in text


def test_wal_of_another_member_is_rejected(tmp_path: Path) -> None:
    mine, other = tmp_path / "mine", tmp_path / "other"
    create(mine, entries=1, applied=1)
    create(other, "--initial-cluster-token=other", entries=3, applied=3)
    text = rejection(config(mine, f"--wal-dir={config(other).wal_dir}"))
    assert str(config(other).wal_dir) in text
    assert str(mine / "member" / "snap") in text


def test_wal_that_ends_before_store_is_rejected(tmp_path: Path) -> None:
    create(tmp_path / "short", entries=1, applied=1)
    create(tmp_path / "long", entries=4, applied=4)
    text = rejection(config(tmp_path / "long", f"--wal-dir={config(tmp_path / 'short').wal_dir}"))
    assert "applied entry 4" in text
    assert "ends at entry 1" in text


def test_locked_directory_error_names_the_process(tmp_path: Path) -> None:
    """PY-36."""
    create(tmp_path)
    settings = config(tmp_path)
    lock = DirectoryLock(tmp_path / "member")
    text = rejection(settings)
    assert str(tmp_path) in text
    assert f"process {os.getpid()}" in text
    lock.release()
    close(boot(settings))


def test_data_dir_that_is_a_file_is_rejected(tmp_path: Path) -> None:
    (tmp_path / "data").touch()
    assert "cannot be used" in rejection(config(tmp_path / "data"))


# --- defragmentation at start -----------------------------------------------------------------------------------------

FREED_BYTES = 4 << 20


def _store_with_free_pages(directory: Path) -> int:
    """Create a member whose store has free pages; returns the file size."""
    create(directory)
    backend = Backend.open(directory / "member" / "snap")
    key, junk = b"junk", bytes(FREED_BYTES)
    backend.tables.meta.put(backend.begin_write(), key, junk)
    backend.commit()
    backend.tables.meta.delete(backend.begin_write(), key)
    backend.commit()
    size_bytes = backend.size_bytes
    backend.close()
    return size_bytes


def test_store_is_defragmented_at_startup_above_threshold(tmp_path: Path) -> None:
    """MT-32."""
    size_bytes = _store_with_free_pages(tmp_path)
    booted = boot(config(tmp_path, "--bootstrap-defrag-threshold-megabytes=3"))
    assert booted.backend.size_bytes < size_bytes - (3 << 20)
    assert ids(booted) == (DEFAULT_MEMBER, DEFAULT_CLUSTER)
    close(booted)


@pytest.mark.parametrize("megabytes", [0, 5], ids=["never", "too little"])
def test_store_is_not_defragmented_at_startup_below_threshold(tmp_path: Path, megabytes: int) -> None:
    """MT-32."""
    size_bytes = _store_with_free_pages(tmp_path)
    booted = boot(config(tmp_path, f"--bootstrap-defrag-threshold-megabytes={megabytes}"))
    assert booted.backend.size_bytes == size_bytes
    close(booted)


@pytest.mark.parametrize(
    "failure",
    [
        NoSpaceError("no space"),
        BackendError("the process for defragmentation was killed by signal 9"),  # there was too little memory
        OSError(errno.EAGAIN, "no more processes"),
    ],
    ids=lambda failure: type(failure).__name__,
)
def test_failed_defragmentation_does_not_prevent_startup(
    failure: Exception, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    size_bytes = _store_with_free_pages(tmp_path)

    def fails(_job: object) -> None:
        raise failure

    monkeypatch.setattr(Defragmentation, "run", fails)
    booted = boot(config(tmp_path, "--bootstrap-defrag-threshold-megabytes=3"))
    assert booted.backend.size_bytes == size_bytes
    booted.backend.tables.meta.put(booted.backend.begin_write(), b"goes on", b"1")
    booted.backend.commit()
    close(booted)


def test_corruption_found_by_defragmentation_prevents_startup(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    _store_with_free_pages(tmp_path)
    monkeypatch.setattr(Defragmentation, "verify", Mock(side_effect=CorruptionError(tmp_path, "a bad page", "")))
    with pytest.raises(CorruptData, match="a bad page"):
        boot(config(tmp_path, "--bootstrap-defrag-threshold-megabytes=3"))


# --- what counts as corruption ----------------------------------------------------------------------------------------


@pytest.mark.parametrize(("stored", "text"), [(None, "has no cluster membership"), (b"\xff", "is corrupt")])
def test_store_without_readable_voters_is_corrupt(tmp_path: Path, stored: bytes | None, text: str) -> None:
    booted = boot(config(tmp_path))
    meta, txn = booted.backend.tables.meta, booted.backend.begin_write()
    if stored is None:
        meta.delete(txn, Meta.CONF_STATE)
    else:
        meta.put(txn, Meta.CONF_STATE, stored)
    booted.backend.commit()
    close(booted)
    with pytest.raises(CorruptData, match=text):
        boot(config(tmp_path))


def test_gap_between_store_and_wal_is_corrupt(tmp_path: Path) -> None:
    create(tmp_path, entries=3, applied=3)
    booted = boot(config(tmp_path))
    booted.wal.stage(HardState(1, booted.member_id, 4), (), LogPosition(4, 1))
    booted.wal.sync()
    close(booted)
    with pytest.raises(CorruptData, match=r"applied entry 3, but .* starts after entry 4"):
        boot(config(tmp_path))


def test_wrong_data_directory_is_not_a_lost_store(tmp_path: Path) -> None:
    flag = f"--wal-dir={tmp_path / 'wal'}"
    create(tmp_path / "right", flag)
    with pytest.raises(StartError, match=r"but no store.*change it back") as raised:
        boot(config(tmp_path / "wrong", flag))
    assert not isinstance(raised.value, CorruptData)


@pytest.mark.parametrize(
    ("failure", "text"), [(WireError("truncated"), "is corrupt"), (WalFullError("no space"), "Free up disk space")]
)
def test_malformed_record_is_corruption_but_a_full_disk_is_not(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, failure: Exception, text: str
) -> None:
    monkeypatch.setattr(Wal, "create", Mock(side_effect=failure))
    with pytest.raises(StartError, match=text) as raised:
        boot(config(tmp_path))
    assert isinstance(raised.value, CorruptData) == isinstance(failure, WireError)


# --- system limits ----------------------------------------------------------------------------------------------------


def test_resource_limit_is_not_reported_as_corruption(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Advised to restore a backup, an operator would discard good data."""
    create(tmp_path)
    real = os.open

    def no_more(path: object, *arguments: int, **options: int) -> int:
        if str(path).endswith("data.mdb"):
            raise OSError(errno.EMFILE, os.strerror(errno.EMFILE), str(path))
        return real(path, *arguments, **options)

    monkeypatch.setattr(os, "open", no_more)
    with pytest.raises(StartError, match="Too many open files") as rejected:
        boot(config(tmp_path))
    assert rejected.value.hint == "Raise `ulimit -n` for this process. The data is not corrupt"


def test_quota_beyond_address_space_is_rejected(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create(tmp_path)
    monkeypatch.setattr(map_size, "MAX_BYTES", 1 << 60)
    with pytest.raises(StartError, match="GiB of address space for the store") as rejected:
        boot(dataclasses.replace(config(tmp_path), quota_backend_bytes=1 << 59))
    assert rejected.value.hint.startswith("Raise `ulimit -v`")


def test_unreadable_wal_is_not_treated_as_missing(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create(tmp_path)
    settings = config(tmp_path)

    def reject(_directory: object) -> list[str]:
        raise PermissionError(errno.EACCES, os.strerror(errno.EACCES))

    def missing(*_arguments: object, **_options: object) -> None:
        raise WalMissingError("no log")  # what a search finds in a directory that it may not read

    monkeypatch.setattr(Wal, "open", missing)
    monkeypatch.setattr(os, "listdir", reject)
    with pytest.raises(StartError, match=r"cannot read the WAL directory .*: Permission denied") as rejected:
        boot(settings)
    assert "as the owner of the data" in rejected.value.hint
