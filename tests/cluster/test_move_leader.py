"""Leadership transfer, on request and on shutdown."""

from collections.abc import Callable

from raftkv.pb import rpc_pb2
from tests.cluster.cluster_load import ClusterLoad, check_all_members_have, checked_registers
from tests.support.cluster import Cluster
from tests.support.member_client import BAD_TRANSFEREE, NOT_LEADER, Code, rejected
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

_ATTEMPT_EXPIRES_S = 3
NewCluster = Callable[..., Cluster]

_TRANSFER_TOO_SLOW = (Code.UNKNOWN, "etcdserver: request timed out, leader transfer took too long")
_UNKNOWN_ID = 0x7777


def test_move_leader_rejections(shared_cluster: Cluster) -> None:
    """MT-40, MT-41, MT-42."""
    cluster = shared_cluster
    leader, (one, other) = cluster.leader(), cluster.followers()
    term = leader.client.status().raftTerm
    for target in (leader.id, one.id, other.id, _UNKNOWN_ID, 0):
        with rejected(NOT_LEADER):
            one.client.move_leader(target)
    for target in (_UNKNOWN_ID, 0):
        with rejected(BAD_TRANSFEREE):
            leader.client.move_leader(target)
    leader.client.move_leader(leader.id)
    assert cluster.leader() is leader
    assert leader.client.status().raftTerm == term, "nothing happened"


def test_leadership_moves_to_the_given_member(shared_cluster: Cluster) -> None:
    """MT-43, RF-20: the call returns once the target is the leader, and each transfer takes exactly one term."""
    cluster = shared_cluster
    leader = cluster.leader()
    term = leader.client.status().raftTerm
    for round_number in range(4):
        target = cluster.followers()[round_number % 2]
        leader.client.move_leader(target.id)
        assert leader.client.status().leader == target.id, "the call returned before the leader had changed"
        assert cluster.leader() is target
        leader = target
        for member in cluster.members:
            member.client.put(b"%d-%s" % (round_number, member.name.encode()))
        assert leader.client.status().raftTerm == term + round_number + 1
    cluster.wait_same_hash()


def test_transfers_under_load_lose_nothing(cluster: Cluster) -> None:
    """MT-44, G-54: a concurrent proposal is rejected or applied once, and reads stay linearizable."""
    with ClusterLoad(cluster.members, "moves") as load, checked_registers(cluster.members):
        load.wait_more(50)
        for round_number in range(4):
            leader = cluster.leader()
            leader.client.move_leader(cluster.others(leader)[round_number % 2].id)
            load.wait_more(30)
    check_all_members_have(cluster, load.history)


def test_leader_transfers_leadership_before_it_exits(cluster: Cluster) -> None:
    """RF-20, RF-23: the successor is in place at the exit, without waiting for an election timeout."""
    leader = cluster.leader()
    with ClusterLoad(cluster.others(leader), "shutdown") as load:
        load.wait_more(50)
        leader.terminate()
        assert any(member.client.status().leader == member.id for member in cluster.serving())
        # Without a transfer, both would have found the leader gone.
        assert not all("starting an election early" in member.log_text() for member in cluster.serving())
        load.wait_more(50)
    cluster.start()
    check_all_members_have(cluster, load.history)


def test_transfer_to_a_paused_member_times_out(cluster: Cluster) -> None:
    """MT-43, MT-44, RF-21: the leader aborts the transfer after an election timeout, and the caller gets an error."""
    leader, (target, other) = cluster.leader(), cluster.followers()
    target.pause()
    move = leader.client.calls.Maintenance.MoveLeader.future(
        rpc_pb2.MoveLeaderRequest(targetID=target.id), timeout=PATIENCE_S
    )
    wait_until("the leader accepts writes again", lambda: leader.client.put(b"k", timeout_s=_ATTEMPT_EXPIRES_S))
    assert other.client.value(b"k") == b"v"
    if cluster.program.kind == "etcd":  # etcd waits as long as its client does
        move.cancel()
    else:
        error = move.exception()
        assert (error.code(), error.details()) == _TRANSFER_TOO_SLOW
    assert cluster.leader() is leader
    target.resume()
    # TimeoutNow may still be in its socket buffer, in which case it now becomes the leader.
    wait_until("it serves again", lambda: target.client.value(b"k") == b"v")
