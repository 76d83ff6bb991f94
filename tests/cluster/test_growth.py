"""Membership changes under load lose no acknowledged write and cause no stale read."""

from functools import partial

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.support.cluster import Cluster, Member, when_in_sync
from tests.support.waiting import wait_until

_WRITES = 50


def _start_joined(member: Member) -> Member:
    member.spawn()
    member.wait_serving()
    return member


def _remove(cluster: Cluster, member_id: int) -> bool:
    """Idempotent, because an election may fail a request that was applied."""
    client = cluster.leader().client
    if member_id in {each.ID for each in client.members().members}:
        client.remove_member(member_id)
    return True


def _add(cluster: Cluster, peer_url: str) -> rpc_pb2.MemberAddResponse:
    """Idempotent, like `_remove`."""
    client = cluster.leader().client
    members = client.members().members
    if any(peer_url in each.peerURLs for each in members):
        return rpc_pb2.MemberAddResponse(members=members)
    return client.add_member(peer_url)


def test_add_promote_and_remove_under_load(cluster: Cluster) -> None:
    """CL-06, CL-24, CL-35, CL-42, CL-53, F-70, RF-63: add a voter, add and promote a learner, remove a follower, remove
    the leader, and restart all members."""
    first = list(cluster.members)
    with ClusterLoad(first, "changes") as load, checked_registers(first):
        load.wait_more(_WRITES)
        voter, _response = cluster.add("m3", cluster.followers()[0])
        load.wait_more(_WRITES)  # four voters, three started
        _start_joined(voter)
        load.wait_more(_WRITES)
        learner, _response = cluster.add("m4", cluster.leader(), learner=True)
        _start_joined(learner)
        when_in_sync(lambda: cluster.others(learner)[0].client.promote_member(learner.id))
        load.wait_more(_WRITES)
        leaver = next(member for member in first if member is not cluster.leader())
        cluster.remove(leaver, cluster.leader())
        leaver.wait_exit()
        load.wait_more(_WRITES)
        leader = cluster.leader()
        cluster.remove(leader, leader)
        leader.wait_exit()
        cluster.leader()
        load.wait_more(_WRITES)
    members = cluster.wait_same_members()
    assert len(members) == 3
    cluster.kill9(*cluster.members)
    assert cluster.start().wait_same_members() == members
    check_all_members_have(cluster, load.history)


def test_every_member_is_replaced_under_load(failover_cluster: Cluster) -> None:
    """RF-72, CL-06: each member in turn is killed, removed, and replaced by one with an empty directory."""
    cluster, first = failover_cluster, list(failover_cluster.members)
    with ClusterLoad(first, "replace") as load:
        for number, old in enumerate(first):
            load.wait_more(_WRITES)
            old_id = old.id
            old.kill9()
            wait_until("it is removed", partial(_remove, cluster, old_id))
            cluster.members.remove(old)
            new = cluster.new_member(f"n{number}")
            cluster.admit(new, wait_until("its replacement is added", partial(_add, cluster, new.peer_url)))
            assert _start_joined(new).id != old_id
            wait_until("it serves as a voter", lambda new=new: new.client.put(b"through the new member"))
            if number + 1 < len(first):
                load.wait_more(_WRITES)
        load.stop()
    members = cluster.wait_same_members()
    assert {member.name for member in members} == {"n0", "n1", "n2"}
    check_all_members_have(cluster, load.history)
