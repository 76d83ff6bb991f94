"""Quotas and full disks on individual members of a cluster."""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path
from random import randbytes
from unittest.mock import Mock

import pytest

from raftkv.api import errors
from raftkv.api.http.member_page import describe
from raftkv.pb import lock_pb2, rpc_pb2
from raftkv.server.maintenance import full_members, space_watch
from raftkv.server.maintenance.disk_space import DiskState
from raftkv.state.apply.alarms import NOSPACE
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.errors import NoSpaceAlarm
from raftkv.state.lease.lessor import Lessor
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import Api, FullDisk, InProcessCluster, InProcessMember


async def test_follower_over_its_own_quota_raises_alarm(cluster: InProcessCluster) -> None:
    """AL-24, AL-25."""
    small = (await cluster.followers())[0]
    await small.stop()
    await cluster.restart(small, "--quota-backend-bytes=200000")
    leader = await cluster.leader()
    assert leader is not small
    with suppress(NoSpaceAlarm):
        for number in range(20):
            await leader.put(b"%d" % number, randbytes(40_000))  # zeros would be compressed
    own_alarm = [(small.id, NOSPACE)]
    await until(
        lambda: all(member.node.alarms.active() == own_alarm for member in cluster.members), "the alarm everywhere"
    )
    with pytest.raises(NoSpaceAlarm):
        await leader.put(b"late")
    assert leader.node.quota.headroom_bytes > 1 << 30
    await cluster.converged()
    disarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.DEACTIVATE, memberID=small.id, alarm=NOSPACE)
    await leader.apply(Kind.ALARM, disarm)
    # A request without cost does not raise it again, but one with a cost does (AL-28).
    await leader.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"0"))
    assert await cluster.converged()
    assert leader.node.alarms.active() == []
    await leader.put(b"again", bytes(300))
    await until(lambda: leader.node.alarms.active() == own_alarm, "the alarm again")


# --- full disks -------------------------------------------------------------------------------------------------------


@pytest.fixture(autouse=True)
def _frequent_checks(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(space_watch, "INTERVAL_S", 0.05)
    monkeypatch.setattr(full_members, "COLLECT_REPORTS_S", 0.1)


async def test_only_follower_with_full_disk_lags(cluster: InProcessCluster, caplog: pytest.LogCaptureFixture) -> None:
    leader, (victim, _) = await cluster.leader(), await cluster.followers()
    await leader.put(b"before")
    await cluster.converged()
    disk = FullDisk(victim)
    for number in range(5):
        await leader.put(b"%d" % number, bytes(10_000))
    await until(lambda: victim.node.space.is_left_behind, "it knows that it lags")
    await until(lambda: not victim.node.quota.allows(300), "it rejects its clients' writes")
    victim.node.space.raise_alarm()
    await leader.put(b"late")
    assert (victim.read_local(b"before"), victim.read_local(b"late")) == (b"v", None)
    assert leader.node.alarms.active() == []
    await until(lambda: postponed(victim) == ["applying entries"], "it says so")
    disk.end()
    await cluster.converged()
    assert victim.read_local(b"late") == b"v"
    await until(lambda: not postponed(victim), "it waits no longer")
    assert disk_messages(caplog) == ["disk full: not applying entries until space is freed"]
    await until(lambda: victim.node.quota.allows(300), "it takes writes again")


def postponed(member: InProcessMember) -> list[str]:
    return describe(member.node)["postponed_for_disk_space"]


def disk_messages(caplog: pytest.LogCaptureFixture) -> list[str]:
    return [each for each in caplog.messages if each.startswith("disk full")]


async def put_small_keys(member: InProcessMember, lease: int = 0) -> None:
    puts = [{"request_put": {"key": b"jobs/%05d" % number, "lease": lease}} for number in range(6000)]
    await member.apply(Kind.TXN, rpc_pb2.TxnRequest(success=puts))


async def test_small_keys_are_deleted_without_space_for_a_second_store(
    cluster: InProcessCluster, caplog: pytest.LogCaptureFixture
) -> None:
    leader = await cluster.leader()
    for number in range(16):
        await leader.put(b"files/%d" % number, randbytes(1 << 20))
    await put_small_keys(leader)
    await cluster.converged()
    for each in cluster.members:
        each.node.backend.commit()
        FullDisk(each, left_bytes=6 << 20)
    await until(lambda: all(each.node.disk.state is DiskState.FULL for each in cluster.members), "all are full")
    call = Api(leader).call("etcdserverpb.KV/DeleteRange", rpc_pb2.DeleteRangeRequest(key=b"jobs/", range_end=b"jobs0"))
    await until(lambda: call.replies or call.failure)
    assert call.failure is None
    await until(lambda: all(each.node.store.live_keys == 16 for each in cluster.members), "all have deleted them")
    assert not disk_messages(caplog)


@pytest.mark.sources
async def test_a_member_says_once_that_an_expired_lease_waits_for_space(
    tmp_path: Path, caplog: pytest.LogCaptureFixture, monkeypatch: pytest.MonkeyPatch
) -> None:
    cluster = await InProcessCluster(tmp_path, size=1).start()
    try:
        [member] = cluster.members
        await member.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=3600))
        await put_small_keys(member, lease=1)
        member.node.backend.commit()
        disk = FullDisk(member, left_bytes=1 << 20)
        await until(lambda: member.node.disk.state is DiskState.FULL, "it is full")
        assert not postponed(member)
        expired = Mock(return_value=[1])
        monkeypatch.setattr(Lessor, "expired", expired)
        monkeypatch.setattr(Lessor, "has_expired", Mock(return_value=True))
        await until(lambda: expired.call_count > 2 and postponed(member) == ["expiring leases"], "it says so")
        assert member.node.store.live_keys
        disk.end()
        await until(lambda: not member.node.store.live_keys and not postponed(member), "the lease has expired")
        assert disk_messages(caplog) == ["disk full: not expiring leases until space is freed"]
    finally:
        await cluster.stop()


async def test_leader_with_full_disk_transfers_leadership(cluster: InProcessCluster) -> None:
    victim = await cluster.leader()
    disk = FullDisk(victim)
    await until(lambda: not victim.node.is_leader, "another one leads")
    leader = await cluster.leader()
    assert leader is not victim
    await leader.put(b"k")
    assert leader.node.alarms.active() == []
    disk.end()
    await cluster.converged()


async def test_full_majority_rejects_writes_until_space_is_freed(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """AL-25, AL-27."""
    leader, victims = await cluster.leader(), await cluster.followers()
    disks = [FullDisk(each, left_bytes=2 << 20) for each in victims]
    await leader.put(b"noticed in time")
    await until(lambda: leader.node.alarms.active() == [(leader.id, NOSPACE)], "the alarm")
    with pytest.raises(NoSpaceAlarm):
        await leader.put(b"k")
    disks[0].end()
    monkeypatch.setattr(full_members, "REPORT_TTL_S", 0.3)
    await until(lambda: not leader.node.alarms.active(), "the alarm is disarmed")
    await leader.put(b"k")


async def raise_alarm(cluster: InProcessCluster) -> rpc_pb2.AlarmRequest:
    """Returns the request that disarms it."""
    alarm = {"memberID": 1, "alarm": NOSPACE}
    await cluster.members[0].apply(Kind.ALARM, rpc_pb2.AlarmRequest(action="ACTIVATE", **alarm))
    await cluster.converged()
    return rpc_pb2.AlarmRequest(action="DEACTIVATE", **alarm)


async def test_writes_that_the_alarm_rejects_take_no_space_in_the_log(cluster: InProcessCluster) -> None:
    """Deletes need what is left of the WAL."""
    leader = await cluster.leader()
    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=3600))
    await raise_alarm(cluster)
    last_index = leader.node.rawnode.last_index
    put = rpc_pb2.PutRequest(key=b"k")
    for api in map(Api, cluster.members):
        calls = [
            api.call("etcdserverpb.KV/Put", put),
            api.call("etcdserverpb.KV/Txn", rpc_pb2.TxnRequest(failure=[{"request_put": put}])),
            api.call("etcdserverpb.Lease/LeaseGrant", rpc_pb2.LeaseGrantRequest(TTL=60)),
            api.call("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"l", lease=1)),
        ]
        for call in calls:
            assert (await until(lambda call=call: call.failure))[1] == errors.NO_SPACE.text
    assert leader.node.rawnode.last_index == last_index
    delete = api.call("etcdserverpb.KV/Txn", rpc_pb2.TxnRequest(success=[{"request_delete_range": {"key": b"k"}}]))
    await until(lambda: delete.replies, "a delete is applied")


async def test_a_put_after_the_disarming_succeeds_at_a_follower_that_lags(cluster: InProcessCluster) -> None:
    disarm = await raise_alarm(cluster)
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    follower.stall_apply()
    await leader.apply(Kind.ALARM, disarm)
    put = Api(follower).call("etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"k"))
    follower.resume_apply()
    await until(lambda: put.replies or put.failure)
    assert put.failure is None


async def test_a_leader_that_drops_a_forwarded_write_does_not_count_as_behind(
    cluster: InProcessCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    leader, (follower, _) = await cluster.leader(), await cluster.followers()
    states = []

    def drop(_entries: object) -> bool:
        leader.node.loop.call_soon(lambda: states.append(leader.node.disk.state))
        return False

    monkeypatch.setattr(leader.node.log_writer, "accepts", drop)
    Api(follower).call("etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"k"))
    await until(lambda: states, "the leader has dropped it")
    assert states[0] < DiskState.FULL
    assert not leader.node.log_writer.drops_appends


async def test_member_with_a_root_password_and_a_full_disk_does_not_serve_its_open_store(
    cluster: InProcessCluster, tmp_path: Path
) -> None:
    leader, (victim, _) = await cluster.leader(), await cluster.followers()
    await cluster.converged()
    await victim.stop()
    for number in range(5):
        await leader.put(b"%d" % number, bytes(10_000))
    (tmp_path / "password").write_text("secret")
    starting = await victim.start(f"--initial-root-password-file={tmp_path}/password")
    disk = FullDisk(victim)
    await until(lambda: leader.node.auth.enabled, "it has given up catching up, and closed the cluster")
    assert (victim.node.auth.enabled, starting.done()) == (False, False)
    disk.end()
    await starting
    assert victim.node.auth.enabled
    await cluster.converged()
