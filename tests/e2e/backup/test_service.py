"""The backup survives a killed service, an unavailable target and a lost leader."""

from __future__ import annotations

import json
import os
import shutil
from contextlib import suppress
from datetime import timedelta
from pathlib import Path

import pytest

from raftkv.client import Client, Key, Op
from tests.e2e.backup.support import Histories
from tests.support.backup_service import Backup, hashes_of
from tests.support.cluster import Cluster
from tests.support.processes import RAFTKV, Server
from tests.support.small_disk import small_file_system
from tests.support.waiting import wait_until


def _write(client: Client, count: int, name: str = "k") -> list[int]:
    """Puts, mixed with deletes and transactions. Returns the revisions of the puts."""
    revisions = []
    for number in range(count):
        revisions.append(client.put(f"{name}{number % 9}", f"{number}" * 50).revision)
        if number % 5 == 0:
            client.delete(f"{name}{(number + 3) % 9}")
        if number % 7 == 0:
            client.txn().when(Key("no such key").exists()).then(Op.put("x", "")).otherwise(Op.put("y", "")).commit()
    return revisions


@pytest.mark.slow
def test_a_killed_service_loses_no_revision(backup: Backup, client: Client, tmp_path: Path) -> None:
    revisions = _write(client, 10)
    for attempt in range(4):
        backup.start()
        if attempt == 0:
            backup.wait_for(revisions[-1])
            first = revisions[-1]
        revisions += _write(client, 60)
        backup.kill()
        revisions += _write(client, 20)
    backup.start()
    backup.wait_for(revisions[-1])
    wanted = [each for each in revisions if each > first][:: len(revisions) // 4]
    for revision, expected in hashes_of(client, wanted).items():
        assert backup.hash_at(str(revision), tmp_path / f"{revision}.db") == expected
    listed = json.loads(backup.run("list", "-o", "json").stdout)
    assert len(listed) == 1, "the log has no gap"
    assert backup.run("verify", "--max-age=5m").returncode == 0
    second = Backup(backup.target, "127.0.0.1:1", tmp_path)
    rejected = second.run("run")
    assert rejected.returncode == 1
    assert "another backup service" in rejected.stderr


@pytest.mark.slow
def test_a_restore_to_a_time_ends_with_that_second(backup: Backup, client: Client, tmp_path: Path) -> None:
    client.put("k", "begin")
    backup.start()
    backup.wait_for(2)
    old = client.put("k", "old").revision
    written = client.time_of(old)
    assert written is not None

    def passes() -> bool:
        at = client.time_of(client.put("k", "new").revision)
        return at is not None and at > written + timedelta(seconds=1)

    wait_until("two seconds pass", passes)
    backup.wait_for(client.put("k", "last").revision)
    revision = client.revision_at(written)
    [expected] = hashes_of(client, (revision,)).values()
    assert backup.hash_at(written.isoformat(), tmp_path / "then.db") == expected


@pytest.mark.slow
def test_the_backup_catches_up_after_the_target_was_unavailable(backup: Backup, client: Client, tmp_path: Path) -> None:
    backup.start()
    backup.wait_for(client.put("k", "v").revision)
    target, away = Path(backup.target), tmp_path / "unmounted"
    target.rename(away)
    revisions = _write(client, 50)
    wait_until("the failure is logged", lambda: "cannot write to" in backup.log.read_text())
    assert not target.exists(), "nothing may be written below a disk that is not mounted"
    assert backup.metrics()["raftkv_backup_waiting_bytes"] > 0
    away.rename(target)
    backup.wait_for(revisions[-1])
    [expected] = hashes_of(client, revisions[-1:]).values()
    assert backup.hash_at(str(revisions[-1]), tmp_path / "s.db") == expected
    wait_until("the recovery is logged", lambda: "backup recovered" in backup.log.read_text())


@pytest.mark.slow
def test_a_killed_service_leaves_no_snapshot_in_the_work_directory(
    raftkv_server: Server, backup: Backup, client: Client, tmp_path: Path
) -> None:
    work_dir, target = tmp_path / "work", Path(backup.target)
    work_dir.mkdir()
    backup.start(f"--work-dir={work_dir}")
    backup.wait_for(client.put("k", "v").revision)
    target.rename(tmp_path / "unmounted")
    Histories(raftkv_server).recreate()  # only now is a snapshot due, so it has to wait
    assert backup.process is not None
    descriptors = Path(f"/proc/{backup.process.pid}/fd")

    def has_snapshot() -> bool:
        with suppress(FileNotFoundError):
            return any(each.readlink().parent == work_dir for each in descriptors.iterdir())
        return False

    wait_until("a snapshot is waiting", lambda: "cannot write to" in backup.log.read_text() and has_snapshot())
    backup.kill()
    assert not any(work_dir.iterdir())


@pytest.mark.slow
def test_the_backup_catches_up_after_the_target_was_full(raftkv_server: Server, client: Client, tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    with small_file_system(tmp_path / "disk", 4) as disk:
        backup = Backup(str(disk), raftkv_server.endpoint, tmp_path)
        try:
            backup.start()
            backup.wait_for(client.put("k", "v").revision)
            ballast = disk / "ballast"
            ballast.write_bytes(bytes(shutil.disk_usage(disk).free))
            revision = client.put("k", os.urandom(100_000)).revision
            wait_until("the failure is logged", lambda: "No space left" in backup.log.read_text())
            ballast.unlink()
            backup.wait_for(revision)
            assert backup.run("verify").returncode == 0
        finally:
            backup.kill()


@pytest.mark.slow
def test_corruption_is_found_and_rejected(backup: Backup, client: Client, tmp_path: Path) -> None:
    first = client.put("k", "v").revision  # before the start, so that the whole log comes after the base
    backup.start()
    backup.wait_for(first)
    for _ in range(2):  # each wait ends a file of the log, and a gap needs a file after it
        revisions = _write(client, 20)
        backup.wait_for(revisions[-1])
    backup.kill()
    log = min(Path(backup.target).glob("*/log-*"))
    data = log.read_bytes()
    log.write_bytes(data[:-1] + bytes((data[-1] ^ 1,)))
    for command in (("verify",), ("restore", f"--to={revisions[-1]}", f"--snapshot={tmp_path / 's.db'}")):
        rejected = backup.run(*command)
        assert rejected.returncode == 1
        assert "SHA-256 does not match" in rejected.stderr
    log.unlink()
    assert "gap" in backup.run("verify").stderr
    assert not (tmp_path / "s.db").exists()


@pytest.mark.slow
def test_the_backup_continues_when_leaders_are_lost(tmp_path: Path) -> None:
    cluster = Cluster(RAFTKV, tmp_path / "cluster", 3)
    (tmp_path / "target").mkdir()
    endpoints = ",".join(member.endpoint for member in cluster.members)
    backup = Backup(str(tmp_path / "target"), endpoints, tmp_path)
    try:
        cluster.start()
        with Client(endpoints, timeout=60) as client:
            backup.start()
            backup.wait_for(client.put("k", "v").revision)
            revisions = _write(client, 30)
            for _ in range(2):
                leader = cluster.leader()
                leader.kill9()
                revisions += _write(client, 30)
                cluster.restart(leader)
            backup.wait_for(revisions[-1], 90)
            for revision, expected in hashes_of(client, (revisions[0], revisions[-1])).items():
                assert backup.hash_at(str(revision), tmp_path / f"{revision}.db") == expected
    finally:
        backup.kill()
        cluster.discard()
