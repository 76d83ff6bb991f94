"""systemd starts members one after another, so each must report readiness before its peers exist (F-09)."""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.cluster import Cluster
from tests.support.patience import PATIENCE_S

pytestmark = pytest.mark.real_exec

NewCluster = Callable[..., Cluster]


@pytest.mark.beyond_etcd("the real etcd is ready when it has a leader")
@pytest.mark.parametrize("start", ["first", "again", "after one has lost its disk"])
def test_each_member_is_ready_before_the_next_one_starts(
    start: str, new_cluster: NewCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(3, failover=True)  # with data, readiness takes three election timeouts
    if start != "first":
        cluster.kill9(*cluster.start().members)
    if start == "after one has lost its disk":
        cluster.members[1].wipe()
    environment = processes.clean_environment()
    for member in cluster.members:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as manager:
            path = tmp_path / f"{member.name}.notify"
            manager.bind(str(path))
            manager.settimeout(PATIENCE_S)
            with monkeypatch.context() as patch:
                settings = {**environment, "NOTIFY_SOCKET": str(path)}
                patch.setattr(processes, "clean_environment", lambda settings=settings: settings)
                member.spawn()
            while not manager.recv(4096).startswith(b"READY=1"):  # times out otherwise
                pass
    for member in cluster.members:
        member.wait_serving()
