"""MemberAdd, MemberRemove, MemberUpdate and MemberPromote: their responses, their errors and their effects."""

import re
from collections.abc import Callable

import pytest

from raftkv.pb import rpc_pb2
from tests.e2e.metrics.scrape_support import scrape
from tests.support.cluster import ELECTION_S, Cluster, Member, when_healthy, when_in_sync
from tests.support.member_client import (
    BAD_TRANSFEREE,
    BAD_URLS,
    MEMBER_NOT_FOUND,
    NOT_A_LEARNER,
    NOT_IN_SYNC,
    PEER_URL_EXISTS,
    TOO_MANY_LEARNERS,
    UNHEALTHY,
    Code,
    MemberClient,
    Rejection,
    Stream,
    WatchStream,
    outcome,
    rejected,
)
from tests.support.patience import PATIENCE_S
from tests.support.processes import Program, free_port
from tests.support.waiting import stays_true, wait_until

_PUT_EXPIRES_S = 1.5
NewCluster = Callable[..., Cluster]

_UNKNOWN_ID = 0x7777


def _free_url() -> str:
    return f"http://127.0.0.1:{free_port()}"


def _not_enough_started(program: Program) -> Rejection:
    """G-58: etcd sends UNKNOWN for this error."""
    code = Code.UNKNOWN if program.kind == "etcd" else Code.FAILED_PRECONDITION
    return code, "etcdserver: re-configuration failed due to not enough started members"


def _not_for_learners(program: Program) -> Rejection:
    """G-30: 3.5 and 3.6 use different codes."""
    code = Code.UNAVAILABLE if program.kind == "etcd" else Code.FAILED_PRECONDITION
    return code, "etcdserver: rpc not supported for learner"


def _connected_peers(member: Member) -> float:
    return sum(scrape(member.client_port).samples["etcd_network_active_peers"].values())


def _check_exits_as_removed(member: Member) -> None:
    """CL-34: the process logs the reason and exits with 0, so that a supervisor does not restart it."""
    code = member.wait_exit(PATIENCE_S)
    assert code == 0 or member.program.kind == "etcd", member.tail()
    assert re.search("removed", member.log_text()), member.tail()


# --- adding -------------------------------------------------------------------------------------------------


def test_added_voter_receives_all_data(cluster: Cluster) -> None:
    """CL-01, CL-02, CL-03, CL-07, G-15, F-72, CL-53, RF-65."""
    leader, via = cluster.leader(), cluster.followers()[0]
    for number in range(50):
        leader.client.put(b"k%d" % number, b"v%d" % number)
    old = cluster.wait_same_members()
    newcomer, response = cluster.add("m3", via)
    header = response.header
    assert (header.cluster_id, header.member_id, header.revision) == (via.client.status().header.cluster_id, via.id, 0)
    assert header.raft_term == leader.client.status().raftTerm
    added = response.member
    assert (list(added.peerURLs), added.name, list(added.clientURLs), added.isLearner) == (
        [newcomer.peer_url],
        "",
        [],
        False,
    )
    assert list(response.members) == sorted([*old, added], key=lambda member: member.ID)
    for member in cluster.serving():
        assert list(member.client.members().members) == list(response.members)
    leader.client.put(b"while it is not started")

    newcomer.spawn()
    newcomer.wait_serving()
    members = cluster.wait_same_members()
    assert newcomer.id == added.ID
    assert {each.ID for each in members} == {each.ID for each in response.members}
    assert newcomer.client.value(b"k49") == b"v49"
    newcomer.client.put(b"through the newcomer")
    cluster.wait_same_hash()

    # Its vote counts: the quorum of four voters is three, and it is one of the three.
    cluster.kill9(cluster.others(newcomer, leader)[0])
    leader.client.put(b"with the newcomer's vote")
    cluster.start()
    assert cluster.wait_same_members() == members
    cluster.wait_same_hash()


def test_single_node_cluster_grows_to_three(new_cluster: NewCluster) -> None:
    """CL-24, CL-26, CL-31: with an unstarted second voter there is no quorum until it starts."""
    cluster = new_cluster(1).start()
    (first,) = cluster.members
    first.client.put(b"alone")
    second, _response = cluster.add("m1", first)
    rejection = outcome(lambda: first.client.put(b"no quorum", timeout_s=_PUT_EXPIRES_S))
    assert rejection[0] in {Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE}, rejection
    with rejected(_not_enough_started(cluster.program)):  # one started voter, but the quorum of three is two
        first.client.add_member(_free_url())
    with rejected(_not_enough_started(cluster.program)):  # only a voter that never started would remain
        first.client.remove_member(first.id)
    second.spawn()
    second.wait_serving()
    assert second.client.value(b"alone") == b"v"
    third, _response = cluster.add("m2", second)
    third.spawn()
    third.wait_serving()
    third.client.put(b"three")
    cluster.wait_same_members()
    cluster.wait_same_hash()


def test_member_add_rejections(cluster: Cluster) -> None:
    """CL-20, CL-21, CL-22, CL-24, on the leader and on a follower. The member list does not change."""
    members = cluster.wait_same_members()
    for member in (cluster.leader(), cluster.followers()[0]):
        client = member.client
        for urls in (
            [],
            ["http://127.0.0.1"],
            ["http://127.0.0.1:1/path"],
            ["ftp://127.0.0.1:1"],
            ["127.0.0.1:1"],
            ["nonsense"],
            [_free_url(), "nonsense"],
        ):
            with rejected(BAD_URLS):
                client.add_member(*urls)
        taken = cluster.followers()[1].peer_url
        with rejected(PEER_URL_EXISTS):
            when_healthy(lambda client=client, taken=taken: client.add_member(taken))
        with rejected(PEER_URL_EXISTS):
            client.add_member(_free_url(), taken, learner=True)
    assert cluster.wait_same_members() == members
    cluster.leader().client.add_member(_free_url(), learner=True)
    for member in (cluster.leader(), cluster.followers()[0]):
        with rejected(TOO_MANY_LEARNERS):
            member.client.add_member(_free_url(), learner=True)
    cluster.kill9(cluster.followers()[1])
    for member in cluster.serving():
        wait_until(f"{member.name} has lost the connection", lambda member=member: _connected_peers(member) == 1)
        with rejected(UNHEALTHY):  # three of four would have to be connected
            member.client.add_member(_free_url())
    assert len(cluster.leader().client.members().members) == 4


# --- learners -----------------------------------------------------------------------------------------------


def _check_serves_as_a_learner_only(learner: Member, lease: int) -> None:
    client, no = learner.client, _not_for_learners(learner.program)
    status = client.status()
    assert (status.isLearner, status.header.member_id) == (True, learner.id)
    assert client.value(b"k", serializable=True) == b"v"
    snapshot = client.calls.Maintenance.Snapshot(rpc_pb2.SnapshotRequest(), timeout=PATIENCE_S)
    assert sum(len(part.blob) for part in snapshot) > 32, "MT-14: a learner may be backed up"
    unary: tuple[Callable[[MemberClient], object], ...] = (
        lambda client: client.value(b"k"),
        lambda client: client.put(b"k"),
        lambda client: client.delete(b"k"),
        lambda client: client.txn(rpc_pb2.TxnRequest()),
        lambda client: client.compact(1),
        lambda client: client.grant(60),
        lambda client: client.revoke(lease),
        lambda client: client.time_to_live(lease),
        lambda client: client.leases(),
        lambda client: client.members(),
        lambda client: client.members(linearizable=False),
        lambda client: client.add_member(_free_url()),
        lambda client: client.remove_member(_UNKNOWN_ID),
        lambda client: client.update_member(_UNKNOWN_ID, _free_url()),
        lambda client: client.promote_member(_UNKNOWN_ID),
        lambda client: client.hash_kv(),
        lambda client: client.alarms(),
        lambda client: client.move_leader(_UNKNOWN_ID),
    )
    for call in unary:
        with rejected(no):
            call(client)
    with WatchStream(client, b"k") as watch:
        assert watch.wait_end() == no
    with Stream(client.calls.Lease.LeaseKeepAlive) as keep_alive:
        assert keep_alive.wait_end() == no


def test_learner_is_restricted_until_it_is_promoted(cluster: Cluster) -> None:
    """CL-22, CL-41, CL-42, CL-44, CL-45, F-82, G-30, G-31, MT-41, RF-63."""
    leader, follower = cluster.leader(), cluster.followers()[0]
    leader.client.put(b"k")
    lease = leader.client.grant(3600)
    learner, response = cluster.add("m3", follower, learner=True)
    assert (response.member.isLearner, response.member.name) == (True, "")
    # It was never started. The leader waits almost for the request timeout, so a follower might give up first.
    with rejected(NOT_IN_SYNC):
        leader.client.promote_member(response.member.ID)
    for via in (leader, follower):
        with rejected(NOT_A_LEARNER):
            via.client.promote_member(leader.id)
        with rejected(MEMBER_NOT_FOUND):
            via.client.promote_member(_UNKNOWN_ID)
    learner.spawn()
    learner.wait_serving()
    wait_until("it has the earlier put", lambda: learner.client.value(b"k", serializable=True))
    _check_serves_as_a_learner_only(learner, lease)
    with rejected(BAD_TRANSFEREE):
        leader.client.move_leader(learner.id)
    promoted = when_in_sync(lambda: follower.client.promote_member(learner.id))
    assert (promoted.header.member_id, promoted.header.revision) == (follower.id, 0)
    assert [member.isLearner for member in promoted.members] == [False] * 4
    wait_until("it knows that it is a voter", lambda: not learner.client.status().isLearner)
    assert learner.client.value(b"k") == b"v"
    learner.client.put(b"k2")
    with WatchStream(learner.client, b"k", start_revision=2) as watch:
        watch.wait_created()
        watch.events_until(2)
    with rejected(NOT_A_LEARNER):
        leader.client.promote_member(learner.id)
    cluster.wait_same_members()
    cluster.wait_same_hash()
    leader.client.move_leader(learner.id)
    assert cluster.leader() is learner, "a promoted member can be the leader"


def test_learner_does_not_count_toward_the_quorum(new_cluster: NewCluster) -> None:
    """CL-45: a sole voter keeps accepting writes while its learner is down, unlike with a second voter (CL-26)."""
    cluster = new_cluster(1, failover=True).start()
    (voter,) = cluster.members
    learner, _response = cluster.add("m1", voter, learner=True)
    voter.client.put(b"before it starts")
    learner.spawn()
    learner.wait_serving()
    learner.kill9()
    voter.client.put(b"while it is down")
    cluster.restart(learner)
    value = wait_until("it catches up", lambda: learner.client.value(b"while it is down", serializable=True))
    assert value == b"v"
    # A learner never campaigns (RF-06), and need not notice that the leader is gone.
    leaders = {voter.id, 0}
    voter.kill9()
    stays_true("no other leader is elected", lambda: learner.client.status().leader in leaders, 2.5 * ELECTION_S)


# --- updating -----------------------------------------------------------------------------------------------


def test_member_update_rejections(shared_cluster: Cluster) -> None:
    """CL-40, on the leader and on a follower."""
    cluster = shared_cluster
    members = cluster.wait_same_members()
    for member in (cluster.leader(), cluster.followers()[0]):
        with rejected(MEMBER_NOT_FOUND):
            member.client.update_member(_UNKNOWN_ID, _free_url())
        other = cluster.others(member)[0]
        with rejected(PEER_URL_EXISTS):
            member.client.update_member(member.id, other.peer_url)
        response = member.client.update_member(member.id, member.peer_url)  # its own URL is not a conflict
        assert list(response.members) == members
        assert (response.header.member_id, response.header.revision) == (member.id, 0)
    assert cluster.wait_same_members() == members


@pytest.mark.beyond_etcd("such a URL in a MemberUpdate crashes all members of etcd 3.5.1")
def test_member_update_checks_the_urls(shared_cluster: Cluster) -> None:
    """CL-40 with the syntax rules of CL-20: an unusable URL never enters the Raft log."""
    cluster = shared_cluster
    members = cluster.wait_same_members()
    for member in cluster.members:
        for urls in ([], ["nonsense"], ["http://127.0.0.1"], [_free_url(), "ftp://127.0.0.1:1"]):
            with rejected(BAD_URLS):
                member.client.update_member(member.id, *urls)
    assert cluster.wait_same_members() == members


def test_member_moves_to_another_address(cluster: Cluster) -> None:
    """CL-40, CL-53: its peers find it at the URL that was set before it moved."""
    mover, leader = cluster.followers()[0], cluster.leader()
    port = free_port()
    response = leader.client.update_member(mover.id, f"http://127.0.0.1:{port}")
    announced = {each.ID: list(each.peerURLs) for each in response.members}
    assert announced[mover.id] == [f"http://127.0.0.1:{port}"]
    mover.kill9()
    mover.peer_port, mover.peer_url = port, f"http://127.0.0.1:{port}"
    cluster.restart(mover)
    # With the third member down, the quorum depends on it.
    cluster.kill9(cluster.others(mover, leader)[0])
    leader.client.put(b"with the moved member")
    assert mover.client.value(b"with the moved member") == b"v"
    cluster.start()
    cluster.wait_same_members()


def test_members_stay_reachable_at_their_old_urls_until_they_move(cluster: Cluster) -> None:
    """CL-40: two of three members get new URLs. Neither that nor a restart of the third loses the quorum."""
    leader, movers = cluster.leader(), cluster.followers()
    for mover in movers:
        urls = f"http://127.0.0.1:{free_port()}"
        leader.client.update_member(mover.id, urls)
    cluster.wait_same_members()
    for each in cluster.members:
        each.client.put(b"before", each.name.encode())
    leader.kill9()
    cluster.restart(leader)
    for each in cluster.members:
        each.client.put(b"after", each.name.encode())
    cluster.wait_same_hash()


# --- removing -----------------------------------------------------------------------------------------------


def test_removed_follower_exits_and_cannot_rejoin(cluster: Cluster) -> None:
    """CL-06, CL-07, CL-30, CL-34, G-15, RF-64."""
    leader, (via, victim) = cluster.leader(), cluster.followers()
    leader.client.put(b"k")
    before, victim_id = cluster.wait_same_members(), victim.id
    response = cluster.remove(victim, via)
    assert (response.header.member_id, response.header.revision) == (via.id, 0)
    assert list(response.members) == [member for member in before if victim_id != member.ID]
    _check_exits_as_removed(victim)
    assert list(leader.client.members().members) == list(response.members)
    for member in cluster.members:
        with rejected(MEMBER_NOT_FOUND):
            member.client.remove_member(victim_id)
        with rejected(MEMBER_NOT_FOUND):
            member.client.update_member(victim_id, _free_url())
    # Restarted with its old data, it learns of its removal and exits again.
    victim.spawn()
    _check_exits_as_removed(victim)
    leader.client.put(b"k2")
    cluster.wait_same_hash()

    # With an empty directory at the same address it is a new member with a new id.
    victim.wipe()
    again = when_healthy(lambda: leader.client.add_member(victim.peer_url))
    assert victim_id != again.member.ID
    cluster.admit(victim, again)
    victim.spawn()
    victim.wait_serving()
    assert victim.id == again.member.ID
    assert victim.client.value(b"k2") == b"v"
    cluster.wait_same_members()
    cluster.wait_same_hash()


def test_member_removed_while_down_exits_when_it_restarts(cluster: Cluster) -> None:
    """CL-32, CL-34: it never applied its own removal, but its peers reject it."""
    victim = cluster.followers()[0]
    victim_id = victim.id
    victim.kill9()
    response = cluster.leader().client.remove_member(victim_id)  # allowed immediately, because it is not connected
    assert len(response.members) == 2
    cluster.members.remove(victim)
    victim.spawn()
    _check_exits_as_removed(victim)
    cluster.leader().client.put(b"k")


def test_leader_is_removed_through_a_follower(cluster: Cluster) -> None:
    """CL-35, CL-34: the call succeeds, the leader exits, and another one is elected."""
    leader, follower = cluster.leader(), cluster.followers()[0]
    leader.client.put(b"k")
    response = cluster.remove(leader, follower)
    assert len(response.members) == 2
    _check_exits_as_removed(leader)
    assert cluster.leader() in cluster.members
    follower.client.put(b"k2")
    assert len(cluster.wait_same_members()) == 2
    cluster.wait_same_hash()


def test_member_remove_rejections(cluster: Cluster) -> None:
    """CL-30, CL-32: with one of three members down, only that one can be removed."""
    for member in (cluster.leader(), cluster.followers()[0]):
        with rejected(MEMBER_NOT_FOUND):
            member.client.remove_member(_UNKNOWN_ID)
    away = cluster.followers()[0]
    away_id = away.id
    away.kill9()
    leader, follower = cluster.leader(), cluster.followers()[0]
    for member in (leader, follower):
        for target in (leader, follower):
            with rejected(UNHEALTHY):
                member.client.remove_member(target.id)
    assert [each.ID for each in follower.client.remove_member(away_id).members] == sorted([leader.id, follower.id])
