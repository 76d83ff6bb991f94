"""Data and WAL directories on cloud volumes: they already exist, belong to another user, and have a lost+found."""

from __future__ import annotations

import os
import subprocess
import sys
from pathlib import Path

import pytest

from tests.support.backup_service import Backup
from tests.support.cluster import Cluster, Member
from tests.support.elections import STABLE_LEADER
from tests.support.permissions import UNPRIVILEGED
from tests.support.processes import RAFTKV, Program, clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.slow

UNPRIVILEGED_RAFTKV = Program("raftkv", (*UNPRIVILEGED, *RAFTKV.command))
OTHER_USER = 4711


def volumes(parent: Path) -> tuple[Path, Path]:
    """A data volume and a WAL volume. As with Kubernetes' fsGroup, this user can write to them only through the group,
    and cannot write to their parent."""
    made = parent / "data", parent / "wal"
    for volume in made:
        (volume / "lost+found").mkdir(mode=0, parents=True)
        if os.geteuid() == 0:
            os.chown(volume, OTHER_USER, -1)
        volume.chmod(0o2770)
    parent.chmod(0o555)
    return made


def on_volumes(name: str, directory: Path) -> Member:
    data_dir, wal_dir = volumes(directory / f"{name}-volumes")
    return Member(UNPRIVILEGED_RAFTKV, directory / name, name, [STABLE_LEADER, f"--wal-dir={wal_dir}"], data_dir)


def run_for(member: Member, *words: str | Path) -> None:
    """Run a subcommand on the member's volumes. A restore runs without CAP_CHOWN, like one by an ordinary user."""
    directories = f"--data-dir={member.data_dir}", f"--wal-dir={member.data_dir.with_name('wal')}"
    no_chown = ("setpriv", "--bounding-set=-chown") if os.geteuid() == 0 and "restore" in words else ()
    command = [*no_chown, *UNPRIVILEGED, sys.executable, "-m", "raftkv", *words, *directories]
    done = subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=clean_environment())
    assert done.returncode == 0, done.stderr


def test_serve_rebuild_and_both_restores(tmp_path: Path) -> None:
    cluster = Cluster(UNPRIVILEGED_RAFTKV, tmp_path, size=0)
    first, second = cluster.members = [on_volumes(name, tmp_path) for name in ("m0", "m1")]
    cluster.use_initial_cluster(cluster.members)
    backup, snapshot = Backup(str(tmp_path / "backup"), first.endpoint, tmp_path), tmp_path / "snapshot.db"
    Path(backup.target).mkdir()
    try:
        cluster.start()
        backup.start()
        backup.wait_for(first.client.put(b"key", b"value").header.revision)
        backup.kill()
        second.terminate()
        run_for(second, "rebuild", f"--from={first.peer_url}")
        cluster.restart(second)
        assert wait_until("it reads", lambda: second.client.value(b"key")) == b"value"
        cluster.end()
        assert backup.run("restore", f"--snapshot={snapshot}").returncode == 0
        for subcommand, source in (("snapshot", snapshot), ("backup", backup.target)):
            member = on_volumes(subcommand, tmp_path)
            cluster.members.append(member)
            identity = f"--initial-cluster={member.initial_cluster}", f"--initial-advertise-peer-urls={member.peer_url}"
            run_for(member, subcommand, "restore", source, f"--name={subcommand}", *identity)
            assert sorted(os.listdir(member.data_dir)) == ["lost+found", "member"]
            member.start()
            assert member.client.value(b"key") == b"value"
    finally:
        backup.kill()
        cluster.end()
