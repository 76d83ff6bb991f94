"""Members with the same history have the same hash, whichever member led and however often each was started (MT-25)."""

from __future__ import annotations

from raftkv.pb import rpc_pb2
from raftkv.state.apply.alarms import NOSPACE
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.store_hash import hash_store
from raftkv.steps import run_to_end
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import InProcessCluster, InProcessMember


def hash_of(member: InProcessMember) -> int:
    pin = member.node.backend.pin()
    try:
        return run_to_end(hash_store(pin.txn, member.node.backend.tables))
    finally:
        pin.close()


async def test_all_members_have_same_hash(cluster: InProcessCluster) -> None:
    first = cluster.members[0]
    await first.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=600))
    for number in range(30):
        request = rpc_pb2.PutRequest(key=b"key" * (1 + 200 * (number % 3)) + b"%d" % (number % 7), lease=7)
        await cluster.members[number % 3].apply(Kind.PUT, request)
    await first.apply(Kind.DELETE_RANGE, rpc_pb2.DeleteRangeRequest(key=b"key", range_end=b"key4"))
    alarm = rpc_pb2.AlarmRequest(action=rpc_pb2.AlarmRequest.ACTIVATE, memberID=9, alarm=NOSPACE)
    await first.apply(Kind.ALARM, alarm)
    await (await cluster.leader()).apply(Kind.COMPACT, rpc_pb2.CompactionRequest(revision=20))
    followers = await cluster.followers()
    await followers[0].stop()
    await cluster.restart(followers[0])
    await cluster.leader()
    await cluster.converged()
    await until(lambda: not any(member.node.store.compaction.pending for member in cluster.members), "the compactions")
    assert len({hash_of(member) for member in cluster.members}) == 1
    before = hash_of(first)
    await first.apply(Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=7))
    await cluster.converged()
    assert len({hash_of(member) for member in cluster.members} | {before}) == 2
