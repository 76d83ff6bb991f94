"""In-place conversion of an etcd data directory at startup, on archived directories."""

from __future__ import annotations

import fcntl
import json
import os
import signal
import subprocess
import sys
from collections.abc import Callable
from contextlib import closing
from pathlib import Path

import pytest

from raftkv.config.model import Config
from raftkv.errors import StartError
from raftkv.pb.etcdfiles_pb2 import ConfChange, ConfState, Entry, HardState, Metadata, SnapshotMark
from raftkv.server.bootstrap.data_dir import boot
from raftkv.state.etcdfiles.directory import EtcdDirectory
from raftkv.state.etcdfiles.recognition import CONVERTED_NOTE, DATABASE, is_converted, is_etcd_directory
from raftkv.steps import run_to_end
from raftkv.storage.wal.synced_mark import MARK_NAME
from raftkv.tools.snapshot.in_place import GUARD, convert_in_place
from tests.e2e.etcdfiles.support import EtcdFiles, copied, crash_images, digests, is_closed_to_etcd, settings
from tests.e2e.etcdfiles.test_etcd_log import bootstrap_log, segment, with_log
from tests.e2e.etcdfiles.workload import disable_auth, log_in
from tests.support.archives import differences
from tests.support.member_client import MemberClient
from tests.support.processes import RAFTKV, Program, Server
from tests.support.small_disk import small_file_system
from tests.support.state_dump import dump_state


def identity(data_dir: Path) -> tuple[int, int]:
    with EtcdDirectory(data_dir) as directory:
        return directory.log.member_id, directory.log.cluster_id


def state(config: Config) -> tuple[int, int, int, int]:
    """(member id, cluster id, revision, hash of the keys)."""
    with closing(boot(config)) as member:
        hashed = run_to_end(member.store.hash_kv(member.backend.read, 0))
        return member.member_id, member.cluster_id, member.store.current_revision, hashed.hash


def rejected(config: Config, message: str) -> None:
    before = digests(config.data_dir)
    with pytest.raises(StartError, match=message):
        convert_in_place(config)
    assert digests(config.data_dir) == before


def test_a_converted_member_responds_as_etcd_did(files: EtcdFiles, tmp_path: Path) -> None:
    data_dir = copied(files, tmp_path).data_dir
    (data_dir / "lost+found").mkdir(mode=0)
    snap, wal = data_dir / "member" / "snap", data_dir / "member" / "wal"
    ids, before = identity(data_dir), (digests(snap), digests(wal))
    server = Server(RAFTKV, tmp_path, ["--convert-etcd-data"])
    try:
        with closing(MemberClient(server.start().endpoint)) as client:
            log_in(client, "bob", "hidden")
            disable_auth(client)
            header = client.status().header
            assert (header.member_id, header.cluster_id) == ids
            # The member publishes its own client URL, and etcd 3.5 does not show what the role root may do.
            expected = {
                key: value for key, value in files.dumps["directory"].items() if key not in ("members", "roles")
            }
            assert differences(expected, dump_state(client)) == []
        assert digests(snap / "etcd") == before[0]
        assert digests(wal / "etcd") == {name: each for name, each in before[1].items() if name.endswith(".wal")}
    finally:
        server.stop()


def test_without_the_flag_the_error_names_it(files: EtcdFiles, tmp_path: Path) -> None:
    server = Server(RAFTKV, tmp_path, data_dir=copied(files, tmp_path).data_dir)
    before = digests(server.data_dir)
    try:
        server.spawn()
        assert server.wait_exit(60) == 1
        assert "start with --convert-etcd-data" in server.log_text()
        assert digests(server.data_dir) == before
    finally:
        server.stop()


@pytest.mark.slow
@pytest.mark.parametrize("wal", ["data/member/wal", "wal"])
def test_conversion_recovers_from_a_kill_at_any_point(wal: str, files: EtcdFiles, tmp_path: Path) -> None:
    def member(root: Path) -> Config:
        return settings(root / "data", f"--wal-dir={root / wal}")

    root = tmp_path / "root"
    (copied(files, root).data_dir / "member" / "wal").rename(root / wal)
    database = (root / "data" / DATABASE).read_bytes()
    with crash_images(root, tmp_path / "images") as images:
        convert_in_place(member(root))
    expected = state(member(root))
    assert expected[2] == files.dumps["directory"]["revision"]
    assert {is_converted(image / "data") for image in images} == {False, True}
    for image in images:
        assert is_closed_to_etcd(image / "data") or (image / "data" / DATABASE).read_bytes() == database
        convert_in_place(member(image))
        assert state(member(image)) == expected, image
        assert (image / "data/member/snap/etcd/db").read_bytes() == database
        assert [path.name for path in (image / wal / "etcd").iterdir()] == [f"{0:016x}-{0:016x}.wal"]
        assert not list(image.rglob("converting"))
        assert not (image / "data" / DATABASE).exists()


def test_the_note_of_an_earlier_release_is_removed_at_the_next_start(files: EtcdFiles, tmp_path: Path) -> None:
    """A job that copies member/snap/db must not take the note for a backup."""
    data_dir = copied(files, tmp_path).data_dir
    convert_in_place(settings(data_dir))
    (data_dir / DATABASE).with_name(GUARD).rmdir()
    (data_dir / DATABASE).write_bytes(CONVERTED_NOTE)
    server = Server(RAFTKV, tmp_path, data_dir=data_dir)
    try:
        server.start()
        assert not (data_dir / DATABASE).exists()
        assert is_closed_to_etcd(data_dir)
    finally:
        server.stop()


def test_everything_is_durable_before_the_commit_point(
    files: EtcdFiles, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """And the commit point is durable before any of etcd's files is moved."""
    data_dir = copied(files, tmp_path).data_dir
    snap, wal = data_dir / "member" / "snap", data_dir / "member" / "wal"
    synced: dict[int, list[str] | None] = {}  # inode -> the names that a directory had then
    checked = []

    def names(path: Path) -> list[str] | None:
        return sorted({*os.listdir(path)} - {MARK_NAME}) if path.is_dir() else None  # the mark may be lost

    def recording(sync: Callable[[int], None]) -> Callable[[int], None]:
        def record(fd: int) -> None:
            sync(fd)
            synced[os.fstat(fd).st_ino] = names(Path(f"/proc/self/fd/{fd}"))

        return record

    def rename(source: Path, target: Path, real: Callable[[Path, Path], None] = os.rename) -> None:
        if target == snap / "db":
            new_store, new_log = snap / "converting", wal / "converting"
            made = [new_store / name for name in ("data.mdb", "checkpoint", "db", "etcd")]
            for path in (snap, wal, new_store, new_log, *made, *new_log.glob("*.wal")):
                assert synced[path.stat().st_ino] == names(path), path
            del synced[snap.stat().st_ino]
            checked.append("commit")
        elif Path(source).parent == wal:
            assert snap.stat().st_ino in synced
            checked.append("move")
        real(source, target)

    monkeypatch.setattr(os, "fsync", recording(os.fsync))
    monkeypatch.setattr(os, "fdatasync", recording(os.fdatasync))
    monkeypatch.setattr(os, "rename", rename)
    convert_in_place(settings(data_dir))
    assert checked == ["commit", "move"]


def signalled_at(function: str, number: signal.Signals) -> Program:
    """`raftkv serve`, which gets this signal when the conversion calls the function."""
    script = (
        "import os, runpy; from raftkv.tools.snapshot import in_place; "
        f"in_place.{function} = lambda *_, **__: os.kill(os.getpid(), {int(number)}); "
        "runpy.run_module('raftkv', run_name='__main__')"
    )
    return Program("raftkv", (sys.executable, "-c", script, "serve", "--convert-etcd-data"))


def test_sigterm_stops_the_conversion(files: EtcdFiles, tmp_path: Path) -> None:
    server = Server(signalled_at("own_store", signal.SIGTERM), tmp_path, data_dir=copied(files, tmp_path).data_dir)
    before = digests(server.data_dir)
    try:
        server.spawn()
        assert server.wait_exit(60) == 0
        assert "raise failureThreshold" in server.log_text()
        assert digests(server.data_dir) == before
    finally:
        server.stop()


def test_a_committed_conversion_is_finished_without_the_flag(files: EtcdFiles, tmp_path: Path) -> None:
    server = Server(signalled_at("_finish", signal.SIGKILL), tmp_path, data_dir=copied(files, tmp_path).data_dir)
    try:
        server.spawn()
        assert server.wait_exit(60) == -signal.SIGKILL
        with pytest.raises(StartError, match="Start the member to finish the conversion"):
            boot(settings(server.data_dir))
        rejected(settings(server.data_dir, f"--wal-dir={tmp_path / 'other'}"), "Start with the same --wal-dir")
        server.program = RAFTKV
        assert server.start().terminate() == 0
        assert state(settings(server.data_dir))[:2] == identity(files.data_dir)
    finally:
        server.stop()


@pytest.mark.parametrize("full", ["data", "wal"])
def test_full_disk_leaves_etcd_data_unchanged(full: str, files: EtcdFiles, tmp_path: Path) -> None:
    """Both directories are mount points."""
    data_dir, wal_dir = tmp_path / "data", tmp_path / "wal"
    data_dir.mkdir()
    wal_dir.mkdir()
    with small_file_system(data_dir, 200), small_file_system(wal_dir, 80):
        subprocess.run(["cp", "-aT", files.data_dir / "member" / "wal", wal_dir], check=True)
        (data_dir / "member").mkdir()
        subprocess.run(["cp", "-a", files.data_dir / "member" / "snap", data_dir / "member"], check=True)
        config, log = settings(data_dir, f"--wal-dir={wal_dir}"), digests(wal_dir)
        counts = os.statvfs(tmp_path / full)
        filler = os.open(tmp_path / full, os.O_TMPFILE | os.O_WRONLY)
        os.posix_fallocate(filler, 0, counts.f_bavail * counts.f_frsize - (1 << 20))
        rejected(config, "Free disk space: .* etcd's data is unchanged")
        assert digests(wal_dir) == log
        os.close(filler)
        convert_in_place(config)
        assert state(config)[2] == files.dumps["directory"]["revision"]


def test_locked_directories_and_wrong_wal_dirs_are_rejected(files: EtcdFiles, tmp_path: Path) -> None:
    data_dir = copied(files, tmp_path).data_dir
    for path, message in ((DATABASE, "a running etcd uses this directory"), ("member", "another raftkv is converting")):
        fd = os.open(data_dir / path, os.O_RDONLY)
        fcntl.flock(fd, fcntl.LOCK_EX)
        rejected(settings(data_dir), message)
        os.close(fd)
    rejected(settings(data_dir, f"--wal-dir={tmp_path / 'other'}"), "Pass the --wal-dir that etcd used")
    (data_dir / "member" / "wal" / "etcd").mkdir()
    rejected(settings(data_dir), "wal/etcd is left from an earlier use")


def test_etcd_database_in_a_raftkv_directory_is_ignored(files: EtcdFiles, tmp_path: Path) -> None:
    boot(settings(tmp_path)).close()
    (tmp_path / DATABASE).write_bytes(files.snapshot.read_bytes())
    assert not is_etcd_directory(tmp_path)
    boot(settings(tmp_path)).close()


# --- membership changes that the database does not show ---------------------------------------------------------------

OTHER = 0x99
ADD, LEARNER, REMOVE = ConfChange.ADD_NODE, ConfChange.ADD_LEARNER_NODE, ConfChange.REMOVE_NODE


def with_changes(files: EtcdFiles, tmp_path: Path, *changes: tuple[int, int, int], commit: int = 5) -> Config:
    """Each change: (index, type, member id; 0: its own). Indexes count from the last entry in the database."""
    with EtcdDirectory(files.data_dir) as directory:
        own, applied = directory.log.member_id, directory.applied
    log = bootstrap_log(own, applied + 5)
    for offset, kind, member_id in changes:
        record = json.dumps({"id": member_id or own, "peerURLs": ["http://127.0.0.1:9"]}).encode()
        data = ConfChange(type=kind, node_id=member_id or own, context=record).SerializeToString()
        log[applied + offset - 1] = Entry(type=Entry.CONF_CHANGE, term=2, index=applied + offset, data=data)
    return settings(with_log(files, tmp_path, [Metadata(node_id=own), *log, HardState(commit=applied + commit)]))


@pytest.mark.parametrize(
    ("changes", "commit", "message"),
    [
        ([(1, ADD, OTHER)], 5, "cluster of 2 members.*raftkv member remove 99\\. 3\\."),
        ([(1, LEARNER, OTHER)], 5, "cluster of 2 members"),
        ([(4, LEARNER, OTHER)], 2, "cluster of 2 members"),
        ([(1, ADD, OTHER), (4, REMOVE, OTHER)], 2, "cluster of 2 members"),
        ([(1, ADD, OTHER), (2, REMOVE, 0)], 5, "was removed from its cluster"),
    ],
    ids=["voter", "learner", "uncommitted addition", "uncommitted removal", "removed"],
)
def test_member_of_a_larger_cluster_is_rejected(
    changes: list[tuple[int, int, int]], commit: int, message: str, files: EtcdFiles, tmp_path: Path
) -> None:
    rejected(with_changes(files, tmp_path, *changes, commit=commit), message)


def test_member_that_is_the_sole_member_again_is_converted(files: EtcdFiles, tmp_path: Path) -> None:
    """The first addition is one that etcd rejected: it was applied, and the database does not have the member."""
    changes = (-1, ADD, 0x77), (1, ADD, OTHER), (2, REMOVE, OTHER), (3, ConfChange.UPDATE_NODE, 0)
    config = with_changes(files, tmp_path, *changes)
    convert_in_place(config)
    with closing(boot(config)) as member:
        assert [(each.name, each.peer_urls) for each in member.members] == [("default", ("http://127.0.0.1:9",))]
        assert member.members.removed == [OTHER]


def test_membership_is_read_from_an_older_segment(files: EtcdFiles, tmp_path: Path) -> None:
    with EtcdDirectory(files.data_dir) as directory:
        own, applied = directory.log.member_id, directory.applied
    node, log = Metadata(node_id=own), bootstrap_log(own, applied)
    older = [node, *log[:3], SnapshotMark(index=3, conf_state=ConfState(voters=[own], learners=[OTHER]))]
    data_dir = with_log(files, tmp_path, [])
    crc = segment(data_dir / "member" / "wal", older)
    segment(data_dir / "member" / "wal", [node, *log[3:], HardState(commit=applied)], 1, 4, crc)
    rejected(settings(data_dir), "cluster of 2 members")
