"""A member that was restored from the files of etcd answers everything as that etcd did."""

from __future__ import annotations

from pathlib import Path

import pytest

from raftkv.tools.snapshot.restore import restore
from tests.e2e.etcdfiles.small_life import log_in, turn_authentication_off
from tests.e2e.etcdfiles.support import EtcdFiles, changes, settings
from tests.support.member_client import MemberClient
from tests.support.processes import RAFTKV, Server
from tests.support.state_dump import dump_state


@pytest.mark.parametrize("source", ["snapshot", "directory"])
def test_a_restored_member_answers_as_etcd_did(source: str, files: EtcdFiles, tmp_path: Path) -> None:
    restored = restore(settings(tmp_path / "data"), files.snapshot if source == "snapshot" else files.data_dir)
    server = Server(RAFTKV, tmp_path)
    try:
        client = MemberClient(server.start().endpoint)
        if source == "directory":
            assert restored.replayed is not None
            log_in(client, "bob", "hidden")
            turn_authentication_off(client)
        assert changes(files.answers[source], dump_state(client), files.version) == []
        client.close()
    finally:
        server.stop()
