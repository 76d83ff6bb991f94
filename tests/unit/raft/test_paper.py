"""Rules of the Raft paper and the thesis, each as a test of a single node.

The scripts in tests/unit/raft/scripts test what needs several nodes.
"""

from __future__ import annotations

import random
from typing import Any

import pytest

from raftkv.raft.config import Config
from raftkv.raft.errors import BadMessage, ProposalDropped, WalCorrupt
from raftkv.raft.raft import APPENDS_PER_ACK
from raftkv.raft.rawnode import RawNode
from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import (
    ConfChange,
    ConfChangeType,
    ConfState,
    Entry,
    HardState,
    Message,
    MessageType,
    Ready,
    Role,
    Snapshot,
)
from tests.unit.raft.cluster import three

T = MessageType


class Solo:
    """Node 1 of voters 1..n. Its disk saves immediately unless a test says otherwise."""

    def __init__(self, voters: int = 3, log: tuple[int, ...] = (), **options: Any) -> None:
        hard = options.pop("hard", HardState(max(log, default=0)))
        self.storage = MemoryStorage(hard, ConfState(tuple(range(1, voters + 1))))
        self.storage.append([Entry(term, index) for index, term in enumerate(log, start=1)])
        options.setdefault("pre_vote", False)
        options.setdefault("check_quorum", False)
        self.node = RawNode(Config(id=1, **options), self.storage, random.Random(1))
        self.before_sync: list[Message] = []
        self.after_sync: list[Message] = []
        self.applied: list[Entry] = []

    def save(self, ready: Ready) -> None:
        if ready.snapshot is not None:
            self.storage.apply_snapshot(ready.snapshot)
        self.storage.append(ready.entries)
        if ready.hard_state is not None:
            self.storage.set_hard_state(ready.hard_state)
        self.node.advance_append(ready)

    def settle(self) -> None:
        while self.node.has_ready():
            ready = self.node.ready()
            self.before_sync += ready.messages
            self.save(ready)
            self.after_sync += ready.messages_after_sync
            self.applied += ready.committed_entries
            if ready.committed_entries:
                self.node.advance_apply(ready.committed_entries[-1].index)

    def step(self, kind: MessageType, sender: int = 2, **fields: Any) -> list[Message]:
        """Handle a message, and return the responses."""
        self.before_sync, self.after_sync = [], []
        self.node.step(Message(kind, 1, sender, **fields))
        self.settle()
        return self.before_sync + self.after_sync

    def lead(self, *followers: int) -> None:
        self.node.campaign()
        self.settle()
        for sender in followers or (2,):
            self.step(T.VOTE_RESP, sender, term=self.node.term)
        assert self.node.is_leader


@pytest.mark.parametrize("lead", [False, True])
def test_newer_term_makes_every_role_a_follower(lead: bool) -> None:
    """Paper §5.1: if a candidate or leader discovers that its term is out of date, it reverts to follower."""
    solo = Solo()
    if lead:
        solo.lead()
    else:
        solo.node.campaign()
        solo.settle()
    solo.step(T.APP, term=9)
    assert (solo.node.status().role, solo.node.term, solo.node.lead) == (Role.FOLLOWER, 9, 2)


def test_messages_of_an_old_term_are_rejected() -> None:
    """Paper §5.1: a server that receives a request with a stale term rejects it."""
    solo = Solo(log=(3,))
    assert solo.step(T.APP, term=2, index=1, log_term=3, entries=[Entry(2, 2)]) == []
    assert solo.node.status().last_index == 1


@pytest.mark.parametrize("check_quorum", [True, False])
def test_leader_of_an_older_term_learns_the_newer_one(check_quorum: bool) -> None:
    """RF-10."""
    solo = Solo(log=(3,), check_quorum=check_quorum)
    responses = [(m.type, m.term) for m in solo.step(T.HEARTBEAT, term=2)]
    assert responses == ([(T.HEARTBEAT_RESP, 3)] if check_quorum else [])


def test_follower_campaigns_after_the_randomized_election_timeout() -> None:
    """Paper §5.2: election timeouts are chosen from a fixed interval; here [election_ticks, 2x)."""
    seen = set()
    for seed in range(60):
        node = RawNode(
            Config(id=1, pre_vote=False),
            MemoryStorage(conf_state=ConfState((1, 2, 3))),
            random.Random(seed),
        )
        ticks = 0
        while node.status().role is Role.FOLLOWER:
            node.tick()
            ticks += 1
        seen.add(ticks)
    assert seen == set(range(10, 20))


@pytest.mark.parametrize(
    ("responses", "role"),
    [
        ([True], Role.CANDIDATE),
        ([True, True], Role.LEADER),
        ([True, False, False], Role.CANDIDATE),
        ([False, False, False], Role.FOLLOWER),
    ],
)
def test_a_majority_of_votes_wins(responses: list[bool], role: Role) -> None:
    """Paper §5.2: a candidate wins if it receives votes from a majority of the full cluster."""
    solo = Solo(voters=5)
    solo.node.campaign()
    solo.settle()
    for sender, granted in enumerate(responses, start=2):
        solo.step(T.VOTE_RESP, sender, term=1, reject=not granted)
    assert solo.node.status().role is role


def test_only_the_first_candidate_of_a_term_gets_the_vote() -> None:
    """Paper §5.2; RF-01. A repeated request is granted again, since the first response may be lost."""
    solo = Solo()
    granted = [not solo.step(T.VOTE, sender, term=1)[0].reject for sender in (2, 3, 2)]
    assert granted == [True, False, True]


@pytest.mark.parametrize(
    ("mine", "index", "term", "granted"),
    [
        ((1,), 1, 1, True),
        ((1,), 1, 2, True),
        ((1, 1), 1, 1, False),
        ((1, 1), 1, 2, True),
        ((2,), 9, 1, False),
    ],
)
def test_vote_needs_a_log_that_is_at_least_as_up_to_date(
    mine: tuple[int, ...], index: int, term: int, granted: bool
) -> None:
    """Paper §5.4.1: the log with the later last term is more up to date; with equal terms, the longer one."""
    solo = Solo(log=mine)
    response = solo.step(T.VOTE, term=3, index=index, log_term=term)
    assert response[0].reject is not granted


def test_votes_and_vote_requests_are_sent_after_the_save() -> None:
    """Thesis §3.8: servers must persist before responding. This holds for vote requests too: after a crash, the
    candidate must not use the same term again with another log."""
    solo = Solo()
    solo.node.step(Message(T.VOTE, 1, 2, term=1))
    ready = solo.node.ready()
    assert (ready.messages, [m.type for m in ready.messages_after_sync]) == ([], [T.VOTE_RESP])
    assert (ready.hard_state, ready.must_sync) == (HardState(1, 2, 0), True)
    candidate = Solo()
    candidate.node.campaign()
    ready = candidate.node.ready()
    assert (ready.messages, [m.type for m in ready.messages_after_sync]) == ([], [T.VOTE, T.VOTE])


def test_own_vote_counts_once_it_is_on_disk() -> None:
    solo = Solo()
    solo.node.campaign()
    ready = solo.node.ready()
    solo.node.step(Message(T.VOTE_RESP, 1, 2, term=1))
    assert not solo.node.is_leader
    solo.save(ready)
    assert solo.node.is_leader


def test_own_vote_of_an_earlier_election_does_not_count() -> None:
    """The save of the vote in term 1 finishes when the node campaigns in term 2 already."""
    solo = Solo(voters=1)
    solo.node.campaign()
    first = solo.node.ready()
    solo.node.campaign()
    second = solo.node.ready()
    solo.save(first)
    assert solo.node.status().role is Role.CANDIDATE
    solo.save(second)
    assert (solo.node.is_leader, solo.node.term) == (True, 2)


def test_new_leader_sends_appends_immediately() -> None:
    """Paper §5.2: a new leader sends messages to all others to establish its authority. RF-07: they have an empty
    entry."""
    solo = Solo(log=(1,))
    solo.lead()
    appends = [m for m in solo.before_sync if m.type is T.APP]
    assert [(m.to, m.index, m.log_term, m.entries) for m in appends] == [
        (2, 1, 1, [Entry(2, 2)]),
        (3, 1, 1, [Entry(2, 2)]),
    ]


def test_appends_to_a_slow_follower_increase_with_each_acknowledgement() -> None:
    """Thesis §10.2.2. A burst that fills the whole window would block the leader for too long."""
    solo = Solo(log=(1,) * 40, max_size_per_msg=1, max_inflight_msgs=16)
    solo.lead()
    sent = [solo.step(T.APP_RESP, 3, term=2, index=40, reject=True, hint=0)]  # it has nothing
    acknowledged = 0
    while acknowledged < 41:
        acknowledged += 1
        appends = [m for m in solo.step(T.APP_RESP, 3, term=2, index=acknowledged) if m.type is T.APP and m.to == 3]
        assert len([m for m in appends if m.entries]) <= APPENDS_PER_ACK
        sent.append(appends)
    indexes = [entry.index for messages in sent for m in messages if m.to == 3 for entry in m.entries]
    assert indexes == list(range(1, 42)), "each once, in order, and all of them"
    sizes = [sum(len(m.entries) for m in messages if m.to == 3) for messages in sent]
    in_flight = [sum(sizes[: responses + 1]) - responses for responses in range(len(sizes))]
    assert max(in_flight) == 16, "it grows to what may be in flight"


@pytest.mark.parametrize(
    ("theirs", "expected_log", "reject"),
    [
        ((1, 1, [Entry(1, 2)]), [1, 1], False),
        ((2, 1, [Entry(2, 3)]), [1, 1, 2], False),
        ((1, 1, [Entry(2, 2)]), [1, 2], False),
        ((2, 2, [Entry(2, 3)]), [1, 1, 1], True),
        ((3, 1, []), [1, 1, 1], False),
        ((7, 2, [Entry(2, 8)]), [1, 1, 1], True),
    ],
)
def test_follower_checks_the_previous_entry_and_removes_conflicts(
    theirs: tuple[int, int, list[Entry]], expected_log: list[int], reject: bool
) -> None:
    """Paper §5.3: reject an append if the entry before it is missing; delete a conflicting entry and all that follow
    it. A late, short append must not delete anything."""
    solo = Solo(log=(1, 1, 1))
    index, log_term, new = theirs
    response = solo.step(T.APP, term=2, index=index, log_term=log_term, entries=new)
    terms = [e.term for e in solo.storage.entries(1, solo.node.status().last_index + 1, 1 << 20)]
    keeps_tail = not reject and theirs == (1, 1, [Entry(1, 2)])
    assert terms == ([1, 1, 1] if keeps_tail else expected_log)
    assert response[-1].reject is reject


def test_only_entries_of_the_current_term_are_committed_by_counting() -> None:
    """Paper §5.4.2, figure 8."""
    solo = Solo(log=(1, 2))
    solo.lead()
    solo.step(T.APP_RESP, 2, term=3, index=2)
    assert solo.node.committed == 0
    solo.step(T.APP_RESP, 2, term=3, index=3)
    assert solo.node.committed == 3


def test_leader_counts_its_own_copy_after_the_save() -> None:
    """Thesis §10.2.1; RF-40."""
    solo = Solo(voters=1)
    solo.node.campaign()
    solo.settle()
    solo.node.propose([b"a"])
    ready = solo.node.ready()
    assert (solo.node.committed, ready.must_sync, ready.needs_save) == (1, True, True)
    solo.save(ready)
    assert solo.node.committed == 2


def test_committed_entries_are_applied_once_they_are_on_this_disk() -> None:
    """A follower may know that an entry is committed while its own disk is still writing it."""
    solo = Solo()
    solo.node.step(Message(T.APP, 1, 2, term=1, entries=[Entry(1, 1, data=b"a")], commit=1))
    ready = solo.node.ready()
    assert (solo.node.committed, ready.committed_entries) == (1, [])
    solo.save(ready)
    assert solo.node.ready().committed_entries == [Entry(1, 1, data=b"a")]


def test_commit_index_alone_is_saved_later_and_without_a_sync() -> None:
    """RF-41."""
    solo = Solo(voters=1)
    solo.node.campaign()
    solo.settle()
    solo.node.propose([b"a"])
    solo.save(solo.node.ready())
    ready = solo.node.ready()
    assert (ready.hard_state, ready.needs_save) == (None, False)
    solo.node.advance_apply(2)
    assert not solo.node.has_ready()
    solo.node.tick()
    ready = solo.node.ready()
    assert (ready.hard_state, ready.needs_save, ready.must_sync) == (HardState(1, 1, 2), True, False)


def committed_change(**options: Any) -> Solo:
    """A lone voter has committed entry 2 and a membership change, entry 3, and has applied neither."""
    solo = Solo(voters=1, **options)
    solo.node.campaign()
    solo.settle()
    solo.node.propose([b"a"])
    solo.node.propose_conf_change(ConfChange(ConfChangeType.ADD_LEARNER, 2))
    solo.save(solo.node.ready())
    solo.node.tick()
    return solo


def test_a_membership_change_is_applied_when_its_commit_is_on_disk() -> None:
    """RF-61. Otherwise a power cut brings back the vote of a member that was removed, and whose machine is gone."""
    solo = committed_change()
    assert solo.node.has_ready()
    ready = solo.node.ready()
    assert [entry.index for entry in ready.committed_entries] == [2, 3]
    assert (ready.hard_state, ready.must_sync, ready.apply_after_save) == (HardState(1, 1, 3), True, True)


def test_a_commit_that_was_saved_without_a_sync_is_saved_again_for_a_membership_change() -> None:
    """RF-61."""
    solo = committed_change(max_committed_size_per_ready=1)
    first = solo.node.ready()
    assert [entry.index for entry in first.committed_entries] == [2]
    assert (first.hard_state, first.must_sync, first.apply_after_save) == (HardState(1, 1, 3), False, False)
    solo.save(first)
    solo.node.advance_apply(2)
    second = solo.node.ready()
    assert [entry.index for entry in second.committed_entries] == [3]
    assert (second.hard_state, second.must_sync, second.apply_after_save) == (HardState(1, 1, 3), True, True)


def test_acknowledgement_waits_for_earlier_saves() -> None:
    """A repeated append changes nothing, but its acknowledgement covers entries that are still being saved."""
    solo = Solo()
    append = Message(T.APP, 1, 2, term=1, entries=[Entry(1, 1)])
    solo.node.step(append)
    first = solo.node.ready()
    solo.node.step(append)
    second = solo.node.ready()
    assert (second.messages, second.needs_save, second.must_sync) == ([], True, False)
    assert [m.index for m in second.messages_after_sync] == [1]
    solo.save(first)
    solo.save(second)
    solo.node.step(append)
    third = solo.node.ready()
    assert ([m.index for m in third.messages], third.needs_save) == ([1], False)


def test_saves_must_finish_in_order() -> None:
    solo = Solo(voters=1)
    solo.node.campaign()
    solo.settle()
    solo.node.propose([b"a"])
    solo.node.ready()
    solo.node.propose([b"b"])
    second = solo.node.ready()
    with pytest.raises(AssertionError):
        solo.node.advance_append(second)


def test_interrupted_save_does_not_lower_the_term() -> None:
    """Entries of term 5 were saved, but not the hard state after them. So no vote or acknowledgement of term 5 was
    sent."""
    solo = Solo(log=(1, 5), hard=HardState(1, 3, 0))
    status = solo.node.status()
    assert (status.term, status.vote) == (5, 0)
    assert solo.node.ready().hard_state == HardState(5, 0, 0)


def test_follower_defends_its_leader_except_in_a_transfer() -> None:
    """Thesis §4.2.3; RF-03."""
    for transfer in (False, True):
        solo = Solo(check_quorum=True)
        solo.step(T.HEARTBEAT, 2, term=1)
        responses = solo.step(T.VOTE, 3, term=2, index=9, log_term=1, transfer=transfer)
        assert bool(responses) is transfer


def test_pre_vote_changes_neither_term_nor_vote() -> None:
    """Thesis §9.6; RF-02. A granted pre-vote has the term of the possible election, a rejected one has the voter's own
    term."""
    solo = Solo(log=(1,))
    (grant,) = solo.step(T.PRE_VOTE, 2, term=7, index=1, log_term=1)
    (rejection,) = solo.step(T.PRE_VOTE, 3, term=7)
    assert (grant.reject, grant.term, rejection.reject, rejection.term) == (False, 7, True, 1)
    assert (solo.node.term, solo.node.status().vote) == (1, 0)


def test_vote_response_has_the_commit_index() -> None:
    solo = Solo(log=(1, 1))
    solo.node.campaign()
    solo.settle()
    solo.step(T.VOTE_RESP, 2, term=2, reject=True, commit=1, log_term=1)
    assert solo.node.committed == 1
    solo.step(T.VOTE_RESP, 3, term=2, reject=True, commit=2, log_term=7)
    assert solo.node.committed == 1


def test_sole_voter_serves_reads_after_its_first_commit() -> None:
    """RF-32, RF-30: after a restart, the commit index on disk may be lower than that of earlier reads."""
    solo = Solo(voters=1, log=(1, 1))
    solo.node.campaign()
    solo.save(solo.node.ready())
    assert solo.node.read_index(b"r")
    early = solo.node.ready()
    assert early.read_states == []
    solo.save(early)
    assert [(r.index, r.context) for r in solo.node.ready().read_states] == [(3, b"r")]


def test_pending_reads_are_limited() -> None:
    solo = Solo(max_pending_reads=2)
    solo.lead()
    assert [solo.node.read_index(b"%d" % k) for k in range(3)] == [True, True, False]
    solo.step(T.APP_RESP, 2, term=1, index=1)
    assert not solo.node.read_index(b"3")
    assert solo.node.status().pending_reads == 2


def test_late_response_of_an_old_round_is_ignored() -> None:
    """RF-33."""
    solo = Solo()
    solo.lead()
    solo.step(T.APP_RESP, 2, term=1, index=1)
    solo.node.read_index(b"a")
    solo.step(T.HEARTBEAT_RESP, 2, term=1, round=1)
    solo.node.read_index(b"b")
    solo.step(T.HEARTBEAT_RESP, 2, term=1, round=1)
    assert solo.node.status().pending_reads == 1


@pytest.mark.parametrize(
    ("voters", "has_committed", "responds"), [(3, True, True), (2, True, True), (4, True, False), (3, False, False)]
)
def test_read_in_the_leaders_term_needs_no_round_if_the_two_are_a_quorum(voters, has_committed, responds):
    solo = Solo(voters=voters)
    solo.lead(*range(2, voters + 1))
    for voter in range(2, voters + 1) if has_committed else ():
        solo.step(T.APP_RESP, voter, term=1, index=1)
    sent = solo.step(T.READ_INDEX, 2, term=1, context=b"r")
    assert ([each.type for each in sent] == [T.READ_INDEX_RESP]) == responds
    assert solo.node.status().pending_reads == (not responds)


def test_follower_does_not_forward_reads_of_other_members() -> None:
    """The sender wrongly believes that this follower is the leader. The response would not reach the sender."""
    solo = Solo()
    solo.step(T.HEARTBEAT, 2, term=1)
    assert solo.step(T.READ_INDEX, 3, term=1, context=b"r") == []


@pytest.mark.parametrize(
    "message",
    [
        Message(T.APP, 9, 2, term=1),
        Message(T.APP, 1, 1, term=1),
        Message(T.PROP, 1, 2, entries=[Entry(0, 0)]),
        Message(T.APP, 1, 0, term=1),
        Message(T.APP, 1, 2, term=1, entries=[Entry(1, 2)]),
        Message(T.APP, 1, 2, term=2, entries=[Entry(2, 1), Entry(1, 2)]),
        Message(T.APP, 1, 2, term=1, entries=[Entry(2, 1)]),
        Message(T.SNAP, 1, 2, term=1),
        Message(T.SNAP, 1, 2, term=1, snapshot=Snapshot(3, 1, ConfState((1, 1)))),
    ],
)
def test_invalid_messages_are_rejected(message: Message) -> None:
    solo = Solo()
    with pytest.raises(BadMessage):
        solo.node.step(message)
    assert solo.node.status().last_index == 0


def test_acknowledgement_of_a_missing_entry_is_rejected() -> None:
    solo = Solo()
    solo.lead()
    with pytest.raises(BadMessage):
        solo.step(T.APP_RESP, 2, term=1, index=99)


def test_commit_index_after_the_end_of_the_log_is_corruption() -> None:
    """RF-72."""
    with pytest.raises(WalCorrupt):
        Solo().step(T.HEARTBEAT, 2, term=1, commit=5)


def test_snapshot_of_known_entries_only_commits_them() -> None:
    solo = Solo(log=(1, 1, 1))
    snapshot = Snapshot(2, 1, ConfState((1, 2, 3)))
    (response,) = solo.step(T.SNAP, 2, term=1, snapshot=snapshot)
    assert (response.index, solo.node.committed, solo.node.status().last_index) == (2, 2, 3)


def test_snapshot_without_this_member_is_ignored() -> None:
    solo = Solo()
    (response,) = solo.step(T.SNAP, 2, term=1, snapshot=Snapshot(5, 1, ConfState((2, 3))))
    assert response.index == 0


def test_rejected_proposal_of_another_member_raises_nothing() -> None:
    assert Solo().step(T.PROP, 2, term=1, entries=[Entry(0, 0, data=b"x")]) == []


def test_proposals_of_one_call_are_accepted_together_or_not_at_all() -> None:
    solo = Solo(max_uncommitted_bytes=4)
    solo.lead()
    solo.node.propose([b"ab"])
    with pytest.raises(ProposalDropped):
        solo.node.propose([b"c", b"de"])
    assert solo.node.status().last_index == 2


def test_committed_proposals_are_not_uncommitted_while_they_wait_to_be_applied() -> None:
    """A leader applies nothing while its store is defragmented, and the other members continue writing."""
    solo = Solo(voters=1, max_uncommitted_bytes=4, max_committed_size_per_ready=1)
    solo.node.campaign()
    solo.settle()
    for _ in range(3):
        solo.node.propose([b"abcd"])
        while solo.node.has_ready():
            solo.save(solo.node.ready())
    assert (solo.node.committed, solo.node.applied) == (4, 1)
    assert solo.node.status().uncommitted_bytes == 0


def test_proposals_that_wait_to_be_applied_are_bounded_too() -> None:
    """They are in memory. The clients of a leader that applies nothing for minutes keep retrying."""
    solo = Solo(voters=1, max_unapplied_bytes=8)
    solo.node.campaign()
    solo.settle()
    for _ in range(2):
        solo.node.propose([b"abcd"])
        ready = solo.node.ready()
        solo.save(ready)
    with pytest.raises(ProposalDropped):
        solo.node.propose([b"e"])
    solo.settle()
    solo.node.advance_apply(solo.node.committed)
    solo.node.propose([b"e"])


def test_new_leader_counts_unapplied_entries_of_earlier_terms() -> None:
    """A delete that takes minutes blocks all members. If each new leader started at zero, the log would still grow."""
    solo = Solo(max_unapplied_bytes=8)
    solo.step(T.APP, term=1, entries=[Entry(1, 1, data=b"abcdefgh")])
    solo.lead()
    with pytest.raises(ProposalDropped):
        solo.node.propose([b"e"])
    solo.step(T.APP_RESP, term=solo.node.term, index=2)
    assert solo.node.applied == 2
    solo.node.propose([b"e"])


def test_rejected_membership_change_does_not_count_as_uncommitted() -> None:
    """RF-60: it enters the log as an empty entry. If its data were counted, it would never be subtracted, and in the
    end every proposal would be rejected (simulator, seed 651)."""
    solo = Solo(voters=1)
    solo.node.campaign()
    solo.settle()
    for _ in range(3):
        solo.node.propose_conf_change(ConfChange(ConfChangeType.ADD_LEARNER, 2))
    solo.settle()
    assert solo.node.status().uncommitted_bytes == 0


def test_is_quorum_needs_a_single_voter_with_a_commit_in_its_term() -> None:
    """RF-32, RF-30."""
    alone, among_three = Solo(voters=1), Solo(voters=3)
    assert not alone.node.is_quorum
    alone.node.campaign()
    alone.save(alone.node.ready())
    assert (alone.node.is_leader, alone.node.is_quorum) == (True, False)
    alone.settle()
    assert alone.node.is_quorum
    among_three.lead()
    among_three.step(T.APP_RESP, 2, term=1, index=1)
    assert not among_three.node.is_quorum


def test_appends_and_heartbeats_carry_the_state_hash() -> None:
    cluster = three()
    leader = cluster.members[1]
    leader.node.set_state_hash(1, 0xABC)
    leader.node.propose([b"a"])
    leader.node.read_index(b"r")
    leader.take_ready()
    carried = {m.type: (m.state_index, m.state_hash) for m in leader.outbox}
    assert carried == {T.APP: (1, 0xABC), T.HEARTBEAT: (1, 0xABC)}


def test_has_ready_matches_ready() -> None:
    """has_ready() is true if and only if ready() has something, and nothing is left after that."""
    solo = Solo()
    for _ in range(25):
        solo.node.tick()
        announced = solo.node.has_ready()
        ready = solo.node.ready()
        assert announced == (ready != Ready())
        solo.save(ready)
