"""Members as services of systemd, set up one after the other: each start has to end before the next begins (F-09)."""

from __future__ import annotations

import socket
from collections.abc import Callable
from pathlib import Path

import pytest

from tests.support import processes
from tests.support.cluster import Cluster

NewCluster = Callable[..., Cluster]

PATIENCE_S = 30.0


@pytest.mark.beyond_etcd("the real etcd is ready when it has a leader")
def test_each_start_ends_before_the_next_machine_is_there(
    new_cluster: NewCluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = new_cluster(3)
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
            assert manager.recv(4096).startswith(b"READY=1\n")
    for member in cluster.members:
        member.wait_serving()
