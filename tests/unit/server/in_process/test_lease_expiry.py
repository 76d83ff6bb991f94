"""Expiry waits for renewals that are in flight, but not for those that have failed."""

from __future__ import annotations

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.errors import NotPrimaryLessor, RequestTimedOut
from raftkv.state.apply.batch import Kind
from tests.support.async_waiting import until
from tests.unit.server.in_process.support import NO_TIMEOUT, MakeCluster


async def test_leases_expire_after_a_renewal_has_failed(make_cluster: MakeCluster) -> None:
    cluster = make_cluster(*NO_TIMEOUT)
    await cluster.start_with_priorities(0, 0, 0)
    leader = await cluster.leader()
    node = leader.node

    def renew_and_time_out(done) -> None:
        body = rpc_pb2.LeaseKeepAliveRequest(ID=7).SerializeToString()
        node.leader_calls.call(peer_pb2.ForwardRequest.KEEP_ALIVE, body, done, None)
        # The round that would confirm the leader fails before any follower can respond.
        node.reads.maybe_start(node.now())
        node.reads.on_tick(node.now(), timeout_s=0.0, error=RequestTimedOut())

    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=7, TTL=600))
    with pytest.raises(NotPrimaryLessor):
        await leader.call(renew_and_time_out)

    # A new lease, so that its deadline is after the failure on any machine.
    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=8, TTL=1))
    await until(lambda: 8 not in node.lessor, "the lease that nobody renews has expired")
    assert 7 in node.lessor
