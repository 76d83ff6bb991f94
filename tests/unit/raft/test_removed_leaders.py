"""Removed leaders: the remaining members continue without them, however few they are (RF-61, CL-35)."""

from __future__ import annotations

from collections.abc import Callable

import pytest

from raftkv.raft.types import ConfChange, ConfChangeType, ConfState, Message, MessageType
from tests.unit.raft.cluster import Cluster, Member

MAX_TICKS = 200


class LossyCluster(Cluster):
    """Voters, then learners. `loses` decides which messages are lost."""

    def __init__(self, voters: int, learners: int = 0) -> None:
        ids = range(1, voters + learners + 1)
        super().__init__(ids, ConfState(tuple(ids[:voters]), tuple(ids[voters:])), bootstrapped=True)
        self.loses: Callable[[Message], bool] = lambda _message: False
        self.members[1].node.campaign()
        self.settle()

    def deliver(self, message: Message) -> bool:
        return not self.loses(message) and super().deliver(message)

    def elect(self) -> Member:
        """Let time pass until a member of the cluster leads."""
        for _ in range(MAX_TICKS):
            leader = self.leader()
            if leader is not None and leader.id in leader.conf.voters and leader.node.applied == leader.node.last_index:
                return leader
            for member in self.members.values():
                if member.up:
                    member.node.tick()
            self.settle()
        raise AssertionError("no member leads")

    def remove(self, leaver: Member) -> None:
        leader = self.elect()
        leader.node.propose_conf_change(ConfChange(ConfChangeType.REMOVE, leaver.id))
        self.settle()

    def knows(self, member: Member, leaver: Member) -> bool:
        return leaver.id not in (*member.conf.voters, *member.conf.learners)

    @property
    def running(self) -> list[Member]:
        return [member for member in self.members.values() if member.up]


@pytest.mark.parametrize("learners", [0, 1])
@pytest.mark.parametrize("voters", [2, 3, 4, 5, 7])
def test_leaders_can_be_removed_until_one_voter_is_left(voters: int, learners: int) -> None:
    cluster = LossyCluster(voters, learners)
    for _ in range(voters - 1):
        leaver = cluster.elect()
        cluster.remove(leaver)
        assert not leaver.node.is_leader
        assert all(cluster.knows(each, leaver) for each in cluster.running), "before it leaves, all know"
        leaver.crash()
    last = cluster.elect()
    last.node.propose([b"alone"])
    cluster.settle()
    assert last.state[-1][2] == b"alone"
    assert last.conf.voters == (last.id,)


@pytest.mark.parametrize("voters", [2, 3, 5])
def test_next_leader_is_elected_immediately(voters: int) -> None:
    """Without waiting for an election timeout, because no client can write in that time."""
    cluster = LossyCluster(voters)
    leaver = cluster.elect()
    cluster.remove(leaver)
    leaver.crash()
    for member in cluster.running:
        member.node.tick()
    cluster.settle()
    leader = cluster.leader()
    assert leader is not None
    assert leader.conf.voters[0] == leader.id


def test_follower_learns_that_it_was_removed() -> None:
    """A client of that follower waits for the response."""
    cluster = LossyCluster(3)
    cluster.remove(cluster.members[2])
    assert cluster.knows(cluster.members[2], cluster.members[2])


@pytest.mark.parametrize("voters", [2, 3, 4, 5, 7])
def test_vote_responses_show_that_the_removal_is_committed(voters: int) -> None:
    """The removed leader sends nothing, but it still responds."""
    cluster = LossyCluster(voters)
    leaver = cluster.elect()
    cluster.loses = lambda message: message.sender == leaver.id and cluster.knows(leaver, leaver)
    cluster.remove(leaver)
    others = [each for each in cluster.running if each is not leaver]
    assert cluster.knows(leaver, leaver)
    assert not any(cluster.knows(each, leaver) for each in others)
    responses = (MessageType.VOTE_RESP, MessageType.PRE_VOTE_RESP)
    cluster.loses = lambda message: message.sender == leaver.id and message.type not in responses
    assert cluster.elect() is not leaver
    cluster.settle()


def test_slow_follower_may_be_half_of_the_remaining_members() -> None:
    """It gets nothing until the leader has gone, and is needed then."""
    cluster = LossyCluster(3)
    leaver, quick, slow = (cluster.members[each] for each in (1, 2, 3))
    cluster.loses = lambda message: message.to == slow.id
    leaver.node.propose([b"x"])
    cluster.remove(leaver)
    assert cluster.knows(quick, leaver)
    assert not cluster.knows(slow, leaver)
    leaver.crash()
    cluster.loses = lambda _message: False
    assert cluster.elect() is quick
    cluster.settle()
    assert cluster.knows(slow, leaver)


def test_vote_response_tells_the_candidate_that_the_quorum_is_smaller() -> None:
    """Of 4 voters, the leader is removed and another one is disconnected. The two others are a quorum of the new
    configuration, but not of the old one."""
    cluster = LossyCluster(4)
    leaver, informed, candidate, away = (cluster.members[each] for each in (1, 2, 3, 4))
    cluster.loses = lambda message: message.to != informed.id and cluster.knows(leaver, leaver)
    cluster.remove(leaver)
    assert (cluster.knows(informed, leaver), cluster.knows(candidate, leaver)) == (True, False)
    leaver.crash()
    away.crash()
    cluster.loses = lambda _message: False
    for _ in range(MAX_TICKS):
        candidate.node.tick()
        cluster.settle()
    assert candidate.node.is_leader
