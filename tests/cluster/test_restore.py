"""Snapshots of a cluster under load, and new clusters restored from them (CT-21 to CT-23)."""

import json
import subprocess
import sys
import time
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from pathlib import Path

import grpc
import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc.jump import jump_target
from tests.cluster.cluster_load import ClusterLoad
from tests.cluster.load import History, value_of
from tests.support.auth_calls import AuthCalls
from tests.support.cluster import Cluster, Member
from tests.support.member_client import COMPACTED, PUT, Event, WatchStream, rejected
from tests.support.processes import Program, clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.beyond_etcd("raftkv's own tool for its own file format (CT-20)")

NewCluster = Callable[..., Cluster]

_BUMP = 1_000_000
_YEAR_S = 365 * 86_400
_CALL_EXPIRES_S = 4


def _snapshot_command(*argv: str | Path) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-m", "raftkv", "snapshot", *map(str, argv)]
    return subprocess.run(command, capture_output=True, text=True, timeout=120, check=False, env=clean_environment())


def _save(member: Member, path: Path) -> int:
    """The revision of the snapshot."""
    done = _snapshot_command("save", path, f"--endpoints={member.endpoint}")
    assert done.returncode == 0, done.stderr
    status = _snapshot_command("status", path, "-o", "json")
    assert status.returncode == 0, status.stderr
    return int(json.loads(status.stdout)["revision"])


def _restore(member: Member, path: Path, *flags: str) -> subprocess.CompletedProcess[str]:
    return _snapshot_command(
        "restore",
        path,
        f"--name={member.name}",
        f"--data-dir={member.data_dir}",
        f"--initial-cluster={member.initial_cluster}",
        f"--initial-advertise-peer-urls={member.peer_url}",
        "--initial-cluster-token=restored",
        *flags,
    )


def _restore_all(cluster: Cluster, path: Path, *flags: str) -> Cluster:
    """Restore all members and start them."""
    for member in cluster.members:
        done = _restore(member, path, *flags)
        assert done.returncode == 0, done.stderr
    return cluster.start()


@dataclass
class _Backup:
    path: Path
    revision: int
    acknowledged: Mapping[bytes, int]
    """Key -> revision of the writes that the snapshot must contain."""
    unknown: set[bytes]
    short_lease: int
    long_lease: int


def _back_up_under_load(cluster: Cluster, path: Path) -> _Backup:
    """Save a snapshot of a follower while all members receive writes."""
    client = cluster.leader().client
    short, long = client.grant(5), client.grant(3600)
    client.put(b"dies", lease=short)
    client.put(b"stays", lease=long)
    history = History()
    with ClusterLoad(cluster.members, "backup", history=history) as load:
        load.wait_more(200)
        follower = cluster.followers()[0]
        floor = follower.client.revision()  # linearizable, so it covers all earlier acknowledged writes
        revision = _save(follower, path)
        load.wait_more(50)
    assert revision >= floor > 200
    acknowledged = {key: rev for key, rev in history.acknowledged.items() if rev <= revision}
    assert len(acknowledged) >= 200
    return _Backup(path, revision, acknowledged, history.unknown, short, long)


def _check_keys(cluster: Cluster, backup: _Backup) -> None:
    """Each member has the writes acknowledged up to the snapshot's revision, and no later ones."""
    for member in cluster.members:
        stored = member.client.range(b"load/", b"load0", serializable=True).kvs
        found = {kv.key: kv.mod_revision for kv in stored if kv.key not in backup.unknown}
        assert found == {key: rev for key, rev in backup.acknowledged.items() if key not in backup.unknown}
        assert all(kv.value == value_of(kv.key) for kv in stored)
        assert member.client.value(b"stays") == b"v"


def test_three_members_restored_from_a_snapshot_taken_under_load(
    cluster: Cluster, new_cluster: NewCluster, tmp_path: Path
) -> None:
    """CT-22, MT-13, MT-21, L-42: same keys and revisions, equal hashes, leases that expire, and new ids."""
    backup = _back_up_under_load(cluster, tmp_path / "backup.db")
    old_ids = {member.id for member in cluster.members}
    old_cluster_id = cluster.leader().client.status().header.cluster_id
    cluster.end()

    restored = _restore_all(new_cluster(), backup.path, "--bump-revision=0")
    restored.wait_same_hash()
    assert restored.leader().client.revision() in (
        backup.revision,
        backup.revision + 1,
    )  # +1 if the short lease has expired
    _check_keys(restored, backup)
    members = restored.wait_same_members()
    assert sorted(each.name for each in members) == ["m0", "m1", "m2"]
    assert not old_ids & {each.ID for each in members}
    assert restored.leader().client.status().header.cluster_id != old_cluster_id

    assert restored.leader().client.leases() >= {backup.long_lease}
    wait_until("the short lease expires", lambda: restored.leader().client.value(b"dies") is None)
    assert restored.leader().client.leases() == {backup.long_lease}
    # The history up to the snapshot can still be watched.
    with WatchStream(restored.followers()[0].client, b"load/", b"load0", start_revision=1) as watch:
        last = max(backup.acknowledged.values())
        reported = [each for each in watch.events_until(last) if each.key not in backup.unknown]
        expected = sorted((rev, key) for key, rev in backup.acknowledged.items() if key not in backup.unknown)
        assert reported == [Event(rev, key, PUT) for rev, key in expected]

    again = _restore(restored.members[0], backup.path)
    assert again.returncode == 1
    assert "is not an empty directory, and a restore never overwrites data" in again.stderr

    # The restored cluster survives a member failure and a restart of all members.
    lost = restored.followers()[0]
    lost.kill9()
    revision = restored.leader().client.put(b"after").header.revision
    restored.restart(lost)
    restored.kill9(*restored.members)
    restored.start()
    assert restored.leader().client.revision() == revision
    restored.wait_same_hash()


def _skewed(ahead_s: int) -> Program:
    return Program("raftkv", (sys.executable, str(Path(__file__).with_name("skewed_raftkv.py")), str(ahead_s), "serve"))


def _check_lost(cluster: Cluster, lost: Sequence[int]) -> None:
    """No member serves these revisions, or waits for them."""
    for member in cluster.members:
        assert max(lost) < member.client.range(b"k", serializable=True).header.revision < 10**14
        for revision in lost:
            with WatchStream(member.client, b"k", b"l", start_revision=revision + 1) as watch:
                watch.wait("the watch is cancelled as compacted", watch.compacted)
            with rejected(COMPACTED):
                member.client.calls.KV.Range(rpc_pb2.RangeRequest(key=b"k", revision=revision))


@pytest.mark.parametrize(("size", "ahead_s"), [(3, 0), (1, -50 * _YEAR_S), (1, 100 * _YEAR_S)])
def test_no_revision_is_given_out_twice(new_cluster: NewCluster, tmp_path: Path, size: int, ahead_s: int) -> None:
    """After a restore, one of the same file, one of a newer and one of an older file, whatever the clock says."""
    cluster, lost = new_cluster(1).start(), []
    for number, restored in enumerate((0, 0, 2, 1)):
        client = cluster.leader().client
        client.put(b"k", b"saved %d" % number)
        _save(cluster.leader(), tmp_path / f"{number}.db")
        lost += [client.put(b"k", b"lost").header.revision for _ in range(3)]
        cluster.end()
        cluster = _restore_all(new_cluster(size, program=_skewed(ahead_s)), tmp_path / f"{restored}.db")
        _check_lost(cluster, lost)
        assert cluster.leader().client.value(b"k") == b"saved %d" % restored
    jumped = cluster.wait_same_hash()
    cluster.kill9(*cluster.members)
    assert cluster.start().wait_same_hash() == jumped, "a restart is no reason to jump"


def test_a_member_that_starts_late_makes_no_second_jump(new_cluster: NewCluster, tmp_path: Path) -> None:
    cluster = new_cluster(1).start()
    _save(cluster.leader(), tmp_path / "backup.db")
    cluster.end()
    restored = new_cluster(3, failover=True)
    *early, late = restored.members
    for member in early:
        assert _restore(member, tmp_path / "backup.db").returncode == 0
        member.spawn()
    for member in early:
        member.wait_serving()
    revision = wait_until("a put succeeds", lambda: early[0].client.put(b"k")).header.revision
    assert _restore(late, tmp_path / "backup.db").returncode == 0
    restored.restart(late)
    assert restored.wait_same_hash() == revision > _BUMP
    assert late.client.hash_kv().compact_revision < revision


def test_a_client_that_was_logged_in_before_the_restore_logs_in_again(new_cluster: NewCluster, tmp_path: Path) -> None:
    """Its token names a log index that the restored cluster has not reached, and its deadline is below the server's."""
    cluster = new_cluster(1).start()
    setup = AuthCalls(cluster.leader().client.calls)
    for number in range(50):
        cluster.leader().client.put(b"%d" % number)
    setup.add_user("root", "secret")
    setup.grant_role("root", "root")
    endpoint = cluster.leader().endpoint
    setup.enable()
    token = setup.token("root", "secret")
    saved = _snapshot_command("save", tmp_path / "backup.db", f"--endpoints={endpoint}", "--user=root:secret")
    assert saved.returncode == 0, saved.stderr
    cluster.end()
    restored = new_cluster(3)
    for member in restored.members:
        assert _restore(member, tmp_path / "backup.db").returncode == 0
        member.spawn()

    def is_told_to_log_in(member: Member) -> bool:
        request = rpc_pb2.PutRequest(key=b"k")
        with pytest.raises(grpc.RpcError) as raised:
            member.client.calls.KV.Put(request, timeout=_CALL_EXPIRES_S, metadata=[("token", token)])
        return raised.value.code() is grpc.StatusCode.UNAUTHENTICATED

    for member in restored.members:
        wait_until(f"{member.name} rejects the token", partial(is_told_to_log_in, member))


def test_one_wrong_clock_does_not_decide_the_jump(new_cluster: NewCluster, tmp_path: Path) -> None:
    cluster = new_cluster(1).start()
    _save(cluster.leader(), tmp_path / "backup.db")
    cluster.end()
    restored = new_cluster(3, failover=True)
    wrong, right, late = restored.members
    wrong.program = _skewed(_YEAR_S)
    for member in restored.members:
        assert _restore(member, tmp_path / "backup.db").returncode == 0
    wrong.spawn()
    right.spawn()
    right.wait_logged("waiting with the revision jump")
    late.spawn()
    for member in restored.members:
        member.wait_serving()
    assert _BUMP < restored.wait_same_hash() < jump_target(1, time.time() + 60)


def test_a_forced_cluster_jumps_beyond_the_writes_that_it_lacks(new_cluster: NewCluster) -> None:
    cluster = new_cluster(3, failover=True).start()
    cluster.leader().client.put(b"k", b"kept")
    cluster.wait_same_hash()
    survivor = cluster.followers()[0]
    survivor.kill9()
    lost = [cluster.leader().client.put(b"k", b"lost").header.revision for _ in range(3)]
    cluster.end()
    cluster.members[:] = [survivor]
    survivor.once = ("--force-new-cluster",)
    survivor.start()
    _check_lost(cluster, lost)
    assert survivor.client.value(b"k") == b"kept"


def test_restore_with_bump_revision_and_mark_compacted(new_cluster: NewCluster, tmp_path: Path) -> None:
    """CT-23, W-40: a client with an older revision learns that it was compacted; revisions never decrease."""
    cluster = new_cluster(1).start()
    client = cluster.leader().client
    for number in range(30):
        client.put(b"k%02d" % (number % 10), b"%d" % number)
    cluster.wait_same_hash()
    revision = _save(cluster.leader(), tmp_path / "backup.db")
    later = [client.put(b"lost", b"%d" % number).header.revision for number in range(20)]
    cluster.end()

    bumped = revision + _BUMP
    restored = _restore_all(new_cluster(), tmp_path / "backup.db", f"--bump-revision={_BUMP}", "--mark-compacted")
    assert restored.wait_same_hash() == bumped
    for member in restored.members:
        assert member.client.hash_kv().compact_revision == bumped
        for cached in (2, revision, later[-1], bumped - 1):
            with WatchStream(member.client, b"k", b"l", start_revision=cached) as watch:
                watch.wait("the watch is cancelled as compacted", watch.compacted)
                assert watch.compacted() == bumped
            with rejected(COMPACTED):
                member.client.calls.KV.Range(rpc_pb2.RangeRequest(key=b"k", range_end=b"l", revision=cached))
        listed = member.client.range(b"k", b"l", revision=bumped)
        assert [kv.value for kv in listed.kvs] == [b"%d" % number for number in range(20, 30)]
        assert listed.header.revision == bumped
    with WatchStream(restored.followers()[0].client, b"k", b"l", start_revision=bumped + 1) as watch:
        watch.wait_created()
        assert restored.leader().client.put(b"k00", b"new").header.revision == bumped + 1
        assert watch.events_until(bumped + 1) == [Event(bumped + 1, b"k00", PUT)]
    restored.wait_same_hash()
    restored.kill9(*restored.members)
    restored.start()
    assert restored.leader().client.revision() == bumped + 1
    restored.wait_same_hash()


def test_member_joins_a_restored_single_node_cluster(new_cluster: NewCluster, tmp_path: Path) -> None:
    """CT-22, RF-45: the Raft log does not contain the restored data, so the new member needs a snapshot."""
    cluster = new_cluster(1).start()
    keys = [b"k%02d" % number for number in range(20)]
    for key in keys:
        cluster.leader().client.put(key)
    cluster.wait_same_hash()
    _save(cluster.leader(), tmp_path / "backup.db")
    cluster.end()
    alone = _restore_all(new_cluster(1), tmp_path / "backup.db")
    joiner, _response = alone.add("joiner", alone.leader())
    joiner.spawn()
    joiner.wait_serving()
    alone.wait_same_hash()
    assert [kv.key for kv in joiner.client.range(b"k", b"l", serializable=True).kvs] == keys


def test_members_restored_from_different_snapshots_stop(new_cluster: NewCluster, tmp_path: Path) -> None:
    """RF-73: without automatic repair, the member in the minority stops and logs the reason."""
    cluster = new_cluster(1).start()
    cluster.leader().client.put(b"k", b"in both")
    _save(cluster.leader(), tmp_path / "first.db")
    cluster.leader().client.put(b"k", b"in one")
    _save(cluster.leader(), tmp_path / "second.db")
    cluster.end()
    mixed = new_cluster(3, "--auto-repair=false", failover=True)
    for member, name in zip(mixed.members, ("first.db", "second.db", "second.db"), strict=True):
        assert _restore(member, tmp_path / name).returncode == 0
    for member in mixed.members:
        member.spawn()
    odd, *even = mixed.members
    assert odd.wait_exit() == 1
    assert "diverged from the cluster at entry" in odd.log_text()
    assert all(member.is_running() for member in even)
