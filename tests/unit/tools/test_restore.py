"""Restoring a new cluster from a snapshot: what is kept, what is new, rejections, failures and crashes."""

from __future__ import annotations

import errno
import os
import random
import shutil
import subprocess
import sys
from collections.abc import Callable, Iterator
from dataclasses import replace
from pathlib import Path

import pytest

from raftkv.errors import ConfigError, StartError
from raftkv.raft.codec.records import decode_conf_state
from raftkv.raft.types import ConfState, Entry
from raftkv.server.bootstrap.data_dir import Booted, boot
from raftkv.server.bootstrap.initial_cluster import static_initial_cluster
from raftkv.state.apply.batch import encode_batch
from raftkv.state.mvcc.errors import CompactedError
from raftkv.storage.backend.errors import CorruptionError, NoSpaceError
from raftkv.storage.backend.integrity.last_commit import last_applied
from raftkv.storage.backend.schema import Meta, unpack_consistent_index
from raftkv.storage.backend.snapshot.snapshot_file import open_snapshot
from raftkv.storage.wal.records import LogPosition
from raftkv.tools.snapshot.restore import Restored, restore
from raftkv.tools.snapshot.save import save_offline, snapshot_status
from tests.support.stopped_member import booted
from tests.support.store_check import check
from tests.unit.server.backup_support import LEASE, NAMES, config, dump_backend, dump_file, live, put, requests

PAGE_BYTES = 4096
REVISION = 1 + 100 + 3
"""Of the snapshot."""
NEW_META = {
    Meta.LINEAGE,
    Meta.CONF_STATE,
    Meta.CLUSTER_ID,
    Meta.MEMBER_ID,
    Meta.CONSISTENT_INDEX,
    Meta.STATE_HASH,
}
"""The metadata that a restore may change."""


@pytest.fixture
def directory(tmp_path: Path) -> Iterator[Path]:
    yield tmp_path
    shutil.rmtree(tmp_path)  # preallocated segments are large


@pytest.fixture
def snapshot(directory: Path) -> Path:
    """A snapshot of a three-member cluster with some history. Its members have data ids, and one was removed."""
    path = directory / "backup.db"
    settings = config(directory / "source", "m2", NAMES)
    live(settings, requests(100))
    with booted(settings) as member:
        txn = member.backend.begin_write()
        member.backend.tables.members_removed.put(txn, bytes(7) + b"\x05", b"")
        member.members.publish(txn, member.member_id, "m2", ["http://127.0.0.1:1"], member.data_id)
        member.machines.auth.user_add(txn, "root", b"a hash", False)
        member.machines.auth.role_add(txn, "root")
        member.machines.auth.user_grant_role(txn, "root", "root")
        member.machines.auth.enable(txn)
        member.backend.commit()
    save_offline(directory / "source", None, path)
    return path


# --- what stays, and what is new --------------------------------------------------------------------------------------


def test_three_members_that_agree(directory: Path, snapshot: Path) -> None:
    """CT-22: the ids of a new cluster with the same settings (CL-04, CL-05), all voters, equal state hashes. Entry 1 is
    not in the log, so a member that joins later gets a snapshot."""
    restored = [restore(config(directory / name, name, NAMES, "new"), snapshot) for name in NAMES]
    hashes = set()
    for name, made in zip(NAMES, restored, strict=True):
        settings = config(directory / name, name, NAMES, "new")
        initial = static_initial_cluster(settings)
        assert made == Restored(initial.member_id, initial.cluster_id, initial.members, REVISION, 5, False)
        with booted(settings) as member:
            assert (member.member_id, member.cluster_id) == (initial.member_id, initial.cluster_id)
            assert member.data_id != 0
            assert [replace(each, data_id=0) for each in member.members] == list(initial.members)
            assert {each.id: each.data_id for each in member.members if each.data_id} == {
                member.member_id: member.data_id
            }
            assert member.members.removed == []
            assert member.conf_state == ConfState(voters=tuple(each.id for each in initial.members))
            assert (member.storage.first_index(), member.storage.last_index()) == (2, 1)
            assert (member.applier.index, member.applier.term) == (1, 1)
            hashes.add((member.applier.state_hash, member.applier.hashes.at(1)))
            assert check(member.backend.read(), member.store) == []
    assert len(hashes) == 1
    assert len({made.member_id for made in restored}) == 3


def test_everything_else_stays(directory: Path, snapshot: Path) -> None:
    """CT-22: keys with their revisions, leases, alarms, users; byte for byte."""
    settings = config(directory / "m1")
    restore(settings, snapshot)
    before = dump_file(snapshot)
    with booted(settings) as member:
        after = dump_backend(member.backend)
        assert LEASE in member.machines.lessor
        assert list(member.machines.lessor.keys(member.backend.read(), LEASE)) == [b"leased"]
        assert member.machines.alarms.active() == [(9, 1)]
        assert (member.machines.auth.enabled, member.machines.auth.has_root_role("root")) == (True, True)
        assert member.store.live_keys == 41
    for table in before.keys() - {"members", "members_removed", "meta"}:
        assert after[table] == before[table], table
    old, new = dict(before["meta"]), dict(after["meta"])
    assert {key for key in old.keys() | new.keys() if old.get(key) != new.get(key)} == NEW_META | {Meta.JUMP_DUE}
    assert unpack_consistent_index(new[Meta.CONSISTENT_INDEX]) == (1, 1)
    assert len(decode_conf_state(new[Meta.CONF_STATE]).voters) == 1


@pytest.mark.slow
def test_members_restored_from_different_snapshots_have_different_hashes(directory: Path, snapshot: Path) -> None:
    """RF-73: two snapshot files were mixed up. The first append shows it."""
    settings = config(directory / "source", "m2", NAMES)
    entries = [put(1)]
    live(settings, entries)
    save_offline(directory / "source", None, directory / "later.db")
    restore(config(directory / "m1", "m1", NAMES), snapshot)
    restore(config(directory / "m2", "m2", NAMES), directory / "later.db")
    restore(config(directory / "m3", "m3", NAMES), snapshot, bump=7)
    hashes = set()
    for name in NAMES:
        with booted(config(directory / name, name, NAMES)) as member:
            hashes.add(member.applier.hashes.at(1))
    assert len(hashes) == 3


def test_bump_and_mark(directory: Path, snapshot: Path) -> None:
    """CT-23: as etcdutl 3.6: the revision is the bumped one, and so is the compact revision; keys keep theirs."""
    settings = config(directory / "m1")
    made = restore(settings, snapshot, bump=1000)
    bumped = REVISION + 1000
    assert (made.revision, made.compacted_revision) == (bumped, bumped)
    with booted(settings) as member:
        store, txn = member.store, member.backend.read()
        assert (store.current_revision, store.compacted_revision) == (bumped, bumped)
        for revision in (6, REVISION, bumped - 1):
            with pytest.raises(CompactedError):
                store.check_readable(revision)
        store.check_readable(bumped)
        found = store.get(txn, b"k019")
        assert found is not None
        assert (found.value, found.mod) == (b"v99", 101)
        while store.compaction.pending:
            store.compaction.remove_batch(member.backend.begin_write())
        assert check(member.backend.read(), store) == []
        assert store.live_keys == 41
    with booted(settings) as member:
        assert member.store.current_revision == bumped


def test_a_bump_must_leave_revisions_for_later_writes(directory: Path, snapshot: Path) -> None:
    with pytest.raises(StartError, match="exceed the limit"):
        restore(config(directory / "m1"), snapshot, bump=(1 << 62) + 1 - REVISION)
    assert not (directory / "m1").exists()
    assert restore(config(directory / "m1"), snapshot, bump=(1 << 62) - REVISION).revision == 1 << 62


def test_an_unchanged_cluster_id_is_reported(directory: Path, snapshot: Path) -> None:
    assert restore(config(directory / "m1", "m1", NAMES, "old"), snapshot).same_cluster


def test_a_restored_member_can_be_backed_up_and_restored(directory: Path, snapshot: Path) -> None:
    restore(config(directory / "m1"), snapshot)
    save_offline(directory / "m1", None, directory / "again.db")
    assert snapshot_status(directory / "again.db").revision == REVISION
    restore(config(directory / "m2"), directory / "again.db")
    with booted(config(directory / "m2")) as member:
        assert member.store.live_keys == 41


def test_a_separate_wal_dir(directory: Path, snapshot: Path) -> None:
    settings = config(directory / "m1", wal_dir=directory / "logs" / "m1")
    restore(settings, snapshot)
    assert not (directory / "m1" / "member" / "wal").exists()
    with booted(settings) as member:
        assert member.store.current_revision == REVISION


# --- rejections -------------------------------------------------------------------------------------------------------


@pytest.mark.skipif(os.geteuid() != 0, reason="only root creates files for another user")
def test_the_owner_of_the_directory_gets_what_root_restores(directory: Path, snapshot: Path) -> None:
    settings = config(directory / "m1", wal_dir=directory / "logs" / "m1")
    settings.data_dir.mkdir()
    os.chown(settings.data_dir, 1234, 1235)
    restore(settings, snapshot)
    logs = directory / "logs"
    made = [settings.data_dir, *settings.data_dir.rglob("*"), logs, *logs.rglob("*")]
    assert {(path.stat().st_uid, path.stat().st_gid) for path in made} == {(1234, 1235)}


def test_restore_succeeds_if_root_may_not_chown(
    directory: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """In a container without CAP_CHOWN, or on a file system that knows no owners."""

    def reject(*_: object, **__: object) -> None:
        raise PermissionError(errno.EPERM, "Operation not permitted")

    monkeypatch.setattr(os, "geteuid", lambda: 0)
    monkeypatch.setattr(os, "chown", reject)
    settings = config(directory / "m1")
    settings.data_dir.mkdir()
    restore(settings, snapshot)
    assert settings.wal_dir.is_dir()


@pytest.mark.slow
def test_a_directory_with_data_is_left_alone(directory: Path, snapshot: Path) -> None:
    """CT-22; and a second restore into the same place."""
    settings = config(directory / "m1")
    restore(settings, snapshot)
    for _ in range(2):
        with pytest.raises(StartError, match="is not an empty directory, and a restore never overwrites data"):
            restore(settings, snapshot)
        with booted(settings) as member:
            assert member.store.current_revision == REVISION
    (directory / "m2").mkdir()
    (directory / "m2" / "notes.txt").write_text("mine")
    with pytest.raises(StartError, match="is not an empty directory"):
        restore(config(directory / "m2"), snapshot)
    assert [path.name for path in (directory / "m2").iterdir()] == ["notes.txt"]


def test_a_wal_dir_with_files_is_left_alone(directory: Path, snapshot: Path) -> None:
    """CT-22."""
    (directory / "wal").mkdir()
    (directory / "wal" / "notes.txt").write_text("mine")
    with pytest.raises(StartError, match="wal is not an empty directory"):
        restore(config(directory / "m1", wal_dir=directory / "wal"), snapshot)
    assert not (directory / "m1").exists()


@pytest.mark.slow
def test_a_failure_leaves_an_existing_wal_dir_as_it_was(
    directory: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(_directory: object) -> None:
        raise KeyboardInterrupt

    (directory / "wal" / "lost+found").mkdir(parents=True)
    monkeypatch.setattr("raftkv.tools.snapshot.restore._Directory.give_to_owner", interrupted)
    with pytest.raises(KeyboardInterrupt):
        restore(config(directory / "m1", wal_dir=directory / "wal"), snapshot)
    assert [path.name for path in (directory / "wal").iterdir()] == ["lost+found"]


def test_a_name_that_is_not_in_the_cluster(directory: Path, snapshot: Path) -> None:
    """CT-22, F-65."""
    settings = config(directory / "m1", initial_cluster="other=http://127.0.0.1:8000")
    with pytest.raises(ConfigError, match="lists other, but not this member, 'm1'"):
        restore(settings, snapshot)
    settings = config(directory / "m1", initial_cluster="m1=http://127.0.0.1:9999")
    with pytest.raises(ConfigError, match="Use the same URLs in both"):
        restore(settings, snapshot)
    assert not (directory / "m1").exists()


@pytest.mark.slow
def test_without_a_checksum(directory: Path, snapshot: Path) -> None:
    """CT-22: a plain copy needs --skip-hash-check; the data file of a stopped member is one."""
    plain = directory / "source" / "member" / "snap" / "data.mdb"
    with pytest.raises(StartError, match=r"has no trailing checksum.*add --skip-hash-check"):
        restore(config(directory / "m1"), plain)
    assert not (directory / "m1").exists()
    restore(config(directory / "m1"), plain, skip_hash_check=True)
    with booted(config(directory / "m1")) as member:
        assert (member.store.current_revision, member.store.live_keys) == (REVISION, 41)


def _flip(content: bytearray) -> None:
    content[len(content) // 2] ^= 1


def _flip_checksum(content: bytearray) -> None:
    content[-1] ^= 1


def _cut(content: bytearray) -> None:
    del content[-4096:]


def _cut_in_the_middle(content: bytearray) -> None:
    del content[8192:12288]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("corrupt", "text"),
    [
        (_flip, "expected sha256"),
        (_flip_checksum, "expected sha256"),
        (_cut, "truncated"),
        (_cut_in_the_middle, "truncated"),
        (bytearray.clear, "the file is empty"),
    ],
)
def test_a_corrupt_file_leaves_nothing(
    corrupt: Callable[[bytearray], None], text: str, directory: Path, snapshot: Path
) -> None:
    """CT-22: a wrong checksum. What was there before stays there."""
    content = bytearray(snapshot.read_bytes())
    corrupt(content)
    (directory / "bad.db").write_bytes(content)
    (directory / "m2").mkdir()
    for name in ("m1", "m2"):
        with pytest.raises(CorruptionError, match=text):
            restore(config(directory / name), directory / "bad.db")
    assert not (directory / "m1").exists()
    assert list((directory / "m2").iterdir()) == []


@pytest.mark.slow
def test_the_check_can_be_skipped(directory: Path, snapshot: Path) -> None:
    content = bytearray(snapshot.read_bytes())
    _flip_checksum(content)
    (directory / "bad.db").write_bytes(content)
    restore(config(directory / "m1"), directory / "bad.db", skip_hash_check=True)
    with booted(config(directory / "m1")) as member:
        assert member.store.current_revision == REVISION


def test_an_unreadable_file_is_rejected_even_with_skip_hash_check(directory: Path, snapshot: Path) -> None:
    content = bytearray(snapshot.read_bytes())
    content[8192:-32] = b"\xa5" * (len(content) - 8192 - 32)
    (directory / "bad.db").write_bytes(content)
    with pytest.raises(CorruptionError, match="corrupt: "):
        restore(config(directory / "m1"), directory / "bad.db", skip_hash_check=True)
    assert not (directory / "m1").exists()


# --- failures and crashes ---------------------------------------------------------------------------------------------


def test_a_full_disk_leaves_nothing(directory: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def no_space(_fd: int, _offset: int, size: int) -> None:
        if size == copy_bytes:
            raise OSError(errno.ENOSPC, "No space left on device")

    copy_bytes = open_snapshot(snapshot).size_bytes
    wal_dir = directory / "wal"
    with monkeypatch.context() as full:
        full.setattr("raftkv.storage.backend.snapshot.received.os.posix_fallocate", no_space)
        with pytest.raises(NoSpaceError, match="not enough disk space for a snapshot"):
            restore(config(directory / "m1", wal_dir=wal_dir), snapshot)
    assert not (directory / "m1").exists()
    assert not wal_dir.exists()
    restore(config(directory / "m1", wal_dir=wal_dir), snapshot)


def test_a_failure_to_create_the_wal_leaves_nothing(
    directory: Path, snapshot: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def interrupted(*_args: object, **_kwargs: object) -> None:
        raise KeyboardInterrupt

    wal_dir = directory / "wal"
    with monkeypatch.context() as patch:
        patch.setattr("raftkv.storage.wal.wal.Wal._start_segment", interrupted)
        with pytest.raises(KeyboardInterrupt):
            restore(config(directory / "m1", wal_dir=wal_dir), snapshot)
    assert not (directory / "m1").exists()
    assert not wal_dir.exists()


@pytest.mark.slow
def test_a_power_cut_soon_after_a_restore_shows_no_commit_of_the_old_log(directory: Path) -> None:
    """Where a page of a new commit is lost, the disk still has what its free page held in the snapshot."""
    settings, rng = config(directory / "source"), random.Random(0)
    live(settings, [put(1)])
    with booted(settings) as member:
        for _ in range(100):
            _apply_next(member)
            if rng.random() < 0.3:
                member.backend.make_durable()
    save_offline(directory / "source", None, directory / "own.db")
    settings = config(directory / "restored")
    assert restore(settings, directory / "own.db").same_cluster
    store, cut = directory / "restored" / "member" / "snap", directory / "cut"
    cut.mkdir()
    with booted(settings) as member:
        shutil.copy(store / "checkpoint", cut)
        synced = (store / "data.mdb").read_bytes()
        for _ in range(20):
            _apply_next(member)
            metas = (store / "data.mdb").read_bytes()[: 2 * PAGE_BYTES]
            (cut / "data.mdb").write_bytes(metas + synced[2 * PAGE_BYTES :])
            assert last_applied(cut) <= member.applier.index


def _apply_next(member: Booted) -> None:
    """Apply and commit one more put."""
    index = member.applier.index + 1
    kind, request = put(index)
    entry = Entry(member.applier.term, index, data=encode_batch(1, index, [(kind, request.SerializeToString())]))
    member.wal.stage(None, [entry])
    member.wal.sync()
    member.applier.apply([entry])
    member.backend.commit()


_DIES_AT = """
import importlib, os, sys
from raftkv.cli.main import run

module, _, path = sys.argv[1].partition(":")
owner = importlib.import_module(module)
*steps, name = path.split(".")
for step in steps:
    owner = getattr(owner, step)
getattr(owner, name)  # it must exist
setattr(owner, name, lambda *_args, **_kwargs: os._exit(99))
sys.exit(run(["snapshot", "restore", *sys.argv[2:]]))
"""


@pytest.mark.slow
@pytest.mark.crash
@pytest.mark.parametrize(
    "where",
    [
        "raftkv.tools.snapshot.restore:copy_store",
        "raftkv.tools.snapshot.restore:ReceivedSnapshot.write",
        "raftkv.tools.snapshot.restore:ReceivedSnapshot.finish",
        "raftkv.tools.snapshot.restore:install",
        "raftkv.tools.snapshot.restore:own_store",
        "raftkv.tools.snapshot.restore:_replace_members",
        "raftkv.tools.snapshot.restore:_Directory.make_wal_dir",
        "raftkv.tools.snapshot.restore:Wal.create",
        "raftkv.storage.wal.wal:Wal._start_segment",
    ],
)
def test_a_crash_leaves_nothing_that_starts(where: str, directory: Path, snapshot: Path) -> None:
    """Neither as the restored member, nor as a new and empty one; and the next restore does not build upon it."""
    settings = config(directory / "m1")
    argv = [str(snapshot), f"--data-dir={settings.data_dir}", "--name=m1"]
    argv.append("--initial-advertise-peer-urls=http://127.0.0.1:8000")
    done = subprocess.run(
        [sys.executable, "-c", _DIES_AT, where, *argv], capture_output=True, text=True, check=False, timeout=60
    )
    assert done.returncode == 99, done.stderr
    for _ in range(2):
        with pytest.raises(
            StartError, match=r"there is a store in .* but no WAL in .*delete the directory and restore again"
        ):
            boot(settings)
    with pytest.raises(StartError, match=r"is not an empty directory.*interrupted restore"):
        restore(settings, snapshot)
    shutil.rmtree(settings.data_dir)
    assert restore(settings, snapshot).revision == REVISION


@pytest.mark.slow
@pytest.mark.crash
def test_a_crash_after_the_last_step_leaves_a_complete_member(directory: Path, snapshot: Path) -> None:
    """Once the WAL exists, the restore is complete."""
    settings = config(directory / "m1")
    argv = [str(snapshot), f"--data-dir={settings.data_dir}", "--name=m1"]
    argv.append("--initial-advertise-peer-urls=http://127.0.0.1:8000")
    where = "raftkv.tools.snapshot.restore:_Directory.release"
    done = subprocess.run([sys.executable, "-c", _DIES_AT, where, *argv], check=False, timeout=60)
    assert done.returncode == 99
    with booted(settings) as member:
        assert member.store.current_revision == REVISION
        assert LogPosition(member.applier.index, member.applier.term) == LogPosition(1, 1)
