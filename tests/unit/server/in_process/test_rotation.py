"""A member closes its client ports while it cannot apply entries and a majority can, and at no other time."""

from __future__ import annotations

import asyncio

import pytest

from raftkv.api import errors
from raftkv.pb import lock_pb2, rpc_pb2
from raftkv.rpc.causes import not_sent
from raftkv.server.cluster.rotation import CATCHING_UP
from raftkv.server.conditions import Condition
from raftkv.state.apply.batch import Kind
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import Api, FullDisk, InProcessCluster, InProcessMember, MakeCluster

LOCAL_READ = ("etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k", serializable=True))


def is_out(member: InProcessMember) -> bool:
    return Condition.OUT_OF_ROTATION in member.node.conditions


async def fill(leader: InProcessMember, *victims: InProcessMember) -> list[FullDisk]:
    """Returns when the victims wait for disk space."""
    disks = [FullDisk(each) for each in victims]
    request = rpc_pb2.PutRequest(key=b"large", value=bytes(10_000)).SerializeToString()
    leader.node.propose(Kind.PUT, request, lambda *_: None, None)
    await until(lambda: all(each.node.disk.holds_entries for each in victims), "they cannot apply")
    return disks


async def ticks(member: InProcessMember, count: int = 3) -> None:
    seen: list[float] = []
    member.node.on_tick(seen.append)
    await until(lambda: len(seen) >= count, "it has looked again")


async def test_calls_that_wait_end_and_new_ones_are_sent_elsewhere(make_cluster: MakeCluster) -> None:
    cluster = await make_cluster("--election-timeout=1000").start()
    leader, (victim, _) = await cluster.leader(), await cluster.followers()
    api = Api(victim)
    victim.stall_apply()
    await leader.put(b"k")
    streams = [api.call("etcdserverpb.Watch/Watch"), api.call("etcdserverpb.Lease/LeaseKeepAlive")]
    read = api.call("etcdserverpb.KV/Range", rpc_pb2.RangeRequest(key=b"k"))
    write = api.call("etcdserverpb.KV/Put", rpc_pb2.PutRequest(key=b"k"))
    victim.node.disk.why_held = "the disk is full"
    await until(lambda: is_out(victim), "it is out of rotation")

    assert [each.failure for each in (*streams, read)] == [errors.OUT_OF_ROTATION] * 3
    assert write.failure == errors.TIMED_OUT, "it may still be applied, so no client may be told to repeat it"
    why = "the disk of this member is full, so it has closed its client ports"
    assert api.call(*LOCAL_READ).failure == (errors.Code.UNAVAILABLE, not_sent(why))
    assert api.call("etcdserverpb.Maintenance/Snapshot").failure == (errors.Code.UNAVAILABLE, not_sent(why))
    link = leader.node.peer_manager.links.get(victim.id)
    assert await until(lambda: link.not_serving.get("out_of_rotation"), "its peers know") == why


@pytest.mark.parametrize("fault", ["full", "stalled"])
async def test_a_waiter_that_is_sent_away_keeps_its_place(cluster: InProcessCluster, fault: str) -> None:
    """A deletion of its claim could arrive after its retry has got the lock, which would then have two holders."""
    leader, (victim, _) = await cluster.leader(), await cluster.followers()
    for lease_id in (1, 2):
        await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=lease_id, TTL=3600))
    api, victim_api = Api(leader), Api(victim)
    holder = api.call("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"l", lease=1))
    await until(lambda: holder.replies, "the lock is held")
    lock = ("v3lockpb.Lock/Lock", lock_pb2.LockRequest(name=b"l", lease=2))
    waiter = victim_api.call(*lock)
    await until(lambda: victim.node.hub.statistics().watchers, "the other one waits")
    if fault == "full":
        await fill(leader, victim)
    else:
        await until(lambda: all(each.can_apply for each in victim.node.peer_manager.links), "it knows its peers")
        victim.node.disk_stall.watch("a test write", lambda: 1, limits=0)
    await until(lambda: waiter.failure, "it is sent away")
    assert not victim_api.services._claims.shared_keys, "it will not try to delete the claim later"
    await leader.put(b"after any deletion")
    assert leader.read_local(b"l/2") is not None

    retry = api.call(*lock)
    api.call("v3lockpb.Lock/Unlock", lock_pb2.UnlockRequest(key=b"l/1"))
    await until(lambda: retry.replies, "it holds the lock")


async def test_it_returns_only_when_it_has_caught_up(cluster: InProcessCluster) -> None:
    leader, (victim, _) = await cluster.leader(), await cluster.followers()
    api = Api(victim)
    [disk] = await fill(leader, victim)
    await until(lambda: is_out(victim), "it is out of rotation")
    link = victim.node.peer_manager.links.get(leader.id)
    await until(lambda: link.last_index >= leader.node.rawnode.last_index, "it knows what it lacks")
    victim.stall_apply()
    victim.node.disk.why_held = ""
    await until(lambda: CATCHING_UP in victim.node.conditions.why_not(lambda allowed: allowed.clients), "it says so")

    disk.end()
    victim.resume_apply()
    await until(lambda: not is_out(victim), "it is back")
    assert victim.read_local(b"large") is not None
    assert api.call(*LOCAL_READ).failure is None


async def test_a_full_majority_keeps_its_clients(cluster: InProcessCluster) -> None:
    leader, victims = await cluster.leader(), await cluster.followers()
    apis = [Api(each) for each in victims]
    await fill(leader, *victims)
    links = [one.node.peer_manager.links.get(other.id) for one, other in (victims, victims[::-1])]
    await until(lambda: not any(each.can_apply for each in links), "they know of each other")
    await asyncio.gather(*map(ticks, victims))
    assert [api.call(*LOCAL_READ).failure for api in apis] == [None, None]


@pytest.mark.parametrize("size", [1, 2])
async def test_a_member_without_which_there_is_no_quorum_keeps_its_clients(
    make_cluster: MakeCluster, size: int
) -> None:
    cluster = await make_cluster(size=size).start()
    victim = cluster.members[0]
    await fill(await cluster.leader(), victim)
    await until(lambda: all(each.can_apply for each in victim.node.peer_manager.links), "it knows its peers")
    await ticks(victim)
    assert not is_out(victim)


async def test_a_member_that_is_partitioned_or_slow_keeps_its_clients(cluster: InProcessCluster) -> None:
    leader, (cut_off, slow) = await cluster.leader(), await cluster.followers()
    await until(lambda: all(link.can_apply for each in cluster.members for link in each.node.peer_manager.links))
    cut_off.partition()
    slow.stall_apply()
    await leader.put(b"k")
    await until(lambda: not cut_off.node.leader_id, "it has lost the leader")
    await ticks(slow)
    assert not any(map(is_out, cluster.members))


async def test_entries_that_were_dropped_and_never_sent_again_keep_nobody_out(cluster: InProcessCluster) -> None:
    """As when the leader has lost them too, and this member has taken over."""
    leader = await cluster.leader()
    leader.node.log_writer.drops_appends = True
    await until(lambda: not leader.node.log_writer.drops_appends, "it sees that the WAL has space")
    await until(lambda: not is_out(leader), "it is in rotation")
