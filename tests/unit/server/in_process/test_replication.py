"""Elections, writes through any member, leadership transfer and leases on three members."""

from __future__ import annotations

import asyncio
import math
import time
from collections.abc import Awaitable
from typing import Any

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft.types import NOBODY, Message, MessageType
from raftkv.rpc.channel import ChannelState
from raftkv.server.errors import NotLeader, Stopped
from raftkv.server.transport import link
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc.errors import CompactedError, FutureRevisionError
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import NO_TIMEOUT, InProcessCluster, InProcessMember, MakeCluster


async def test_any_member_serves_writes_and_reads(cluster: InProcessCluster) -> None:
    """RF-31, RF-54, RF-57."""
    leader = await cluster.leader()
    for number, member in enumerate(cluster.members):
        assert await member.put(b"k%d" % number, member.name.encode()) == number + 2
        assert member.read_local(b"k%d" % number) == member.name.encode()
    for member in cluster.members:
        assert [await member.get(b"k%d" % number) for number in range(3)] == [b"a", b"b", b"c"]
    await cluster.converged()
    assert await cluster.leader() is leader
    assert {each.node.cluster_id for each in cluster.members} == {leader.node.cluster_id}


async def test_rejection_is_returned_through_follower(cluster: InProcessCluster) -> None:
    """RF-52, RF-54."""
    follower, _ = await cluster.followers()

    def compact(revision: int) -> Awaitable[object]:
        return follower.apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=revision))

    with pytest.raises(FutureRevisionError):
        await compact(99)
    await compact(1)
    with pytest.raises(CompactedError):
        await compact(1)


async def test_concurrent_writes_through_all_members_are_applied_once(cluster: InProcessCluster) -> None:
    writes = [member.put(b"%s-%d" % (member.name.encode(), at)) for at in range(100) for member in cluster.members]
    revisions = await asyncio.gather(*writes)
    assert sorted(revisions) == list(range(2, 302))
    await cluster.converged()
    assert {member.node.store.current_revision for member in cluster.members} == {301}


async def test_members_know_each_others_names_and_data_ids(cluster: InProcessCluster) -> None:
    """CL-02, RF-72."""
    await cluster.converged()
    first = cluster.member_list(cluster.members[0])
    assert all(cluster.member_list(member) == first for member in cluster.members)
    by_id = {each.id: each for each in first}
    for member in cluster.members:
        assert by_id[member.id].name == member.name
        assert by_id[member.id].data_id == member.node.peer_manager.identity.data_id != 0
    assert [each.id for each in first] == sorted(by_id)


async def _take_over(cluster: InProcessCluster, gone: InProcessMember) -> InProcessMember:
    """Check that another member is leader, and that the remaining two serve writes and reads."""
    leader = await cluster.leader()
    assert leader is not gone
    for member in cluster.running:
        await member.put(b"without " + gone.name.encode(), member.name.encode())
    assert await leader.get(b"without " + gone.name.encode()) == cluster.running[-1].name.encode()
    return leader


async def test_killed_leader_is_replaced_and_catches_up_from_log(cluster: InProcessCluster) -> None:
    """RF-71, RF-04."""
    old = await cluster.leader()
    assert await old.put(b"k", b"acknowledged") == 2
    term = old.node.raft_status().term
    await old.stop(kill=True)
    leader = await _take_over(cluster, old)
    assert leader.read_local(b"k") == b"acknowledged"
    assert leader.node.raft_status().term > term
    await cluster.restart(old)
    assert await old.get(b"k") == b"acknowledged"
    await cluster.converged()
    assert old.node.installer.installed == 0


async def test_stopping_leader_transfers_leadership(cluster: InProcessCluster) -> None:
    """RF-23."""
    old = await cluster.leader()
    term = old.node.raft_status().term
    await old.node.transfer_leadership()
    leader = await cluster.leader()
    assert leader is not old
    assert leader.node.raft_status().term == term + 1
    await old.stop()
    await _take_over(cluster, old)


async def test_move_leader_returns_when_target_is_leader(cluster: InProcessCluster) -> None:
    """MT-43, MT-40."""
    leader, (target, other) = await cluster.leader(), await cluster.followers()
    move = leader.node.leadership.move
    await leader.call(lambda done: move(target.id, leader.node.now(), done, None))
    assert leader.node.leader_id == target.id
    await until(lambda: target.node.is_leader)
    with pytest.raises(NotLeader):
        await other.call(lambda done: other.node.leadership.move(leader.id, other.node.now(), done, None))


def _begin_move(leader: InProcessMember, target: InProcessMember) -> asyncio.Future[Any]:
    move = leader.node.leadership.move
    return asyncio.ensure_future(leader.call(lambda done: move(target.id, leader.node.now(), done, None)))


@pytest.mark.sources
async def test_forwarded_write_survives_leadership_transfer(cluster: InProcessCluster) -> None:
    """MT-44. The leader rejects it during the transfer, and no member would resend it."""
    leader, (target, other) = await cluster.leader(), await cluster.followers()
    inbox: Any = target.node.inbox
    deliver, held = inbox.on_peer_message, []

    def hold_timeout_now(message: Message) -> None:
        (held.append if message.type is MessageType.TIMEOUT_NOW else deliver)(message)

    inbox.on_peer_message = hold_timeout_now
    moving = _begin_move(leader, target)
    await until(lambda: held)
    write = asyncio.ensure_future(other.put(b"k"))
    await until(lambda: leader.node.inbox._proposals._held._held, "the leader has received the write")
    inbox.on_peer_message = deliver
    deliver(held[0])
    await moving
    assert await write == 2, "applied exactly once"
    await cluster.converged()
    assert target.node.store.current_revision == 2


@pytest.mark.sources
async def test_leadership_moves_right_after_membership_change(make_cluster: MakeCluster) -> None:
    """MT-43. The target may still have to apply the change, and does not campaign before that."""
    cluster = make_cluster(*NO_TIMEOUT)  # a transfer is abandoned after an election timeout
    await cluster.start_with_priorities(0, 0, 0)
    leader, (target, _) = await cluster.leader(), await cluster.followers()
    target.stall_apply()
    await cluster.add(is_learner=True)
    inbox: Any = target.node.inbox
    deliver, received = inbox.on_peer_message, []
    inbox.on_peer_message = lambda message: (deliver(message), received.append(message.type))
    moving = _begin_move(leader, target)
    await until(lambda: MessageType.TIMEOUT_NOW in received, "it has received TimeoutNow")
    target.resume_apply()
    await moving
    assert await cluster.leader() is target


@pytest.mark.sources
async def test_timeout_now_is_ignored_after_transfer_was_abandoned(cluster: InProcessCluster) -> None:
    """MT-43. The old leader accepts writes again, and should not lose them."""
    leader, (target, _) = await cluster.leader(), await cluster.followers()
    target.stall_apply()
    await cluster.add(is_learner=True)
    term = leader.node.rawnode.term
    leader.node.rawnode.transfer_leader(target.id)
    leader.node.raft.wake()
    await until(lambda: leader.node.raft_status().lead_transferee == NOBODY, "the transfer was abandoned")
    await leader.put(b"k")
    await until(lambda: target.node.rawnode.last_index == leader.node.rawnode.last_index, "no TimeoutNow is in flight")
    target.resume_apply()
    await cluster.converged()
    await asyncio.sleep(0.02)
    assert (leader.node.is_leader, leader.node.rawnode.term) == (True, term)


async def test_minority_serves_no_linearizable_reads_or_writes(cluster: InProcessCluster) -> None:
    """RF-36, RF-70."""
    leader, followers = await cluster.leader(), await cluster.followers()
    await leader.put(b"k")
    for each in followers:
        await each.stop(kill=True)
    write, read = asyncio.ensure_future(leader.put(b"late")), asyncio.ensure_future(leader.get(b"k"))
    await until(lambda: not leader.node.leader_id, "it has stepped down (RF-04)")
    assert (write.done(), read.done()) == (False, False)
    assert (leader.read_local(b"k"), leader.read_local(b"late")) == (b"v", None)
    await leader.stop(kill=True)
    for waiting in (write, read):
        with pytest.raises(Stopped):
            await waiting


async def test_leases_are_renewed_through_any_member(cluster: InProcessCluster) -> None:
    """L-24, L-32, L-21."""
    leader, followers = await cluster.leader(), await cluster.followers()
    revision, _ = await followers[0].apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=60))
    assert revision == 1
    for member in (leader, *followers):
        began_s = time.monotonic()
        kept = await _call_leader(member, peer_pb2.ForwardRequest.KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=7))
        assert rpc_pb2.LeaseKeepAliveResponse.FromString(kept).TTL == 60
        unknown = await _call_leader(member, peer_pb2.ForwardRequest.KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=8))
        assert rpc_pb2.LeaseKeepAliveResponse.FromString(unknown) == rpc_pb2.LeaseKeepAliveResponse(ID=8)
        left = await _call_leader(member, peer_pb2.ForwardRequest.TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=7))
        response = rpc_pb2.LeaseTimeToLiveResponse.FromString(left)
        assert (response.ID, response.grantedTTL) == (7, 60)
        assert 59 - (time.monotonic() - began_s) <= response.TTL <= 60


async def _call_leader(
    member: InProcessMember, method: peer_pb2.ForwardRequest.Method.ValueType, request: object
) -> bytes:
    body = request.SerializeToString()
    response: bytes = await member.call(lambda done: member.node.leader_calls.call(method, body, done, None))
    return response


@pytest.mark.parametrize("ticks", [0, 2])
async def test_lease_survives_suspended_leader_that_was_not_replaced(make_cluster: MakeCluster, ticks: int) -> None:
    """L-16: the renewal came in time and waited in a socket."""
    cluster = await make_cluster(size=1).start()
    leader = await cluster.leader()
    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=1))
    await _call_leader(leader, peer_pb2.ForwardRequest.TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=7))
    leader.node.lease_keeper._suspended_s = math.inf  # a late tick may have counted, and two in a row are not excused
    time.sleep(1.1)  # suspend the whole process
    if ticks:
        await asyncio.sleep(ticks * 0.02)
    kept = await _call_leader(leader, peer_pb2.ForwardRequest.KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=7))
    assert rpc_pb2.LeaseKeepAliveResponse.FromString(kept).TTL == 1


@pytest.mark.sources
async def test_leases_are_renewed_while_leader_does_not_apply(cluster: InProcessCluster) -> None:
    """L-27: as while its store is defragmented."""
    leader, followers = await cluster.leader(), await cluster.followers()
    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=60))
    node = leader.node
    leader.stall_apply()
    write = asyncio.ensure_future(leader.put(b"k"))
    await until(lambda: node.committed > node.applier.index)
    for member in (leader, followers[0]):
        kept = await _call_leader(member, peer_pb2.ForwardRequest.KEEP_ALIVE, rpc_pb2.LeaseKeepAliveRequest(ID=7))
        assert rpc_pb2.LeaseKeepAliveResponse.FromString(kept).TTL == 60
    assert not write.done()
    leader.resume_apply()
    await write


async def test_lease_survives_leader_change(cluster: InProcessCluster) -> None:
    """L-52."""
    old = await cluster.leader()
    await old.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=60))
    await old.apply(Kind.PUT, rpc_pb2.PutRequest(key=b"k", lease=7))
    killed_s = time.monotonic()
    await old.stop(kill=True)
    for member in cluster.running:
        left = await _call_leader(member, peer_pb2.ForwardRequest.TIME_TO_LIVE, rpc_pb2.LeaseTimeToLiveRequest(ID=7))
        assert 59 - (time.monotonic() - killed_s) <= rpc_pb2.LeaseTimeToLiveResponse.FromString(left).TTL
        assert await member.get(b"k") == b""


async def test_restarted_member_is_reconnected_without_backoff(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Until then, votes and responses for it are lost."""
    monkeypatch.setattr(link, "BACKOFF_FIRST_S", 3600.0)
    monkeypatch.setattr(link, "BACKOFF_MAX_S", 3600.0)
    cluster = await make_cluster().start()
    leader = await cluster.leader()
    gone, other = await cluster.followers()
    await gone.stop()
    for member in (leader, other):
        peer_link = member.node.peer_manager.links.get(gone.id)
        assert peer_link is not None
        await until(lambda peer_link=peer_link: peer_link._channel.state is ChannelState.BACKING_OFF)
    await cluster.restart(gone)
    for member in (leader, other):
        await until(lambda member=member: member.node.peer_manager.links.connected_since(gone.id) is not None)
