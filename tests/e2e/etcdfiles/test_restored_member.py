"""A member restored from etcd's files has the same state as that etcd."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.tools.snapshot.restore import restore
from tests.e2e.etcdfiles.support import EtcdFiles, changes, settings
from tests.e2e.etcdfiles.workload import disable_auth, log_in
from tests.support.member_client import MemberClient
from tests.support.processes import RAFTKV, Server
from tests.support.state_dump import dump_state


@pytest.mark.parametrize("source", ["snapshot", "directory"])
def test_restored_member_has_the_state_of_etcd(source: str, files: EtcdFiles, tmp_path: Path) -> None:
    restore(settings(tmp_path / "data"), files.snapshot if source == "snapshot" else files.data_dir, bump=0)
    server = Server(RAFTKV, tmp_path)
    try:
        client = MemberClient(server.start().endpoint)
        if source == "directory":
            log_in(client, "bob", "hidden")
            disable_auth(client)
        assert changes(files.dumps[source], dump_state(client), files.version) == []
        client.close()
    finally:
        server.stop()
