"""`raftkv statefulset restore`, and the pod that receives its snapshot."""

from __future__ import annotations

import asyncio
import json
import os
import subprocess
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from typing import Final

import pytest

from bench.harness.ports import free_port
from raftkv.client import Client
from raftkv.config.loader import load
from raftkv.config.urls import Url
from raftkv.pb.peer_pb2 import Upload
from raftkv.rpc.codes import RpcError
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.rpc.tls.contexts import Tls, client_tls
from raftkv.rpc.tls.settings import TlsSettings
from raftkv.server.bootstrap.initial_cluster import static_initial_cluster
from raftkv.server.transport.callers import vouch
from raftkv.server.transport.link import peer_channel
from raftkv.server.transport.protocol import SERVICE, TEXT_UNPROVEN, Identity
from raftkv.system.launcher.ports import HOST
from raftkv.tools.statefulset.pods import restore_token
from raftkv.tools.statefulset.start import Pod, settings
from tests.e2e.backup.conftest import s3_server  # noqa: F401  # a fixture
from tests.e2e.etcdfiles.support import ARCHIVES, unpack
from tests.e2e.statefulset.api import STATE
from tests.e2e.statefulset.support import StatefulSet
from tests.support.backup_service import S3_KEYS, Backup
from tests.support.cli import run_cli
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Server
from tests.unit.server.peers_support import SECRET, bound_socket

SOURCE: Final = "pvc://old/snapshot.db"
WAITS: Final = '"this member is waiting for a snapshot to restore"'


@pytest.fixture(scope="module")
def origin(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Server]:
    """Its key `k` is "saved", and its snapshot takes several calls to send."""
    server = Server(RAFTKV, tmp_path_factory.mktemp("origin")).start()
    with Client([server.endpoint], timeout=PATIENCE_S) as client:
        for number in range(3):
            client.put(f"large-{number}", os.urandom(1 << 20))
        client.put("k", "saved")
    yield server
    server.stop()


@pytest.fixture(scope="module")
def snapshot(origin: Server, tmp_path_factory: pytest.TempPathFactory) -> Path:
    return save(origin, tmp_path_factory.mktemp("snapshot") / "snapshot.db")


def save(origin: Server, path: Path, *flags: str) -> Path:
    saved = run_cli(["snapshot", "save", str(path), f"--endpoints={origin.endpoint}", *flags])
    assert saved.returncode == 0, saved.stderr
    return path


def restoring(directory: Path, size: int, *, tls: bool = False) -> StatefulSet:
    cluster = StatefulSet(directory, size, tls=tls)
    cluster.config_map["RAFTKV_RESTORE_FROM"] = SOURCE
    cluster.variables["RAFTKV_RESTORE_URL"] = f"http://{HOST}:{free_port()}"
    return cluster


def job(cluster: StatefulSet, source: object, *flags: str, **environ: str) -> subprocess.CompletedProcess[bytes]:
    connection = cluster.flags(cluster.running, login=False)
    return cluster.job("restore", str(source), *connection, *flags, environ=environ)


def check_restored(cluster: StatefulSet, done: subprocess.CompletedProcess[bytes]) -> None:
    assert (done.returncode, b"has restored" in done.stdout) == (0, True), done.stderr
    cluster.wait_ready()
    environ = cluster.environment(0) | {"ETCD_INITIAL_CLUSTER_TOKEN": restore_token(SOURCE)}
    expected = static_initial_cluster(load((), environ | settings(Pod.from_environment(environ), environ)))
    for each in cluster.running:
        assert f'"cluster-id":"{expected.cluster_id:x}"' in wait_published(cluster, each)
    assert [each.name for each in cluster.volume(0).iterdir()] == ["data"]


def wait_published(cluster: StatefulSet, ordinal: int) -> str:
    cluster.wait_logged(ordinal, "published local member")
    return cluster.log(ordinal)


def value(cluster: StatefulSet, ordinal: int) -> bytes | None:
    with cluster.client(ordinal) as client:
        found = client.get("k")
        return found and found.value


def call(
    cluster: StatefulSet, method: str, upload: Upload | None = None, tls: Tls | None = None, secret: bytes = SECRET
) -> Upload:
    """While the Job's URL leads to a process with SECRET. Raises RpcError."""

    async def send() -> bytes:
        loop, routes = asyncio.get_running_loop(), build_routes([Service(SERVICE).unary("Vouch", vouch(SECRET))])
        request, metadata = (upload or Upload()).SerializeToString(), Identity(0, 0, 0, secret).metadata(0)
        with (
            closing(Listener(loop, routes)) as job,
            closing(peer_channel(loop, cluster.pods.peer_url(0), tls=tls)) as channel,
        ):
            await job.start(bound_socket(Url.parse(cluster.variables["RAFTKV_RESTORE_URL"]).port))
            return await channel.unary_future(f"/{SERVICE}/{method}Restore".encode(), request, PATIENCE_S, metadata)

    return Upload.FromString(asyncio.run(send()))


def test_three_members_are_restored_once_over_tls(tmp_path: Path, snapshot: Path) -> None:
    with restoring(tmp_path, 3, tls=True) as cluster:
        cluster.scale(3)
        nameless = cluster.authority.client("job")
        check_restored(cluster, job(cluster, snapshot, f"--cert={nameless.cert}", f"--key={nameless.key}"))
        assert [value(cluster, each) for each in range(3)] == [b"saved"] * 3
        with cluster.client() as client:
            assert client.put("k", "newer").revision > 10**9

        cluster.variables[STATE] = "new"  # as after an uninstall
        cluster.lose_volume(0)
        cluster.wait_logged(0, "joining it instead of restoring")
        again = job(cluster, tmp_path / "deleted.db")
        assert (again.returncode, b"nothing to restore" in again.stdout) == (0, True), again.stderr
        cluster.wait_ready()
        cluster.wait_logged(0, "published local member", times=2)
        assert value(cluster, 0) == b"newer"


@pytest.mark.nightly
def test_five_members_are_restored_from_etcd_only_when_all_are_empty(tmp_path: Path) -> None:
    files = unpack(ARCHIVES[-1], tmp_path / "etcd")
    with restoring(tmp_path, 5) as cluster:
        cluster.scale(4)
        cluster.wait_logged(0, "waiting until all other members say that they have no data")
        with pytest.raises(RpcError, match=f"the cluster's data may be at .*{cluster.pods.peer_url(4)}"):
            call(cluster, "Begin")
        assert cluster.probe(0, "/livez")
        assert not cluster.probe(0)

        cluster.start(4)
        check_restored(cluster, job(cluster, files.snapshot))
        with cluster.client() as client:
            assert client.maintenance.status().header.revision > 10**9


def test_bad_sources_leave_the_pod_waiting_for_a_corrected_one(tmp_path: Path, snapshot: Path) -> None:
    content = bytearray(snapshot.read_bytes())
    (tmp_path / "truncated.db").write_bytes(content[: len(content) // 2])
    content[len(content) // 2] ^= 1
    (tmp_path / "flipped.db").write_bytes(content)
    (tmp_path / "no-backup").mkdir()
    errors = {
        "missing.db": "missing.db does not exist",
        "truncated.db": "the first member cannot restore the snapshot",
        "flipped.db": "the first member cannot restore the snapshot",
        "no-backup": "has no complete backup",
    }
    with restoring(tmp_path, 1) as cluster:
        cluster.scale(1)
        for name, text in errors.items():
            failed = job(cluster, tmp_path / name)
            assert (failed.returncode, text in failed.stderr.decode()) == (1, True), failed.stderr
            assert not list(cluster.volume(0).iterdir())
        assert cluster.log(0).count(WAITS) == 1, "it has not restarted"
        check_restored(cluster, job(cluster, snapshot))


def test_an_interrupted_upload_leaves_nothing(tmp_path: Path, snapshot: Path) -> None:
    with restoring(tmp_path, 1) as cluster:
        cluster.scale(1)
        cluster.wait_logged(0, WAITS)
        earlier, latest = call(cluster, "Begin"), call(cluster, "Begin")
        with pytest.raises(RpcError, match="another upload has begun"):
            call(cluster, "Write", Upload(id=earlier.id, data=b"part"))
        call(cluster, "Write", Upload(id=latest.id, data=b"part"))
        assert list(cluster.volume(0).iterdir())

        cluster.kill(0)
        cluster.wait_logged(0, WAITS, times=2)
        assert not list(cluster.volume(0).iterdir())
        cluster.stop(0)
        cluster.start(0)
        check_restored(cluster, job(cluster, snapshot))

        cluster.kill(0)
        cluster.wait_logged(0, "published local member", times=2)
        assert value(cluster, 0) == b"saved"


def test_only_the_job_sends_a_snapshot(tmp_path: Path) -> None:
    with restoring(tmp_path, 1) as cluster:
        cluster.scale(1)
        cluster.wait_logged(0, WAITS)
        upload = call(cluster, "Begin")
        for method in ("Begin", "Write", "Finish"):
            with pytest.raises(RpcError, match=TEXT_UNPROVEN):
                call(cluster, method, Upload(id=upload.id, data=b"forged"), secret=b"of a stranger")
        assert not list(cluster.volume(0).iterdir())
        call(cluster, "Write", Upload(id=upload.id, data=b"part"))


def test_a_cluster_that_has_existed_accepts_no_snapshot(tmp_path: Path) -> None:
    with restoring(tmp_path, 1) as cluster:
        cluster.config_map[STATE] = "existing"
        cluster.scale(1)
        cluster.wait_logged(0, "no member with data responds")
        with pytest.raises(RpcError, match="unknown method"):
            call(cluster, "Begin")


def test_with_tls_the_sender_needs_a_certificate(tmp_path: Path) -> None:
    with restoring(tmp_path, 1, tls=True) as cluster:
        cluster.scale(1)
        cluster.wait_logged(0, WAITS)
        anonymous = client_tls(TlsSettings(ca_file=cluster.tls_files["ca"]))
        with pytest.raises(RpcError, match="certificate"):
            call(cluster, "Begin", tls=anonymous)


def test_the_volume_of_a_survivor_is_restored(tmp_path: Path) -> None:
    with StatefulSet(tmp_path / "old", 1, password="secret") as old, restoring(tmp_path, 1) as cluster:
        old.scale(1)
        old.wait_ready()
        with old.client() as client:
            client.put("k", "survived")
        old.stop(0)
        files = {each: each.stat().st_mtime_ns for each in old.volume(0).rglob("*")}
        cluster.password = old.password
        cluster.scale(1)
        check_restored(cluster, job(cluster, old.volume(0) / "data"))
        assert value(cluster, 0) == b"survived"
        assert {each: each.stat().st_mtime_ns for each in old.volume(0).rglob("*")} == files


def test_an_encrypted_snapshot_needs_its_identity(tmp_path: Path, origin: Server) -> None:
    key = pytest.importorskip("pyrage").x25519.Identity.generate()
    (tmp_path / "identity").write_text(str(key))
    encrypted = save(origin, tmp_path / "snapshot.age", f"--encrypt-to={key.to_public()}")
    with restoring(tmp_path, 1) as cluster:
        cluster.scale(1)
        failed = job(cluster, encrypted)
        assert (failed.returncode, b"is encrypted" in failed.stderr) == (1, True), failed.stderr
        check_restored(cluster, job(cluster, encrypted, f"--identity={tmp_path / 'identity'}"))
        assert value(cluster, 0) == b"saved"


@pytest.mark.parametrize("kind", ["directory", "s3"])
def test_a_backup_is_restored_to_a_revision(
    tmp_path: Path, origin: Server, kind: str, request: pytest.FixtureRequest
) -> None:
    directory = tmp_path / "claim"
    (directory / "lost+found").mkdir(parents=True)
    environ = S3_KEYS | {"AWS_ENDPOINT_URL": request.getfixturevalue("s3_server")} if kind == "s3" else {}
    backup = Backup("s3://backups/kv" if kind == "s3" else str(directory), origin.endpoint, tmp_path, environ)
    with restoring(tmp_path, 1) as cluster, Client([origin.endpoint], timeout=PATIENCE_S) as client:
        cluster.scale(1)
        backup.start()
        try:
            backup.wait_for(client.put("point", "first").revision)
            wanted = client.put("point", "wanted").revision
            backup.wait_for(client.put("point", "later").revision)
        finally:
            backup.kill()
        check_restored(cluster, job(cluster, backup.target, f"--to={wanted}", **environ))
        with cluster.client() as restored:
            assert restored.get("point").value == b"wanted"


def test_the_job_asks_for_the_history_of_an_emptied_cluster(tmp_path: Path, origin: Server) -> None:
    (tmp_path / "claim").mkdir()
    backup = Backup(str(tmp_path / "claim"), "", tmp_path)
    emptied = Server(RAFTKV, tmp_path / "emptied").start()
    try:
        for each in (origin, emptied):
            assert backup.run("run", "--once", f"--endpoints={each.endpoint}").returncode == 0
    finally:
        emptied.kill9()
    wanted, empty = (row["history"] for row in json.loads(backup.run("list", "-o", "json").stdout))
    with restoring(tmp_path, 1) as cluster:
        cluster.scale(1)
        asked = job(cluster, backup.target)
        assert (asked.returncode, f"--history={empty}  0 keys".encode() in asked.stderr) == (1, True), asked.stderr
        check_restored(cluster, job(cluster, backup.target, f"--history={wanted}"))
        assert value(cluster, 0) == b"saved"
