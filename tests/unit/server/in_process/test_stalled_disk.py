"""A member whose disk does not respond says so, gets out of rotation, and recovers by itself."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pytest

from raftkv.api.errors import DISK_STALLED
from raftkv.pb import election_pb2, health_pb2, lock_pb2, rpc_pb2
from raftkv.server.maintenance import disk_stall, store_checkpoints
from raftkv.state.apply.batch import Kind
from raftkv.storage.backend.durability.store_checkpoint import Checkpoint
from raftkv.storage.wal.wal import Wal
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.unit.server.in_process.support import Api, InProcessCluster, InProcessMember, MakeCluster

WATCH = "etcdserverpb.Watch/Watch"
LEASE_KEEP_ALIVE = "etcdserverpb.Lease/LeaseKeepAlive"
LONG_CALLS = (
    WATCH,
    LEASE_KEEP_ALIVE,
    "etcdserverpb.Maintenance/Snapshot",
    "raftkvpb.Backup/Entries",
    "v3electionpb.Election/Campaign",
    "v3electionpb.Election/Observe",
    "v3lockpb.Lock/Lock",
)
WATCH_K = rpc_pb2.WatchRequest(create_request=rpc_pb2.WatchCreateRequest(key=b"k", start_revision=1))
Health = health_pb2.HealthCheckResponse


@contextmanager
def hanging(member: InProcessMember, owner: type[Wal | Checkpoint]) -> Iterator[None]:
    """The syncs of this member's WAL, or of all checkpoints, do not return. Meanwhile its limit is a few ticks."""
    released, sync = threading.Event(), owner.sync

    def hang(self: Any) -> Any:
        if owner is Checkpoint or self is member.node._wal:
            released.wait()
        return sync(self)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(owner, "sync", hang)
        patch.setattr(member.node.disk_stall, "limit_s", 0.1 if owner is Wal else 0.1 / disk_stall.CHECKPOINT_LIMITS)
        try:
            yield
        finally:
            released.set()


async def stalled(member: InProcessMember) -> str:
    return await until(lambda: member.node.disk_stall.reason, "the stall is noticed")


async def recovered(member: InProcessMember) -> None:
    await until(lambda: member.node.conditions.allowed.ready, "the stall has ended")


def start_put(member: InProcessMember) -> None:
    member.node.propose(Kind.PUT, rpc_pb2.PutRequest(key=b"k").SerializeToString(), lambda *_: None, None)


@pytest.mark.parametrize("role", ["leader", "follower"])
async def test_stuck_wal(cluster: InProcessCluster, role: str) -> None:
    leader = await cluster.leader()
    member = leader if role == "leader" else (await cluster.followers())[0]
    other = next(each for each in cluster.members if each is not member)
    api = Api(member)
    streams = [
        api.call(WATCH, WATCH_K),
        api.call(LEASE_KEEP_ALIVE),
        api.call("v3electionpb.Election/Observe", election_pb2.LeaderRequest(name=b"e")),
    ]
    health = api.call("grpc.health.v1.Health/Watch", health_pb2.HealthCheckRequest())
    with hanging(member, Wal):
        start_put(leader)
        assert "a write to the WAL" in await stalled(member)
        assert [each.failure for each in streams] == [DISK_STALLED] * len(streams)
        for name in LONG_CALLS:
            assert "the disk of this member is stalled" in api.call(name).failure[1], name
        await until(lambda: not member.node.conditions.allowed.ports, "it is out of rotation")
        assert Health.FromString(api.call("grpc.health.v1.Health/Check").replies[0]).status == Health.NOT_SERVING
        await until(lambda: other.node.leader_id not in (0, member.id), "another member leads")
        await other.put(b"k", b"meanwhile")
    await recovered(member)
    watch = api.call(WATCH, WATCH_K)
    await until(lambda: any(b"meanwhile" in each for each in watch.sent), "the event arrives")
    statuses = [Health.FromString(each).status for each in health.sent]
    assert (statuses[:2], statuses[-1]) == ([Health.SERVING, Health.NOT_SERVING], Health.SERVING)


async def test_idle_leader_transfers_leadership_and_ends_waiting_locks(cluster: InProcessCluster) -> None:
    leader = await cluster.leader()
    api = Api(leader)
    for lease in (1, 2):
        await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease, TTL=600))

    def lock(lease: int) -> FakeCall:
        return api.call("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"n", lease=lease))

    def is_waiting() -> bool:
        return leader.node.hub.statistics().watchers == 1

    holder = lock(1)
    await until(lambda: holder.replies)
    waiter = lock(2)
    await until(is_waiting)
    test_write = [1]
    leader.node.disk_stall.watch("a test write", lambda: next(iter(test_write), None), limits=0)
    await until(lambda: waiter.failure)
    assert waiter.failure == DISK_STALLED
    assert leader.node.log_writer._syncer.thread_only, "saving the new term must not block the loop"
    await until(lambda: leader.node.leader_id not in (0, leader.id), "another member leads")
    test_write.clear()
    await recovered(leader)
    await cluster.leader()
    waiter = lock(2)
    await until(is_waiting, "a call may wait again")
    assert waiter.failure is None


async def test_only_member_keeps_renewing_leases_and_reports_its_stall(make_cluster: MakeCluster) -> None:
    [member] = (await make_cluster(size=1).start()).members
    api = Api(member)
    await member.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=1, TTL=600))
    opened_before = api.call(LEASE_KEEP_ALIVE)
    with hanging(member, Wal):
        start_put(member)
        await stalled(member)
        renewal = api.call(LEASE_KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=1))
        await until(lambda: renewal.sent)
        assert rpc_pb2.LeaseKeepAliveResponse.FromString(renewal.sent[0]).TTL == 600
        assert opened_before.failure is None
        status = rpc_pb2.StatusResponse.FromString(api.call("etcdserverpb.Maintenance/Status").replies[0])
        assert any(each.startswith(member.node.disk_stall.reason) for each in status.errors)


async def test_stuck_checkpoint_counts_once_entries_wait_for_it(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    [member] = (await make_cluster(size=1).start()).members
    node = member.node
    ticks: list[float] = []
    with hanging(member, Checkpoint):
        await member.put(b"k")
        monkeypatch.setattr(store_checkpoints, "INTERVAL_S", 0.0)
        await until(lambda: node.checkpoints.in_flight() is not None and node.log_writer.in_flight() is None)
        node.on_tick(ticks.append)
        await until(lambda: len(ticks) > 10)
        assert "checkpoint" not in node.disk_stall.reason
        node.apply_queue.pause()  # as before the store is replaced
        await until(lambda: "a checkpoint" in node.disk_stall.reason)
    await recovered(member)
    node.apply_queue.resume()


async def test_member_that_lags_for_another_reason_is_not_stalled(cluster: InProcessCluster) -> None:
    leader = await cluster.leader()
    partitioned, not_applying = await cluster.followers()
    partitioned.partition()
    not_applying.stall_apply()
    await leader.put(b"k")
    for member in (partitioned, not_applying):
        await until(lambda member=member: member.node.log_writer.in_flight() is None)
        for _ in range(int(3 * member.node.disk_stall.limit_s / 0.02)):
            member.node.disk_stall.on_tick(member.node.now())
        assert not member.node.disk_stall.reason
