"""Leases during an import: they live as long as in the source, and no shorter."""

from __future__ import annotations

from pathlib import Path

from raftkv.client import Client
from raftkv.config.loader import load
from raftkv.state.etcdfiles.bbolt.reader import BboltReader
from raftkv.state.etcdfiles.bbolt.writer import FileWriter, SmallBucket
from raftkv.tools.snapshot.restore import restore
from tests.e2e.migrate.support import Import, RunImport, content
from tests.support.archives import unpack
from tests.support.processes import RAFTKV, Server
from tests.support.waiting import wait_until

Sides = tuple[str, ...]


def test_grants_and_revocations_are_mirrored(source: Client, target: Client, sides: Sides, tmp_path: Path) -> None:
    with Import(tmp_path, *sides) as running:
        running.wait_follows()
        kept, revoked = source.leases.grant(600).id, source.leases.grant(600).id
        source.put("a", "1", lease=revoked)
        source.put("b", "1", lease=revoked)
        wait_until("the keys arrive", lambda: len(content(target)) == 2)
        source.put("b", "2", lease=kept)
        source.leases.revoke(revoked)
        wait_until("the mirror is revoked", lambda: target.leases.list() == (kept,))
        assert content(target) == {b"b": (b"2", kept)}


def test_keys_are_copied_again_if_their_mirror_expired_between_runs(
    source: Client, target: Client, sides: Sides, run_import: RunImport, tmp_path: Path
) -> None:
    lease = source.leases.grant(600).id
    source.put("a", "1", lease=lease)
    source.put("b", "1")
    with Import(tmp_path, *sides) as running:
        running.wait_follows()
    target.leases.revoke(lease)
    assert target.get("a") is None
    code, text = run_import(*sides, "--until-synced")
    assert code == 0, text
    assert content(target) == {b"a": (b"1", lease), b"b": (b"1", 0)}


def test_a_lease_id_that_the_target_uses_is_replaced(
    source: Client, target: Client, sides: Sides, run_import: RunImport
) -> None:
    for client in (source, target):
        client.leases.grant(300, id=77)
    target.put("mine", "1", lease=77)
    source.put("jobs/1", "1", lease=77)
    code, text = run_import(*sides, "--prefix=jobs/", "--until-synced")
    assert code == 0, text
    kv = target.get("jobs/1")
    assert kv is not None
    assert kv.lease not in (0, 77)
    assert target.leases.info(77, keys=True).keys == (b"mine",)
    assert target.leases.info(kv.lease).ttl <= 302


def test_keys_whose_lease_is_gone_arrive(target: Client, run_import: RunImport, tmp_path: Path) -> None:
    """etcd keeps them if its store lost the lease, although no request can create such keys."""
    unpack(next((Path(__file__).parents[1] / "etcdfiles").glob("etcd-*.tar.xz")), tmp_path)
    with BboltReader(tmp_path / "snapshot.db") as file:
        buckets = [SmallBucket(name, bucket.items()) for name, bucket in file.buckets() if name != b"lease"]
    writer = FileWriter(buckets)
    writer.plan()
    (tmp_path / "without").write_bytes(b"".join(writer.pages()))
    restore(load([f"--data-dir={tmp_path / 'new'}"], {}), tmp_path / "without", skip_hash_check=True)
    server = Server(RAFTKV, tmp_path, data_dir=tmp_path / "new")
    try:
        with Client(server.start().endpoint) as source:
            assert any(lease for _, lease in content(source).values())
            code, text = run_import("--from", server.endpoint, "--endpoints", *target.endpoints, "--until-synced")
            assert code == 0, text
            assert content(target) == {key: (value, 0) for key, (value, _) in content(source).items()}
    finally:
        server.stop()
