"""Rolling upgrades from earlier releases lose no acknowledged write, and clients keep working."""

import subprocess
import time
from collections.abc import Callable
from pathlib import Path

import grpc
import pytest

from raftkv.client import Client
from raftkv.config import load as load_config
from raftkv.pb import rpc_pb2
from raftkv.server.repair.conflict import has_conflict, record_conflict
from raftkv.storage.backend.integrity import check_directory
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.cluster.load import History, value_of
from tests.cluster.peer_calls import call, claim
from tests.support.cli import run_raising
from tests.support.cluster import Cluster, Member
from tests.support.endpoints import client_of
from tests.support.old_releases import FORMAT_1, FORMAT_2, PREVIOUS, Releases
from tests.support.patience import PATIENCE_S
from tests.support.processes import RAFTKV, START_S, Program, clean_environment
from tests.support.waiting import wait_until

pytestmark = pytest.mark.crash

NewCluster = Callable[..., Cluster]

_SHORT_LOGS = "--snapshot-catchup-entries=50"
_MISSED_ENTRIES = 300
_UPGRADE_HINT = "upgrade this member first"
_CATCH_UP_S = 60.0


def _upgrade(cluster: Cluster, member: Member, program: Program = RAFTKV) -> None:
    if member.is_running():
        assert member.terminate() == 0, member.tail()
    member.program = program
    cluster.restart(member)


def _miss_entries(cluster: Cluster, name: str) -> dict[bytes, int]:
    """Write more entries than a leader with a short log keeps. Returns key -> revision."""
    client = cluster.leader().client
    keys = [b"%s/%05d" % (name.encode(), number) for number in range(_MISSED_ENTRIES)]
    return {key: client.put(key, value_of(key)).header.revision for key in keys}


def _check_has(member: Member, revisions: dict[bytes, int]) -> None:
    """Check these keys in the member's local store once it has caught up."""
    last = max(revisions.values())
    wait_until(
        f"{member.name} has revision {last}", lambda: member.client.status().header.revision >= last, _CATCH_UP_S
    )
    stored = member.client.range(min(revisions), max(revisions) + b"\0", serializable=True).kvs
    assert {kv.key: kv.mod_revision for kv in stored} == revisions
    assert all(kv.value == value_of(kv.key) for kv in stored)


@pytest.mark.parametrize("version", [FORMAT_1, PREVIOUS])
def test_rolling_upgrade_under_load_loses_nothing(new_cluster: NewCluster, releases: Releases, version: str) -> None:
    """Followers first, as in docs/operations/upgrading.md. Midway, one member of each release is killed."""
    cluster, history = new_cluster(3, program=releases(version), failover=True).start(), History()
    last = cluster.leader()
    first, second = cluster.others(last)
    with ClusterLoad(cluster.members, "upgrade", history=history) as load:
        load.wait_more(100)
        _upgrade(cluster, first)
        load.wait_more(100)
        for member in (first, last):
            member.kill9()
            load.wait_more(50)
            cluster.restart(member)
        load.wait_more(50)
        _upgrade(cluster, second)
        load.wait_more(100)
        _upgrade(cluster, last)
        load.wait_more(100)
        for member in cluster.members:
            member.wait_converted()
    check_all_members_have(cluster, history)


def test_the_peer_port_is_closed_once_no_member_runs_the_previous_release(
    new_cluster: NewCluster, releases: Releases
) -> None:
    cluster = new_cluster(3, program=releases(PREVIOUS), failover=True).start()
    first, second, last = cluster.members

    def is_open_to(claimed: Member) -> bool:
        return isinstance(call(first, "Probe", claim(cluster, claimed, first)), bytes)

    for member in (first, second):
        _upgrade(cluster, member)
    wait_until("only the old member can be claimed", lambda: is_open_to(last) and not is_open_to(second))
    last.kill9()
    wait_until("no member can be claimed", lambda: not is_open_to(last))
    cluster.restart(last)
    assert is_open_to(last)
    _upgrade(cluster, last)
    wait_until("no member can be claimed", lambda: not is_open_to(last))


def test_a_restore_that_the_previous_release_has_served_makes_no_jump_at_the_upgrade(
    new_cluster: NewCluster, releases: Releases, tmp_path: Path
) -> None:
    """The members that are not upgraded yet would stop at it."""
    source, backup = new_cluster(1).start(), tmp_path / "backup.db"
    with Client(source.leader().endpoint, timeout=60) as client:
        client.maintenance.snapshot(backup)
    source.end()
    cluster = new_cluster(3, program=releases(PREVIOUS), failover=True)
    for member in cluster.members:
        assert run_raising("snapshot", "restore", str(backup), *member.config().restore_flags()) == 0
    revision = cluster.start().leader().client.put(b"k").header.revision
    for member in cluster.members:
        _upgrade(cluster, member)
        assert cluster.wait_same_hash() == revision


def test_emptied_first_member_rejoins_members_of_the_previous_release(
    new_cluster: NewCluster, releases: Releases
) -> None:
    """It lists only itself, so it depends on their calls."""
    cluster = new_cluster(1, "--strict-reconfig-check=false", program=releases(PREVIOUS), failover=True).start()
    (first,) = cluster.members
    first.client.put(b"kept")
    for name in ("second", "third"):
        cluster.restart(cluster.add(name, first)[0])
    old_id = first.id
    first.kill9()
    first.wipe()
    _upgrade(cluster, first)
    assert first.id != old_id
    assert first.client.value(b"kept") == b"v"


@pytest.mark.slow
def test_stores_keep_format_2_until_the_last_upgrade_and_are_converted_under_load(
    new_cluster: NewCluster, releases: Releases
) -> None:
    """Until then a member can simply go back, and an old member can install a snapshot of a new one."""
    cluster, history = new_cluster(3, _SHORT_LOGS, program=releases(FORMAT_2), failover=True).start(), History()
    last = cluster.leader()
    first, second = cluster.others(last)
    with ClusterLoad(cluster.members, "upgrade", history=history) as load:
        for member, program in ((first, RAFTKV), (second, RAFTKV), (first, releases(FORMAT_2)), (first, RAFTKV)):
            load.wait_more(50)
            _upgrade(cluster, member, program)
        cluster.let_lead(first)
        last.kill9()
        load.wait_more(_MISSED_ENTRIES, _CATCH_UP_S)
        for member in (first, second):
            member.client.calls.Maintenance.Defragment(rpc_pb2.DefragmentRequest(), timeout=_CATCH_UP_S)
        cluster.restart(last)
        cluster.wait_same_hash()
        last.wait_logged("the store was replaced by a copy")  # it did not catch up from the log
        assert [first.store_format(), second.store_format()] == [2, 2]

        _upgrade(cluster, last)
        second.wait_logged("converting store", _CATCH_UP_S)
        second.kill9()
        cluster.restart(second)
        for member in cluster.members:
            member.wait_converted()
        load.wait_more(50)
    check_all_members_have(cluster, history)
    cluster.kill9(*cluster.members)
    assert all(check_directory(member.data_dir / "member" / "snap").has_checksums for member in cluster.members)


def test_members_of_both_releases_agree_under_every_leader(new_cluster: NewCluster, releases: Releases) -> None:
    """An upgrade may pause halfway for days. A member whose state diverged would exit."""
    cluster, history = new_cluster(3, program=releases(FORMAT_1)).start(), History()
    new = cluster.followers()[0]
    _upgrade(cluster, new)
    for leader in (new, *cluster.others(new)):
        cluster.let_lead(leader)
        with ClusterLoad(cluster.members, leader.name, history=history) as load:
            load.wait_more(50)
        overwritten = leader.client.put(b"overwritten", value_of(leader.name.encode()) * 20).header.revision
        leader.client.put(b"deleted")
        leader.client.delete(b"deleted")
        leader.client.compact(overwritten)
        _check_version_dependent_results(leader)
        cluster.wait_same_hash()
    assert len(cluster.serving()) == 3, cluster.logs()
    assert not _time_of_a_write(new), "write times are recorded only once all members support them"
    for old in cluster.others(new):
        assert _cluster_version(old) == "3.6", "the version is that of the lowest member"
        _upgrade(cluster, old)
    wait_until("the cluster follows 3.7", lambda: {*map(_cluster_version, cluster.members)} == {"3.7"})
    _check_version_dependent_results(cluster.leader())
    wait_until("write times are recorded", lambda: _time_of_a_write(new))
    cluster.wait_same_hash()
    assert len(cluster.serving()) == 3, cluster.logs()


@pytest.mark.parametrize("upgraded", [1, 2])
def test_reads_stay_linearizable_between_releases(new_cluster: NewCluster, releases: Releases, upgraded) -> None:
    """Each member leads in turn, and is paused until it is replaced, so that it resumes with reads in its sockets."""
    cluster = new_cluster(3, program=releases("0.2.0"), failover=True).start()
    for member in cluster.members[:upgraded]:
        _upgrade(cluster, member)
    with ClusterLoad(cluster.members, "mixed") as load, checked_registers(cluster.members):
        for leader in cluster.members:
            cluster.let_lead(leader)
            load.wait_more(50)
            leader.pause()
            cluster.leader()
            load.wait_more(50)
            leader.resume()
            load.wait_more(50)
    check_all_members_have(cluster, load.history)


def _time_of_a_write(member: Member) -> object:
    with client_of([member.endpoint], 30) as client:
        return client.time_of(client.put("timed", "").revision)


def _check_version_dependent_results(member: Member) -> None:
    """Send requests whose results differ between releases. They go through the log, so members compare them."""
    client = member.client
    client.put(b"leased", lease=client.grant(600))
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"written"))
    read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"leased", keys_only=True))
    wrong = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"missing", lease=4711, ignore_value=True))
    follows_36 = _cluster_version(member) == "3.6"
    response = client.txn(rpc_pb2.TxnRequest(success=[write, read]))
    assert bool(response.responses[1].response_range.kvs[0].lease) is follows_36
    with pytest.raises(grpc.RpcError, match="key not found" if follows_36 else "lease not found"):
        client.txn(rpc_pb2.TxnRequest(success=[wrong]))


def _cluster_version(member: Member) -> str:
    """The cluster version, which a member returns when asked to cancel a downgrade that does not exist."""
    return member.client.calls.Maintenance.Downgrade(
        rpc_pb2.DowngradeRequest(action=rpc_pb2.DowngradeRequest.CANCEL), timeout=PATIENCE_S
    ).version


def test_upgraded_member_installs_a_snapshot_from_an_old_leader(new_cluster: NewCluster, releases: Releases) -> None:
    cluster = new_cluster(3, _SHORT_LOGS, program=releases(FORMAT_1)).start()
    away = cluster.followers()[0]
    away.kill9()
    missed = _miss_entries(cluster, "missed")
    _upgrade(cluster, away)
    _check_has(away, missed)
    away.wait_logged("installed snapshot from leader")
    cluster.wait_same_hash()


def test_old_member_gets_a_newer_snapshot_only_after_its_upgrade(new_cluster: NewCluster, releases: Releases) -> None:
    """It could not read the snapshot, so it keeps serving its current data."""
    cluster = new_cluster(3, _SHORT_LOGS, program=releases(FORMAT_1)).start()
    away = cluster.followers()[0]
    away.client.put(b"before")
    away.pause()
    for member in cluster.serving():
        _upgrade(cluster, member)
    missed = _miss_entries(cluster, "missed")
    away.resume()
    away.wait_logged(_UPGRADE_HINT)
    cluster.leader().wait_logged("upgrade it")

    missed |= _miss_entries(cluster, "missed more")
    assert away.client.value(b"before", serializable=True) == b"v"
    assert away.log_text().count(_UPGRADE_HINT) == 1, "it must be logged only once"

    _upgrade(cluster, away)
    _check_has(away, missed)
    away.wait_logged("installed snapshot from leader")
    cluster.wait_same_hash()


@pytest.mark.slow
@pytest.mark.parametrize("through_0_3_0", [False, True], ids=["this release", "0.3.0"])
def test_member_that_went_back_catches_up_by_snapshot(
    new_cluster: NewCluster, releases: Releases, through_0_3_0: bool
) -> None:
    """0.2.0 applies the first request of a term, so it is missing from the lineage. 0.3.0 takes a later one for it, and
    records a conflict when it gets a snapshot."""
    newer = releases("0.3.0") if through_0_3_0 else RAFTKV
    cluster = new_cluster(3, _SHORT_LOGS, program=newer)
    first, older, member = cluster.members
    older.program = releases("0.2.0")
    cluster.start().let_lead(member)
    member.client.put(b"before")
    cluster.let_lead(older)
    for program in (releases("0.2.0"), newer):
        cluster.wait_same_hash()
        assert member.terminate() == 0, member.tail()
        older.client.put(b"meanwhile")
        _upgrade(cluster, member, program)
    cluster.wait_same_hash()
    applied = member.client.status().raftAppliedIndex
    cluster.let_lead(first)
    _upgrade(cluster, older, newer)
    cluster.wait_same_hash()
    assert member.terminate() == 0, member.tail()
    missed = _miss_entries(cluster, "missed")
    if through_0_3_0:
        record_conflict(load_config([f"--data-dir={member.data_dir}"], {}), applied)

    _upgrade(cluster, member)
    _check_has(member, missed)
    member.wait_logged("installed snapshot from leader")
    assert not has_conflict(member.data_dir)
    member.client.put(b"no alarm rejects this")
    cluster.wait_same_hash()


def test_upgraded_member_is_rolled_back_without_loss(new_cluster: NewCluster, releases: Releases) -> None:
    """The procedure in docs/operations/upgrading.md, while a member of the first release is still running."""
    cluster = new_cluster(3, program=releases(FORMAT_1)).start()
    member = cluster.followers()[0]
    _upgrade(cluster, member)
    written = {b"meanwhile": cluster.leader().client.put(b"meanwhile", value_of(b"meanwhile")).header.revision}
    _check_has(member, written)
    assert member.terminate() == 0, member.tail()

    member.program = releases(FORMAT_1)
    member.spawn()
    assert member.wait_exit(START_S) != 0, "it cannot read the newer store"
    assert "start the raftkv version that wrote it" in member.log_text()
    *python, serve = releases(FORMAT_1).command
    assert serve == "serve"
    command = [*python, "rebuild", f"--data-dir={member.data_dir}", f"--from={cluster.leader().peer_url}"]
    done = subprocess.run(
        command, capture_output=True, text=True, timeout=START_S, check=False, env=clean_environment()
    )
    assert done.returncode == 0, done.stderr
    cluster.restart(member)
    _check_has(member, written)
    cluster.wait_same_hash()


def test_lease_checkpoints_hold_during_a_rolling_upgrade(new_cluster: NewCluster, releases: Releases) -> None:
    """An old leader, which need not have the gate, resumes from a new one's checkpoints, and resets them on renewal."""
    cluster, ttl_s = new_cluster(3, program=releases("0.5.0")).start(), 40
    new, old = cluster.followers()
    _upgrade(cluster, new)
    cluster.let_lead(new)
    dead, late = new.client.grant(ttl_s), new.client.grant(ttl_s)
    wait_until("half of the TTL has passed", lambda: ttl_s / 2 - 3 > new.client.time_to_live(late).TTL, ttl_s)
    new.client.put(b"after the checkpoints")
    cluster.let_lead(old)
    assert 0.75 * ttl_s > old.client.time_to_live(late).TTL
    renewed_s = time.monotonic()
    assert ttl_s == old.client.keep_alive(late).TTL
    for member in cluster.others(new):
        _upgrade(cluster, member)
    cluster.let_lead(new)
    assert ttl_s - 1 - (time.monotonic() - renewed_s) <= new.client.time_to_live(late).TTL
    assert 0.75 * ttl_s > new.client.time_to_live(dead).TTL
    cluster.wait_same_hash()
