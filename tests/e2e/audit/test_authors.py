"""One member names the clients that changed a key, including those that its peers served."""

from __future__ import annotations

from collections.abc import Iterator
from pathlib import Path

import pytest

from raftkv.client import Client
from tests.support.cli import run_cli
from tests.support.cluster import Cluster, Member
from tests.support.processes import RAFTKV
from tests.support.waiting import wait_until


@pytest.fixture
def cluster(tmp_path: Path) -> Iterator[Cluster]:
    cluster = Cluster(RAFTKV, tmp_path, flags=("--audit-log=audit.log",))  # each in a directory of its own
    try:
        yield cluster.start()
    finally:
        cluster.discard()


def has_logged(member: Member, revision: int) -> bool:
    return f'"revision":{revision}' in (member.log_path.parent / "audit.log").read_text()


@pytest.mark.slow
def test_history_shows_authors_from_all_members(cluster: Cluster) -> None:
    first, second, third = cluster.members
    with Client(second.endpoint) as client:
        written = client.put("k", "1").revision
    with Client(third.endpoint) as client:
        deleted = client.delete("k").revision
    wait_until("the put is logged", lambda: has_logged(second, written))
    wait_until("the deletion is logged", lambda: has_logged(third, deleted))
    argv = ("history", "k", f"--endpoints={first.endpoint}")
    methods = [line.rpartition(" ")[2] for line in run_cli(argv).stdout.decode().splitlines()]
    assert methods == ["Put", "DeleteRange"]
    cluster.kill9(third)
    cluster.leader()
    less = run_cli(argv)
    assert [line.rpartition(" ")[2] for line in less.stdout.decode().splitlines()] == ["Put", "-"]
    assert b"a member's audit log is unavailable. m2: " in less.stderr
