"""Expiry waits for renewals in flight, but not for failed ones, and never hits a new lease with the same id."""

from __future__ import annotations

from unittest.mock import patch

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.cluster import lease_checkpoints
from raftkv.server.consensus.batcher import Batcher
from raftkv.server.errors import NotPrimaryLessor, RequestTimedOut
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from tests.support.async_waiting import until
from tests.support.patience import PATIENCE_S
from tests.unit.server.in_process.support import NO_TIMEOUT, Api, InProcessCluster, InProcessMember, MakeCluster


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


LEASE = 7


async def with_lease(make_cluster: MakeCluster) -> tuple[InProcessCluster, InProcessMember, InProcessMember]:
    """The cluster, its leader, and a follower."""
    cluster = make_cluster(*NO_TIMEOUT)
    await cluster.start_with_priorities(0, 0, 0)
    leader = await cluster.leader()
    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=600))
    return cluster, leader, (await cluster.followers())[0]


def run_out(leader: InProcessMember) -> None:
    """The timer of the lease ends now, and the leader notices."""
    node = leader.node
    node.lessor._started_clock(node.now())._start(node.lessor._leases[LEASE], node.now(), 0)
    node.lease_keeper._last_scan_s = 0.0
    node.lease_keeper.on_tick(node.now())
    assert node.proposals.queued


def grant_again(member: InProcessMember) -> None:
    """Proposes both requests, without waiting for them."""
    revoke, grant = rpc_pb2.LeaseRevokeRequest(ID=LEASE), rpc_pb2.LeaseGrantRequest(ID=LEASE, TTL=900)
    for kind, request in ((Kind.LEASE_REVOKE, revoke), (Kind.LEASE_GRANT, grant)):
        member.node.propose(kind, request.SerializeToString(), lambda _context, _result: None, None)


def has_new_lease(member: InProcessMember) -> bool:
    return LEASE in member.node.lessor and member.node.lessor.ttl_s(LEASE) == 900


@pytest.mark.sources
@pytest.mark.parametrize("grant_is", ["queued", "in the log", "applied"])
async def test_expiry_spares_a_new_lease_with_the_same_id(make_cluster: MakeCluster, grant_is: str) -> None:
    """`grant_is`: at the leader, when the expiry would enter the log."""
    cluster, leader, follower = await with_lease(make_cluster)
    if grant_is == "queued":
        grant_again(leader)
        run_out(leader)
    elif grant_is == "in the log":
        leader.stall_apply()
        grant_again(follower)
        await until(lambda: has_new_lease(follower), "it is granted")
        run_out(leader)
        await until(lambda: not leader.node.proposals.queued, "the leader has made a batch")
        leader.resume_apply()
    else:
        leader.node.apply_queue.pause()
        run_out(leader)
        grant_again(follower)
        await until(lambda: has_new_lease(follower), "it is granted")
        with patch.object(Batcher, "propose"):
            leader.node.apply_queue.resume()
            await until(lambda: has_new_lease(leader), "the leader has applied that")
    await leader.put(b"after")
    await cluster.converged()
    assert all(map(has_new_lease, cluster.members))
    assert leader.node.proposals.failed == 0

    run_out(leader)
    await until(lambda: LEASE not in follower.node.lessor, "the new lease expires in its turn")


async def test_leader_that_lags_expires_a_lease_while_another_is_revoked(make_cluster: MakeCluster) -> None:
    _, leader, follower = await with_lease(make_cluster)
    leader.stall_apply()
    await follower.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=8, TTL=600))
    await follower.apply(Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=8))
    run_out(leader)
    await until(lambda: LEASE not in follower.node.lessor, "it has expired")
    leader.resume_apply()


@pytest.mark.parametrize("is_granted_again", [True, False])
async def test_checkpoint_is_only_that_of_its_own_lease(
    make_cluster: MakeCluster, monkeypatch: pytest.MonkeyPatch, is_granted_again: bool
) -> None:
    """The follower shows what it would give the lease if the leader failed before it has applied the checkpoint."""
    _, leader, follower = await with_lease(make_cluster)
    node = leader.node
    monkeypatch.setattr(lease_checkpoints, "MAX_WRITE_S", PATIENCE_S)
    leader.stall_apply()
    if is_granted_again:
        grant_again(follower)
        await until(lambda: has_new_lease(follower), "it is granted")
    node.lessor._started_clock(node.now())._start(node.lessor._leases[LEASE], node.now() + 300, 600)
    node._lease_checkpoints._on_confirmed(node.now(), Response(1))
    await until(lambda: follower.node.applier.index == node.rawnode.last_index, "the follower has applied the round")
    assert follower.node.lessor.has_checkpoint(LEASE) != is_granted_again
    leader.resume_apply()


async def test_list_of_leases_has_every_acknowledged_grant(make_cluster: MakeCluster) -> None:
    """L-34."""
    cluster, leader, follower = await with_lease(make_cluster)
    await cluster.converged()
    follower.stall_apply()
    await leader.apply(Kind.LEASE_GRANT, rpc_pb2.LeaseGrantRequest(ID=8, TTL=600))
    call = Api(follower).call("etcdserverpb.Lease/LeaseLeases", rpc_pb2.LeaseLeasesRequest())
    await leader.put(b"meanwhile")
    follower.resume_apply()
    (reply,) = await until(lambda: call.replies, "it responds")
    assert [each.ID for each in rpc_pb2.LeaseLeasesResponse.FromString(reply).leases] == [LEASE, 8]
