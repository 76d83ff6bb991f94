"""A member whose state has diverged is repaired automatically, or stops, raises an alarm, and is rebuilt."""

import re
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.apply.alarms import CORRUPT
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.schema import REVISION_BYTES
from tests.support.cluster import Cluster, Member
from tests.support.processes import clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.beyond_etcd("etcd 3.5.1 has neither continuous divergence checks nor a rebuild command")

NewCluster = Callable[..., Cluster]

KEY, VALUE, WRONG = b"balance", b"1000 coins", b"9000 coins"


def _corrupt(member: Member) -> None:
    """Change a value in a stopped member's database, as faulty memory or a bug might."""
    backend = Backend.open(member.data_dir / "member" / "snap")
    try:
        record = backend.tables.current.get(backend.read(), KEY)
        assert record is not None
        revision = record[:REVISION_BYTES]
        event = backend.tables.events.get(backend.read(), revision)
        assert event is not None
        assert VALUE in event
        backend.tables.events.delete(backend.begin_write(), revision)
        backend.tables.events.put(backend.begin_write(), revision, event.replace(VALUE, WRONG))
        backend.commit()
    finally:
        backend.close()


def _overwrite_if_unchanged(cluster: Cluster) -> bool:
    """Run a transaction that has a different outcome on the corrupt member. Returns whether it succeeded."""
    compare = rpc_pb2.Compare(key=KEY, target=rpc_pb2.Compare.VALUE, result=rpc_pb2.Compare.EQUAL, value=VALUE)
    put = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"seen", value=b"right"))
    return cluster.leader().client.txn(rpc_pb2.TxnRequest(compare=[compare], success=[put])).succeeded


def _rebuild(data_dir: Path, source: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "raftkv", "rebuild", "--data-dir", str(data_dir), "--from", source]
    return subprocess.run(command, capture_output=True, text=True, timeout=60, check=False, env=clean_environment())


def _wait_alarm(cluster: Cluster, member_id: int) -> None:
    client = cluster.leader().client
    wait_until("CORRUPT is raised", lambda: (member_id, CORRUPT) in client.alarms())


def test_diverged_member_stops_names_the_entry_and_is_rebuilt(new_cluster: NewCluster) -> None:
    """AL-11, RF-73: acknowledged data survives, and the diverged member stops serving until it is rebuilt."""
    cluster = new_cluster(3, "--auto-repair=false").start()
    cluster.leader().client.put(KEY, VALUE)
    cluster.wait_same_hash()
    victim = cluster.followers()[0]
    victim_id = victim.id
    assert victim.terminate() == 0
    _corrupt(victim)
    cluster.restart(victim)
    assert victim.client.value(KEY) == WRONG  # no request has exposed the difference yet

    index_before = cluster.leader().client.status().raftAppliedIndex
    assert _overwrite_if_unchanged(cluster)
    assert victim.wait_exit() == 1
    named = re.search(r"diverged from the cluster at entry (\d+),", victim.log_text())
    assert named is not None, victim.log_tail()
    assert int(named[1]) > index_before
    assert "raftkv rebuild --data-dir" in victim.log_text()
    _wait_alarm(cluster, victim_id)

    done = _rebuild(victim.data_dir, cluster.leader().peer_url)
    assert done.returncode == 0, done.stderr
    assert f"Member {victim_id:x} has the store of {cluster.leader().name}" in done.stdout
    cluster.restart(victim)
    assert victim.id == victim_id
    cluster.leader().client.disarm(victim_id, CORRUPT)
    assert _overwrite_if_unchanged(cluster)
    assert victim.client.value(KEY) == VALUE
    cluster.wait_same_hash()


def test_wrong_value_with_a_valid_checksum_is_repaired_before_it_is_served(cluster: Cluster) -> None:
    """AL-12."""
    cluster.leader().client.put(KEY, VALUE)
    cluster.wait_same_hash()
    victim = cluster.followers()[0]
    assert victim.terminate() == 0
    _corrupt(victim)
    victim.once = ("--feature-gates=InitialCorruptCheck=true",)
    cluster.restart(victim)
    assert victim.client.value(KEY) == VALUE
    victim.wait_logged("differs from that of the cluster")
    assert not victim.client.alarms()


def test_rebuild_is_rejected_while_the_member_runs(cluster: Cluster) -> None:
    """PY-36."""
    member, other = cluster.followers()
    done = _rebuild(member.data_dir, other.peer_url)
    assert done.returncode == 1
    assert f"is in use by another raftkv (process {member.pid})" in done.stderr
    cluster.wait_same_hash()


def test_member_with_an_intact_wal_is_rebuilt_after_losing_its_database(cluster: Cluster) -> None:
    """RF-72: its votes and acknowledged entries are in the WAL, so it may keep its id."""
    member, other = cluster.followers()
    member_id = member.id
    assert member.terminate() == 0
    for path in sorted((member.data_dir / "member" / "snap").iterdir()):
        path.unlink()
    for number in range(50):
        other.client.put(b"meanwhile", b"%d" % number)
    done = _rebuild(member.data_dir, other.peer_url)
    assert done.returncode == 0, done.stderr
    cluster.restart(member)
    assert member.id == member_id
    cluster.wait_same_hash()
