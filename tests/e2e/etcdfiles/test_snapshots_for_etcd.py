"""etcd's own tools read, restore and serve what raftkv saves."""

from __future__ import annotations

import json
import subprocess
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from pathlib import Path

import pytest

from bench.etcd import VERSION
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import pack_lease, pack_lease_id
from raftkv.system.member_paths import MemberPaths
from tests.e2e.etcdfiles.support import changes
from tests.e2e.etcdfiles.workload import disable_auth, first_part, second_part
from tests.support.etcd_tools import OLDER, ToolMissingError, program_of
from tests.support.member_client import MemberClient
from tests.support.processes import RAFTKV, Program, Server
from tests.support.state_dump import dump_state
from tests.support.waiting import wait_until


class Etcd:
    """The programs of one release."""

    def __init__(self, version: str, directory: Path) -> None:
        self.version = version
        self._directory = directory

    def program(self, name: str) -> Path:
        return program_of(self.version, name, self._directory)

    def run(self, name: str, *arguments: str | Path) -> str:
        """Its output. Its log is in the message if it fails."""
        done = subprocess.run(
            [self.program(name), *arguments], capture_output=True, text=True, timeout=100, check=False
        )
        assert done.returncode == 0, done.stderr
        return done.stdout


@pytest.fixture(scope="session", params=["3.5.1", pytest.param(OLDER, marks=pytest.mark.nightly), VERSION])
def etcd(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Etcd:
    found = Etcd(request.param, tmp_path_factory.mktemp("etcd-programs"))
    try:
        for name in ("etcd", "etcdctl", "etcdutl"):
            found.program(name)
    except ToolMissingError as reason:
        pytest.skip(str(reason))
    return found


@contextmanager
def restored_by(etcd: Etcd, server: Server, directory: Path) -> Iterator[MemberClient]:
    """A client of an etcd that was restored from a snapshot of this member, `directory/backup.db`."""
    snapshot = directory / "backup.db"
    etcd.run("etcdctl", f"--endpoints={server.endpoint}", "snapshot", "save", snapshot)
    restored = Server(Program("etcd", (str(etcd.program("etcd")),)), directory / "etcd")
    etcd.run(
        "etcdutl",
        "snapshot",
        "restore",
        snapshot,
        f"--data-dir={restored.data_dir}",
        "--name=default",
        f"--initial-cluster=default={restored.peer_url}",
        f"--initial-advertise-peer-urls={restored.peer_url}",
    )
    try:
        client = MemberClient(restored.start().endpoint)
        yield client
        client.close()
    finally:
        restored.stop()


@pytest.mark.slow
def test_etcd_restored_from_a_snapshot_has_the_same_state(etcd: Etcd, raftkv_server: Server, tmp_path: Path) -> None:
    """MT-10. Keys with their history, leases, users, roles and HashKV are the same."""
    client = MemberClient(raftkv_server.endpoint)
    first_part(client)
    second_part(client)
    disable_auth(client)
    expected = dump_state(client)
    with restored_by(etcd, raftkv_server, tmp_path) as other:
        status = json.loads(etcd.run("etcdutl", "snapshot", "status", tmp_path / "backup.db", "-w", "json"))
        assert status["revision"] == client.revision()
        assert changes(expected, dump_state(other), etcd.version) == []
        # etcd must be able to change the tree, not only to read it.
        other.put(b"after", b"the restore")
        other.delete(b"key/", b"key0")
        other.compact(other.revision())
    client.close()


@pytest.mark.slow
def test_etcd_renews_a_checkpointed_lease_for_its_whole_ttl(etcd: Etcd, tmp_path: Path) -> None:
    """L-54. With its defaults, etcd would use a checkpoint in place of the TTL for good."""
    ttl_s = 3600
    server = Server(RAFTKV, tmp_path / "raftkv")
    try:
        client = MemberClient(server.start().endpoint)
        lease = client.grant(ttl_s)
        client.close()
        server.terminate()
        backend = Backend.open(MemberPaths(server.data_dir).store, map_size_bytes=64 << 20)
        backend.tables.leases.put(backend.begin_write(), pack_lease_id(lease), pack_lease(ttl_s, ttl_s // 4))
        backend.close()
        client = MemberClient(server.start().endpoint)
        wait_until("raftkv counts from the checkpoint", lambda: 0 < client.time_to_live(lease).TTL < ttl_s / 2)
        client.close()
        with restored_by(etcd, server, tmp_path) as other:
            other.keep_alive(lease)
            assert ttl_s / 2 < other.time_to_live(lease).TTL <= ttl_s
    finally:
        server.stop()


def nothing(_client: MemberClient) -> None: ...


def deletes_at_the_end(client: MemberClient) -> None:
    for key in (b"a", b"b"):
        client.put(key, b"v")
    client.delete(b"a", b"c")


def a_delete_that_was_compacted(client: MemberClient) -> None:
    """So the newest revision is in no record of a key."""
    deletes_at_the_end(client)
    client.compact(client.revision())


@pytest.mark.slow
@pytest.mark.parametrize("history", [nothing, a_delete_that_was_compacted, deletes_at_the_end])
def test_a_store_without_keys_keeps_its_revision_and_hash(
    history: Callable[[MemberClient], None], etcd: Etcd, raftkv_server: Server, tmp_path: Path
) -> None:
    client = MemberClient(raftkv_server.endpoint)
    history(client)
    with restored_by(etcd, raftkv_server, tmp_path) as other:
        assert other.revision() == client.revision()
        # A delete at the compact revision stays in the store, as in etcd since 3.5.20. 3.5.1 does not expect one there.
        if not (etcd.version == "3.5.1" and history is a_delete_that_was_compacted):
            assert other.hash_kv().hash == client.hash_kv().hash
    client.close()
