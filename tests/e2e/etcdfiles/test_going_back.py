"""The rollback of "Going back" in docs/operations/upgrading.md: a snapshot in etcd's format keeps the later writes."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from pathlib import Path

import pytest

from bench.etcd import VERSION
from tests.e2e.etcdfiles.support import changes
from tests.e2e.etcdfiles.test_in_place_live_etcd import CONVERTING, restart
from tests.e2e.etcdfiles.test_live_etcd import found
from tests.e2e.etcdfiles.workload import ROOT, first_part, log_in, second_part
from tests.support.cluster import Member
from tests.support.etcd_tools import program_of
from tests.support.member_client import MemberClient
from tests.support.old_releases import FORMAT_2, Releases
from tests.support.processes import RAFTKV, START_S, Program, clean_environment
from tests.support.state_dump import dump_state

pytestmark = pytest.mark.slow


def test_back_to_etcd(tmp_path: Path) -> None:
    etcd, etcdutl = (str(found(program_of, VERSION, name, tmp_path)) for name in ("etcd", "etcdutl"))
    _upgrade_and_go_back(Program("etcd", (etcd,)), (etcdutl,), tmp_path)


@pytest.mark.parametrize("version", [FORMAT_2, "0.2.0"])
def test_back_to_an_earlier_release(version: str, releases: Releases, tmp_path: Path) -> None:
    earlier = releases(version)
    _upgrade_and_go_back(earlier, earlier.command[:-1], tmp_path)


def _upgrade_and_go_back(earlier: Program, its_tool: Sequence[str], directory: Path) -> None:
    member, snapshot = Member(earlier, directory, "m0", ()), directory / "back.db"
    try:
        member.start()
        first_part(member.client)
        restart(member, CONVERTING)
        member.wait_converted()
        client = MemberClient(member.endpoint)
        second_part(client)
        expected = dump_state(client)

        login = (f"--endpoints={member.endpoint}", f"--user={':'.join(ROOT)}")
        _run(*RAFTKV.command[:-1], "snapshot", "save", snapshot, "--format=etcd", *login)
        assert member.terminate() == 0, member.tail()
        member.data_dir.rename(directory / "aside")
        peers = (f"--initial-cluster=m0={member.peer_url}", f"--initial-advertise-peer-urls={member.peer_url}")
        place = ("--name=m0", f"--data-dir={member.data_dir}", "--initial-cluster-token=back", *peers)
        _run(*its_tool, "snapshot", "restore", snapshot, *place)
        restart(member, earlier)

        log_in(client, *ROOT)
        assert changes(expected, dump_state(client), VERSION) == []
        assert client.put(b"after", b"the rollback").header.revision == expected["revision"] + 1
        client.close()
    finally:
        member.end()
        member.stop()


def _run(*command: str | Path) -> None:
    done = subprocess.run(command, capture_output=True, text=True, timeout=START_S, env=clean_environment())
    assert done.returncode == 0, done.stderr
