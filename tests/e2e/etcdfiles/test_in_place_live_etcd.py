"""The procedures of "In place" in docs/guide/migration.md, with the real etcd."""

from __future__ import annotations

import re
import subprocess
from collections.abc import Iterator
from pathlib import Path

import pytest

from bench.etcd import VERSION
from raftkv.pb import rpc_pb2
from raftkv.state.etcdfiles.recognition import DATABASE
from raftkv.tools.snapshot.in_place import convert_in_place
from tests.e2e.etcdfiles.support import crash_images, digests, is_closed_to_etcd, settings
from tests.e2e.etcdfiles.test_live_etcd import found
from tests.support import etcd_tools
from tests.support.cluster import EXISTING, Cluster, Member
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, Program, ServerNotServingError
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.differential, pytest.mark.slow]

CONVERTING = Program("raftkv", (*RAFTKV.command, "--convert-etcd-data"))
FAST = ("--heartbeat-interval=50", "--election-timeout=1000")


@pytest.fixture(params=[VERSION, "3.5.1"])
def version(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
def etcd(version: str, tmp_path: Path) -> Program:
    return Program("etcd", (str(found(etcd_tools.program_of, version, "etcd", tmp_path)),))


@pytest.fixture
def member(etcd: Program, tmp_path: Path) -> Iterator[Member]:
    member = Member(etcd, tmp_path / "m0", "m0", FAST, tmp_path / "root" / "data")
    yield member
    member.end()
    member.stop()


def restart(member: Member, program: Program) -> None:
    """With the same flags, as after a change of the image line."""
    if member.is_running():
        member.terminate()
    member.program = program
    member.start()


def test_convert_and_roll_back(etcd: Program, member: Member) -> None:
    member.start()
    client = member.client
    client.put(b"key", b"of etcd", lease=client.grant(3600, lease=7))
    client.arm(member.id, rpc_pb2.NOSPACE)
    before = client.members(), client.revision(), client.alarms()
    member.once = ("--auto-disarm=false",)
    restart(member, CONVERTING)
    assert (client.members().members, client.revision(), client.alarms()) == (before[0].members, *before[1:])
    assert client.members().header.cluster_id == before[0].header.cluster_id
    assert client.time_to_live(7).grantedTTL == 3600
    client.disarm(member.id, rpc_pb2.NOSPACE)
    client.put(b"key", b"of raftkv")
    with pytest.raises(ServerNotServingError):
        restart(member, etcd)
    assert "member/snap/.touch: is a directory" in member.log_text()
    assert not (member.data_dir / DATABASE).exists(), "a job that copies it would save an empty database"
    restart(member, CONVERTING)
    assert client.value(b"key") == b"of raftkv"
    member.terminate()
    manual = (Path(__file__).parents[3] / "docs" / "guide" / "migration.md").read_text()
    for command in re.findall(r"^# (mv \w+ \w+\.raftkv .*)$", manual, re.MULTILINE):
        subprocess.run(["sh", "-c", command], cwd=member.data_dir / "member", check=True)
    restart(member, etcd)
    assert client.value(b"key") == b"of etcd"
    restart(member, CONVERTING)
    assert client.value(b"key") == b"of etcd"


def test_etcd_has_all_data_or_fails_after_a_kill_at_any_point(etcd: Program, member: Member, tmp_path: Path) -> None:
    member.start()
    # A lone etcd 3.5.1 may acknowledge a write before it is in the WAL, but not before the previous one is.
    for _ in range(2):
        member.client.put(b"key", b"before")
    member.kill9()
    with crash_images(tmp_path / "root", tmp_path / "images") as images:
        convert_in_place(settings(member.data_dir))
    early = [image for image in images if not is_closed_to_etcd(image / "data")]
    for image in images[len(early) :]:
        member.data_dir = image / "data"
        before = digests(image)
        member.spawn()
        assert member.wait_exit(60) != 0
        assert re.search(r"failed to open database|\.touch: is a directory", member.log_text())
        assert digests(image) == before
    # Just before the commit point. What etcd writes now makes the partly converted files obsolete.
    member.data_dir = early[-1] / "data"
    restart(member, etcd)
    assert member.client.value(b"key") == b"before"
    member.client.put(b"key", b"after")
    restart(member, CONVERTING)
    assert member.client.value(b"key") == b"after"


def test_etcd_fails_on_a_directory_created_by_raftkv(etcd: Program, member: Member) -> None:
    restart(member, CONVERTING)
    member.client.put(b"key", b"of raftkv")
    with pytest.raises(ServerNotServingError, match="failed to start"):
        restart(member, etcd)
    restart(member, CONVERTING)
    assert member.client.value(b"key") == b"of raftkv"


def test_three_members(etcd: Program, version: str, member: Member, tmp_path: Path) -> None:
    """`member` is restored from their snapshot by etcdutl, and converted before etcd has ever run on it."""
    cluster = Cluster(etcd, tmp_path / "cluster", flags=(*FAST, "--strict-reconfig-check=false"))
    try:
        first, *others = cluster.start().members
        revision = wait_until("a put succeeds", lambda: first.client.put(b"key", b"of three")).header.revision
        cluster_id, old_ids = first.client.members().header.cluster_id, [each.id for each in others]
        parts = first.client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S)
        (tmp_path / "snapshot.db").write_bytes(b"".join(part.blob for part in parts))

        with pytest.raises(ServerNotServingError, match="belongs to an etcd cluster of 3 members"):
            restart(first, CONVERTING)
        assert set(re.findall(r"raftkv member remove (\w+)", first.log_text())) == {f"{each:x}" for each in old_ids}
        restart(first, etcd)
        for other in others:
            wait_until("it is removed", lambda other=other: _remove(first, other.id))
            other.end()
        restart(first, CONVERTING)
        for number, other in enumerate(others, 2):
            other.wipe()
            added = wait_until("it is added", lambda other=other: first.client.add_member(other.peer_url, learner=True))
            other.initial_cluster = ",".join(f"{each.name}={each.peer_url}" for each in cluster.members[:number])
            other.state = EXISTING
            restart(other, CONVERTING)
            wait_until("it is promoted", lambda added=added: first.client.promote_member(added.member.ID))
        for each in cluster.members:
            restart(each, CONVERTING)
            response = wait_until("it reads", lambda each=each: each.client.range(b"key"))
            assert (response.header.cluster_id, response.kvs[0].mod_revision) == (cluster_id, revision)
        assert [each.isLearner for each in first.client.members().members] == [False] * 3
    finally:
        cluster.discard()

    etcdutl = found(etcd_tools.program_of, version, "etcdutl", tmp_path)
    restore = [etcdutl, "snapshot", "restore", tmp_path / "snapshot.db", f"--data-dir={member.data_dir}"]
    subprocess.run(restore, check=True, capture_output=True)
    restart(member, CONVERTING)
    assert [(each.ID, each.name) for each in member.client.members().members] == [(0x8E9E05C52164694D, "m0")]
    assert member.client.put(b"more").header.revision == revision + 1


def _remove(member: Member, member_id: int) -> bool:
    """The response may be lost if the leader is removed."""
    if member_id in {each.ID for each in member.client.members().members}:
        member.client.remove_member(member_id)
    return True
