"""deploy/restore.sh: nothing old is touched before every member has new data, and nothing old is ever deleted.

`docker compose` is a script here that runs what a container would run, each member in its own directory.
"""

from __future__ import annotations

import os
import subprocess
import sys
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.e2e.deploy.compose_support import DEPLOY
from tests.support.processes import RAFTKV, Server, clean_environment

MEMBERS = ("node1", "node2", "node3")
COMPOSE = """\
#!/bin/sh
cd "$(dirname "$0")"
while [ "$1" = -f ] || [ "$1" = -p ] || [ "$1" = --profile ] || [ "$1" = --env-file ]; do shift 2; done
[ "$1" = version ] || echo "$1" >>calls
case $1 in
  config)
    echo '  "services": {'
    for name in continuous-backup node1 node2 node3; do
      echo "    \\"$name\\": {"
      printf '      "%s": "%s"\\n' source "raftkv_$name" target /var/lib/raftkv
    done ;;
  run)
    while [ "$1" != --entrypoint ]; do shift; done
    program=$2 ETCD_NAME=$3
    shift 3
    export ETCD_NAME ETCD_DATA_DIR="$PWD/$ETCD_NAME" ETCD_INITIAL_ADVERTISE_PEER_URLS="http://$ETCD_NAME.internal:2380"
    export ETCD_INITIAL_CLUSTER=node1=http://node1.internal:2380,node2=http://node2.internal:2380,node3=http://node3.internal:2380
    exec "$program" "$@" ;;
esac
"""


@pytest.fixture(scope="module")
def backup(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Path]:
    directory = tmp_path_factory.mktemp("backup")
    server = Server(RAFTKV, directory)
    server.start()
    try:
        file = directory / "backup.db"
        command = (sys.executable, "-m", "raftkv", "snapshot", "save", file, f"--endpoints={server.endpoint}")
        subprocess.run(command, check=True, capture_output=True, env=clean_environment())
        yield file
    finally:
        server.stop()


@pytest.fixture
def project(tmp_path: Path) -> Path:
    """Three volumes with old data."""
    for member in MEMBERS:
        (tmp_path / member / "member").mkdir(parents=True)
        (tmp_path / member / "member" / "old").touch()
    (tmp_path / "compose").write_text(COMPOSE)
    (tmp_path / "compose").chmod(0o755)
    (tmp_path / "deploy").mkdir()  # without the developer's .env
    for name in ("restore.sh", "project.sh", "settings.sh", "in_image"):
        (tmp_path / "deploy" / name).symlink_to(DEPLOY / name)
    return tmp_path


def restore(project: Path, *words: str | Path) -> subprocess.CompletedProcess[str]:
    own = {
        "DOCKER": "true",
        "COMPOSE": str(project / "compose"),
        "PATH": f"{Path(sys.executable).parent}:{os.environ['PATH']}",
    }
    return subprocess.run(
        ("deploy/restore.sh", *words),
        cwd=project,
        env=clean_environment() | own,
        capture_output=True,
        text=True,
        timeout=120,
    )


def calls(project: Path) -> list[str]:
    return (project / "calls").read_text().split()


def test_every_member_gets_the_backup_and_keeps_its_old_data(backup: Path, project: Path) -> None:
    assert backup.stat().st_mode & 0o077 == 0
    done = restore(project, backup)
    assert done.returncode == 0, done.stderr
    assert calls(project) == ["config", *["run"] * 3, "stop", *["run"] * 3, "up"]
    for member in MEMBERS:
        volume = project / member
        (before,) = volume.glob("before-*")
        assert [path.name for path in (before / "member").iterdir()] == ["old"]
        assert sorted(path.name for path in volume.iterdir()) == [before.name, "member"]
        assert list((volume / "member" / "wal").iterdir())


def test_a_backup_that_is_corrupt_changes_nothing(backup: Path, project: Path) -> None:
    cut = project / "cut.db"
    cut.write_bytes(backup.read_bytes()[:-600])
    done = restore(project, cut)
    assert done.returncode == 1
    assert "Nothing was changed" in done.stderr
    assert set(calls(project)) == {"config", "run"}
    for member in MEMBERS:
        assert [str(path.relative_to(project / member)) for path in (project / member).rglob("*")] == [
            "member",
            "member/old",
        ]


def test_a_member_that_cannot_be_restored_leaves_the_others_as_they_were(backup: Path, project: Path) -> None:
    (project / "node2").rename(project / "elsewhere")
    done = restore(project, backup)
    assert done.returncode == 1
    assert done.stdout == "node1: new data is ready\n"
    assert [path.name for path in (project / "node1").iterdir()] == ["member"]
    assert (project / "node1" / "member" / "old").exists()


def test_missing_backup_is_reported(project: Path) -> None:
    done = restore(project, "none.db")
    assert (done.returncode, done.stderr) == (1, "restore: none.db cannot be read\n")
    assert not (project / "calls").exists()


@pytest.mark.parametrize("words", [(), ("backup.db", "-p", "blue")])
def test_usage_is_printed_unless_there_is_one_file(project: Path, words: tuple[str, ...]) -> None:
    done = restore(project, *words)
    assert done.returncode == 2
    assert "deploy/restore.sh backup.db" in done.stdout
