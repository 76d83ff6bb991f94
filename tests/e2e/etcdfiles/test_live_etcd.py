"""Restores from the files of a live etcd with large values and long keys, and compares the state."""

from __future__ import annotations

import json
import shutil
import subprocess
import urllib.parse
import urllib.request
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from bench.etcd import VERSION
from raftkv.pb import rpc_pb2
from raftkv.storage.backend.errors import CorruptionError
from raftkv.tools.snapshot.restore import restore
from raftkv.tools.snapshot.save import snapshot_hash, snapshot_status
from tests.e2e.etcdfiles.support import changes, settings
from tests.support import etcd_tools
from tests.support.archive_workload import write_before_kill, write_before_restart
from tests.support.member_client import MemberClient
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.support.state_dump import dump_state

pytestmark = [pytest.mark.differential, pytest.mark.slow]


def found(find: Callable[..., Any], *arguments: Any) -> Any:
    """Find an etcd program, or skip the test."""
    try:
        return find(*arguments)
    except etcd_tools.ToolMissingError as missing:
        pytest.skip(str(missing))


@pytest.fixture(
    params=[
        etcd_tools.etcd_program,
        pytest.param(etcd_tools.etcd_3_6_program, marks=pytest.mark.nightly),
        etcd_tools.older_etcd_program,
    ],
    ids=["newest", "3.6", "3.5.1"],
)
def etcd(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Server]:
    server = Server(found(request.param, tmp_path), tmp_path / "etcd")
    try:
        yield server.start()
    finally:
        server.stop()


def hashes(client: MemberClient, compacted: int, newest: int) -> list[int]:
    return [client.hash_kv(revision).hash for revision in range(compacted + 1, newest + 1)]


def test_member_restored_from_a_killed_etcd_has_the_same_state(etcd: Server, tmp_path: Path) -> None:
    client = MemberClient(etcd.endpoint)
    write_before_restart(client)
    early = tmp_path / "early"
    shutil.copy(etcd.data_dir / "member" / "snap" / "db", early)
    write_before_kill(client)
    expected = dump_state(client)
    expected["hashes"] = hashes(client, expected["hash"][1], expected["revision"])
    version = client.status().version
    etcd.kill9()
    shutil.copy(early, etcd.data_dir / "member" / "snap" / "db")  # so that many entries must be replayed from the WAL
    made = restore(settings(tmp_path / "new"), etcd.data_dir, bump=0)
    assert made.replayed > 10
    member = Server(RAFTKV, tmp_path / "raftkv", ["--auto-disarm=false"], data_dir=tmp_path / "new")
    try:
        client = MemberClient(member.start().endpoint)
        actual = dump_state(client)
        actual["hashes"] = hashes(client, expected["hash"][1], expected["revision"])
    finally:
        member.stop()
    assert changes(expected, actual, version) == []


def test_snapshot_status_equals_that_of_etcdutl(etcd: Server, tmp_path: Path) -> None:
    etcdutl = found(etcd_tools.program_of, VERSION, "etcdutl", tmp_path)
    client, path = MemberClient(etcd.endpoint), tmp_path / "snapshot.db"
    write_before_restart(client)
    for number in range(3):
        parts = client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S)
        path.write_bytes(b"".join(part.blob for part in parts))
        status, output = snapshot_status(path), subprocess.check_output([etcdutl, "snapshot", "status", path, "-wjson"])
        assert json.loads(output) == {
            "hash": status.hash,
            "revision": status.revision,
            "totalKey": status.total_keys,
            "totalSize": status.size_bytes,
            "version": status.version,
        }
        assert status.verified
        newest = client.hash_kv(0)
        assert snapshot_hash(path)[:3] == (newest.hash, newest.compact_revision, newest.header.revision)
        client.delete(b"/registry/pods/ns-%d/" % number, b"/registry/pods/ns-%d0" % number)
        for round_number in range(3 + number):
            client.put(b"more/%d" % round_number)
            client.delete(b"more/%d" % (round_number - 1))
        client.compact(client.revision() - number, physical=number > 0)


def test_etcd_with_only_v2_data_is_rejected(tmp_path: Path) -> None:
    """The result would be an empty store."""
    server = Server(found(etcd_tools.older_etcd_program, tmp_path), tmp_path / "etcd", ["--enable-v2"])
    try:
        server.start()
        url = f"{server.client_url}/v2/keys/some/key"
        request = urllib.request.Request(url, urllib.parse.urlencode({"value": "v"}).encode(), method="PUT")
        # A lone etcd 3.5.1 may acknowledge a write before it is in the WAL, but not before the previous one is.
        for _ in range(2):
            urllib.request.urlopen(request, timeout=PATIENCE_S).close()
        server.kill9()
        with pytest.raises(CorruptionError, match="has only v2 API keys"):
            restore(settings(tmp_path / "new"), server.data_dir)
        assert not (tmp_path / "new").exists()
    finally:
        server.stop()
