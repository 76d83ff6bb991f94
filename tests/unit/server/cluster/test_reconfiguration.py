"""Membership changes before they reach the log: checks, one change at a time, and changes forwarded by followers."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from raftkv.raft.confchange import encode_conf_change
from raftkv.raft.errors import ProposalDropped
from raftkv.raft.types import ConfChange, ConfChangeType, Entry, EntryType, Message, MessageType
from raftkv.server.cluster import reconfiguration as module
from raftkv.server.cluster.reconfiguration import Reconfiguration
from raftkv.server.errors import NotLeader, ProposalLost, RequestTimedOut, Stopped, TooManyRequests
from raftkv.state.apply.member_change import MemberChange, encode_member_change
from raftkv.state.apply.results import Response
from raftkv.state.membership.checks import STEADY_S
from raftkv.state.membership.errors import (
    LearnerNotReady,
    MemberNotFound,
    MemberNotLearner,
    NotEnoughStarted,
    PeerURLExists,
    TooManyLearners,
    UnhealthyCluster,
)
from raftkv.state.membership.members import Member, Members
from raftkv.storage.backend.backend import Backend
from tests.support.fakes import FakeLoop
from tests.unit.server.support import raft_node

ME, ONE, TWO, LEARNER = 1, 2, 3, 4
FIRST = 1000
EXPIRES_S = 20.0
MEMBERS = Response(0, b"members")


class Harness:
    """A leader of three voters and a learner, all of them started and connected. Also acts as its core."""

    def __init__(self, directory: Path, *, strict: bool = True, max_learners: int = 2) -> None:
        self.backend = Backend.open(directory, map_size_bytes=64 << 20, reserve_step_bytes=64 << 10)
        self.members = Members(self.backend.tables)
        txn = self.backend.begin_write()
        for each in (ME, ONE, TWO, LEARNER):
            self.members.add(txn, Member(each, (f"http://m{each}:1",), f"m{each}", is_learner=each == LEARNER))
        self.loop = FakeLoop()
        self.is_leader = True
        self.lead = ME
        self.can_change_conf = True
        self.term = 5
        self.drops = False
        self.lead_transferee = 0
        self.transfers = 0
        self.matches = {ME: 100, ONE: 100, TWO: 100, LEARNER: 95}
        self.proposed: list[ConfChange] = []
        self.received: list[Message] = []
        self.since: dict[int, float] = {ONE: 0.0, TWO: 0.0, LEARNER: 0.0}
        self.steady = {ME, ONE, TWO}
        self.results: list[tuple[Any, Any]] = []
        self.raft = raft_node(self.loop, self, first_number=FIRST)
        self.proposals = self.raft.proposals
        self.small_only: set[int] = set()
        """Members whose link passes only small messages."""
        links: Any = SimpleNamespace(
            reaches=lambda member_id: member_id in self.since and member_id not in self.small_only,
            can_send=lambda member_id: member_id in self.since,
        )
        waiting: Any = SimpleNamespace(
            connected_for=lambda _seconds, _now: self.steady, proposal_error=queue_timeout_error
        )
        leadership: Any = SimpleNamespace(start_transfer=self._transfer_leadership)
        own_removal: Any = SimpleNamespace(respond=self._respond_to_remover)
        config: Any = SimpleNamespace(
            request_timeout_s=EXPIRES_S, strict_reconfig_check=strict, max_learners=max_learners
        )
        self.changes = Reconfiguration(self.raft, self.members, links, waiting, leadership, own_removal, config)

    @property
    def now(self) -> float:
        return self.loop.now

    @now.setter
    def now(self, now: float) -> None:
        self.loop.now = now

    def hold(self, message: Message) -> bool:
        return self.changes.hold(message, lambda held: self.receive(held))

    def receive(self, message: Message) -> None:
        self.received.append(message)

    def _respond_to_remover(self, finish: Any, context: object, result: object) -> None:
        finish(context, ("when the others know", result))

    def _transfer_leadership(self, _reason: str) -> None:
        self.transfers += 1
        self.lead_transferee = ONE

    def schedules_retry(self) -> bool:
        """Whether an applied entry schedules another attempt."""
        with patch.object(self.loop, "call_soon") as call_soon:
            self.changes.on_applied(7)
        return call_soon.called

    def propose_next(self) -> None:
        self.changes.propose_next(self.now)

    # --- the core

    @property
    def is_transferring(self) -> bool:
        return bool(self.lead_transferee)

    def status(self) -> Any:
        progress = {each: SimpleNamespace(match=match) for each, match in self.matches.items()}
        return SimpleNamespace(
            id=ME, conf_state=None, progress=progress if self.is_leader else {}, lead_transferee=self.lead_transferee
        )

    def propose_conf_change(self, change: ConfChange) -> None:
        if self.drops:
            raise ProposalDropped
        self.proposed.append(change)

    # --- test controls ------------------------------------------------------------------------------------------------

    def finish(self, context: Any, result: Any) -> None:
        self.results.append((context, result))

    def add(self, name: str, *urls: str, is_learner: bool = False) -> None:
        self.changes.add(urls or (f"http://{name}:1",), is_learner, self.finish, name)

    def remove(self, member_id: int, name: str = "") -> None:
        self.changes.remove(member_id, self.finish, name)

    def promote(self, member_id: int, name: str = "") -> None:
        self.changes.promote(member_id, self.finish, name)

    def rejections(self) -> list[type]:
        return [type(result) for _, result in self.results]

    def applied(self, at: int = -1, result: Any = MEMBERS) -> None:
        """The entry of that proposal has been applied."""
        change = MemberChange.FromString(self.proposed[at].context)
        assert change.proposer == ME
        self.proposals.complete(ME, change.number, [result])
        self.propose_next()

    def follow(self, leader: int) -> None:
        self.is_leader, self.lead = leader == ME, leader
        self.changes.on_leader_changed()

    def changes_proposed(self) -> list[tuple[int, int]]:
        """(operation, member) of every proposal."""
        changes = [MemberChange.FromString(each.context) for each in self.proposed]
        return [(each.operation, each.member.ID) for each in changes]


def timeout_error(started_s: float, *, proposed: bool) -> Exception:
    assert proposed
    return TimeoutError()


def queue_timeout_error(started_s: float, *, proposed: bool) -> Exception:
    """The error records when the request arrived."""
    assert not proposed
    return TimeoutError(started_s)


@pytest.fixture
def harness(tmp_path: Path) -> Iterator[Harness]:
    made = Harness(tmp_path)
    yield made
    made.backend.close()


# --- checked before anything is proposed ------------------------------------------------------------------------------


def test_entry_carries_raft_and_membership_parts_of_change(harness: Harness) -> None:
    """CL-03, CL-53."""
    harness.add("a", "http://z:1", "http://a:1")
    [change] = harness.proposed
    half = MemberChange.FromString(change.context)
    assert (change.type, change.node_id) == (ConfChangeType.ADD_VOTER, half.member.ID)
    assert (half.operation, half.number, list(half.member.peerURLs)) == (
        MemberChange.ADD,
        FIRST,
        ["http://a:1", "http://z:1"],
    )
    assert half.member.ID not in (0, ME, ONE, TWO, LEARNER)
    assert harness.raft.is_awake


def test_member_can_be_readded_within_same_second(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    """CL-06. Its ID is derived from the time in seconds, and IDs are never reused."""
    monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: 1_700_000_000.5))
    harness.add("a")
    [(_, member_id)] = harness.changes_proposed()
    txn = harness.backend.begin_write()
    harness.members.add(txn, Member(member_id, ("http://a:1",)))
    harness.members.remove(txn, member_id)
    harness.applied()
    harness.add("a")
    assert not harness.members.was_removed(harness.changes_proposed()[1][1])


def test_each_operation_is_proposed(harness: Harness) -> None:
    harness.add("learner", is_learner=True)
    harness.applied()
    harness.remove(LEARNER)
    harness.applied()
    harness.promote(LEARNER)
    harness.applied()
    assert [operation for operation, _ in harness.changes_proposed()] == [
        MemberChange.ADD_LEARNER,
        MemberChange.REMOVE,
        MemberChange.PROMOTE,
    ]
    assert [member for _, member in harness.changes_proposed()[1:]] == [LEARNER, LEARNER]
    assert [result for _, result in harness.results] == [MEMBERS] * 3


def test_unsafe_changes_are_rejected_before_proposing(harness: Harness) -> None:
    """CL-24, CL-32, CL-41, CL-42."""
    harness.promote(99)
    harness.matches[LEARNER] = 89
    harness.promote(LEARNER)
    harness.steady.discard(TWO)
    harness.add("fourth")
    harness.remove(ONE)
    assert harness.rejections() == [MemberNotFound, LearnerNotReady, UnhealthyCluster, UnhealthyCluster]
    assert (harness.proposed, harness.raft.is_awake) == ([], False)


def test_membership_conflicts_are_left_to_apply(harness: Harness) -> None:
    """CL-23. This member's list may be older than the leader's."""
    harness.add("taken", f"http://m{ONE}:1")
    harness.applied(result=PeerURLExists())
    harness.remove(99)
    harness.applied(result=MemberNotFound())
    harness.promote(ONE)
    harness.applied(result=MemberNotLearner())
    assert len(harness.proposed) == 3
    assert harness.rejections() == [PeerURLExists, MemberNotFound, MemberNotLearner]


def test_own_removal_responds_through_own_removal_tracker(harness: Harness) -> None:
    harness.follow(ONE)
    harness.remove(ME)
    harness.applied()
    harness.remove(ONE)
    harness.applied()
    assert [result for _, result in harness.results] == [
        ("when the others know", MEMBERS),
        MEMBERS,
    ]


@pytest.mark.parametrize("succeeds", [True, False])
def test_leader_transfers_leadership_once_before_its_removal(harness: Harness, succeeds: bool) -> None:
    """CL-35."""
    harness.remove(ME)
    harness.propose_next()
    assert (harness.transfers, harness.proposed) == (1, [])
    harness.lead_transferee = 0
    if succeeds:
        harness.follow(ONE)
    harness.propose_next()
    assert (harness.transfers, harness.changes_proposed()) == (1, [(MemberChange.REMOVE, ME)])


def test_change_waits_for_the_end_of_a_transfer(harness: Harness) -> None:
    harness.lead_transferee = ONE
    harness.remove(TWO)
    assert (harness.proposed, harness.results) == ([], [])
    harness.lead_transferee = 0
    harness.follow(ONE)
    harness.propose_next()
    assert harness.changes_proposed() == [(MemberChange.REMOVE, TWO)]


def test_leader_transfers_leadership_for_forwarded_removal(harness: Harness) -> None:
    """The change is not held here: the core rejects it during the transfer."""
    for removed in (ONE, ME, ME):
        change = encode_conf_change(encode_member_change(TWO, 1, MemberChange.REMOVE, removed))
        entry = Entry(0, 0, EntryType.CONF_CHANGE, change)
        assert not harness.hold(Message(MessageType.PROP, ME, sender=TWO, entries=[entry]))
        assert harness.transfers == (removed == ME)


@pytest.mark.parametrize(("is_strict", "removed"), [(True, 0), (False, ONE)])
def test_leader_replaces_forwarded_removal_that_costs_quorum(harness: Harness, is_strict: bool, removed: int) -> None:
    harness.steady.discard(TWO)
    change = encode_member_change(ONE, 7, MemberChange.REMOVE, ONE, is_strict=is_strict)
    entry = Entry(0, 0, EntryType.CONF_CHANGE, encode_conf_change(change))
    assert not harness.hold(Message(MessageType.PROP, ME, sender=ONE, entries=[entry]))
    assert entry.data == encode_conf_change(encode_member_change(ONE, 7, MemberChange.REMOVE, removed))


def test_follower_reports_a_removal_that_the_leader_has_replaced(harness: Harness) -> None:
    harness.follow(ONE)
    harness.remove(TWO)
    harness.applied(result=MemberNotFound())
    assert harness.rejections() == [UnhealthyCluster]


def test_disconnected_member_may_be_removed(harness: Harness) -> None:
    """CL-32."""
    del harness.since[TWO]
    harness.steady.discard(TWO)
    harness.remove(TWO)
    assert harness.changes_proposed() == [(MemberChange.REMOVE, TWO)]


@pytest.mark.parametrize("is_other_down", [False, True])
def test_member_that_gets_only_small_messages_is_removed_if_the_others_are_a_quorum(
    harness: Harness, is_other_down: bool
) -> None:
    harness.small_only.add(TWO)
    harness.steady.discard(TWO)
    if is_other_down:
        del harness.since[ONE]
        harness.steady.discard(ONE)
    harness.remove(TWO)
    assert (harness.rejections(), len(harness.proposed)) == (([UnhealthyCluster], 0) if is_other_down else ([], 1))


def test_change_is_forwarded_over_a_link_that_passes_only_small_messages(harness: Harness) -> None:
    harness.follow(ONE)
    harness.small_only.add(ONE)
    harness.remove(LEARNER)
    assert harness.changes_proposed() == [(MemberChange.REMOVE, LEARNER)]


def test_learner_limit_is_part_of_the_entry(harness: Harness) -> None:
    """CL-22. This member may lag, or another may be adding a learner too, so apply decides."""
    harness.add("second", is_learner=True)
    assert MemberChange.FromString(harness.proposed[0].context).max_learners == 2


def test_unstarted_member_blocks_further_additions(harness: Harness) -> None:
    """CL-24."""
    txn = harness.backend.begin_write()
    harness.members.remove(txn, TWO)
    harness.members.add(txn, Member(9, ("http://m9:1",)))
    harness.add("fourth")
    assert harness.rejections() == [NotEnoughStarted]


def test_non_strict_check_ignores_connectivity_but_not_a_limit_of_no_learners(tmp_path: Path) -> None:
    """CL-22."""
    harness = Harness(tmp_path, strict=False, max_learners=0)
    harness.steady.clear()
    harness.add("fourth")
    harness.add("learner", is_learner=True)
    assert (len(harness.proposed), harness.rejections()) == (1, [TooManyLearners])
    harness.backend.close()


def test_only_leader_promotes(harness: Harness) -> None:
    """CL-44."""
    harness.follow(ONE)
    harness.promote(LEARNER)
    assert harness.rejections() == [NotLeader]


# --- one at a time ----------------------------------------------------------------------------------------------------


def test_next_change_waits_until_previous_is_applied(harness: Harness) -> None:
    """CL-51, RF-60: a second one in the log would become an empty entry."""
    for name in ("a", "b", "c"):
        harness.add(name)
    harness.propose_next()
    assert len(harness.proposed) == 1
    harness.applied(0)
    assert (len(harness.proposed), harness.results) == (2, [("a", MEMBERS)])
    harness.applied(1, PeerURLExists())
    assert [name for name, _ in harness.results] == ["a", "b"]
    assert isinstance(harness.results[1][1], PeerURLExists), "rejected when it was applied (CL-23)"
    harness.applied(2)
    assert [name for name, _ in harness.results] == ["a", "b", "c"]


def test_timed_out_change_does_not_block_next(harness: Harness) -> None:
    """Its entry may have been lost with a leader."""
    harness.add("lost")
    harness.add("next")
    harness.now += 10.0
    harness.proposals.expire(harness.now, timeout_error)
    assert harness.rejections() == [TimeoutError]
    harness.propose_next()
    assert len(harness.proposed) == 2
    harness.applied(1)
    assert harness.results[1] == ("next", MEMBERS)


def test_leader_waits_for_change_of_another_member(harness: Harness) -> None:
    """RF-60."""
    harness.can_change_conf = False
    harness.add("a")
    harness.propose_next()
    assert harness.proposed == []
    harness.can_change_conf = True
    harness.propose_next()
    assert len(harness.proposed) == 1


def test_follower_forwards_change_immediately(harness: Harness) -> None:
    harness.follow(ONE)
    harness.can_change_conf = False
    harness.add("a")
    assert len(harness.proposed) == 1


def test_changes_wait_for_a_leader(harness: Harness) -> None:
    """G-51."""
    harness.follow(0)
    harness.add("a")
    harness.propose_next()
    assert (harness.proposed, harness.results) == ([], [])
    harness.follow(TWO)
    harness.propose_next()
    assert len(harness.proposed) == 1


def test_change_waits_for_connection_to_leader(harness: Harness) -> None:
    """CL-51. Otherwise it would be lost, and block the next ones until it times out."""
    harness.follow(ONE)
    del harness.since[ONE]
    harness.add("a")
    harness.propose_next()
    assert (harness.proposed, harness.results) == ([], [])
    harness.since[ONE] = harness.now
    harness.propose_next()
    assert len(harness.proposed) == 1


def test_queued_change_times_out(harness: Harness) -> None:
    """G-51, G-52."""
    harness.follow(0)
    harness.remove(ONE, "early")
    harness.now += 2.0
    harness.remove(TWO, "late")
    harness.now += EXPIRES_S - 2.1
    harness.propose_next()
    assert harness.results == []
    harness.now += 0.1
    harness.propose_next()
    [(name, error)] = harness.results
    assert (name, type(error), error.args) == ("early", TimeoutError, (100.0,))
    harness.follow(ME)
    harness.propose_next()
    assert harness.changes_proposed() == [(MemberChange.REMOVE, TWO)]
    harness.applied()
    assert [name for name, _ in harness.results] == ["early", "late"]


def test_apply_schedules_retry_only_if_change_is_waiting(harness: Harness) -> None:
    results = []
    steps: list[Callable[[], object]] = [
        lambda: harness.add("in the log, where it cannot be stopped"),
        lambda: harness.add("behind it"),
        lambda: harness.applied(0),
    ]
    for step in steps:
        step()
        results.append(harness.schedules_retry())
    harness.can_change_conf = False
    harness.hold(proposal(CHANGE))
    assert [*results, harness.schedules_retry()] == [False, True, False, True]


def test_waiting_changes_are_bounded(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_WAITING", 2)
    for name in ("in flight", "b", "c", "one too many"):
        harness.add(name)
    assert [name for name, _ in harness.results] == ["one too many"]
    assert harness.rejections() == [TooManyRequests]
    harness.applied()
    harness.add("d")
    assert len(harness.results) == 2


def test_dropped_change_fails_and_next_is_proposed(harness: Harness) -> None:
    """G-54."""
    harness.drops = True
    harness.add("dropped")
    assert harness.rejections() == [ProposalLost]
    harness.drops = False
    harness.add("next")
    assert len(harness.proposed) == 1


def lose_with_leader(harness: Harness) -> None:
    """TWO is the leader of a new term, whose first entry is applied."""
    harness.term += 1
    harness.follow(TWO)
    harness.proposals.retry_lost(harness.term)
    harness.propose_next()


def test_lost_change_is_proposed_again_before_the_next(harness: Harness) -> None:
    harness.remove(LEARNER, "lost")
    harness.add("next")
    lose_with_leader(harness)
    assert harness.changes_proposed() == [(MemberChange.REMOVE, LEARNER)] * 2
    harness.applied()
    assert (harness.results, len(harness.proposed)) == ([("lost", MEMBERS)], 3)


def test_lost_change_is_rejected_if_it_would_now_cost_the_quorum(harness: Harness) -> None:
    harness.follow(ONE)
    harness.remove(TWO)
    del harness.since[ONE]
    harness.steady.remove(ONE)
    lose_with_leader(harness)
    assert (harness.rejections(), len(harness.proposed)) == ([UnhealthyCluster], 1)


def test_lost_promotion_is_left_to_the_new_leader(harness: Harness) -> None:
    harness.promote(LEARNER)
    lose_with_leader(harness)
    assert (harness.rejections(), len(harness.proposed)) == ([NotLeader], 1)


def test_lost_change_is_dropped_if_its_client_has_left(harness: Harness) -> None:
    harness.changes.remove(LEARNER, harness.finish, SimpleNamespace(cancelled=True))
    lose_with_leader(harness)
    assert (harness.rejections(), len(harness.proposed)) == ([RequestTimedOut], 1)


def test_stopping_fails_each_change_once(harness: Harness) -> None:
    """G-56."""
    for name in ("in flight", "b", "c"):
        harness.add(name)
    harness.changes.fail_all(Stopped())
    harness.changes.fail_all(Stopped())
    assert [name for name, _ in harness.results] == ["b", "c"]
    harness.proposals.fail_all(Stopped())
    assert harness.rejections() == [Stopped] * 3


# --- changes forwarded by followers -----------------------------------------------------------------------------------


def proposal(*types: EntryType, kind: MessageType = MessageType.PROP, sender: int = ONE) -> Message:
    return Message(kind, ME, sender=sender, entries=[Entry(0, 0, each, b"data") for each in types])


CHANGE = EntryType.CONF_CHANGE


def test_early_forwarded_change_is_held(harness: Harness) -> None:
    """RF-60. The core would replace it by an empty entry, and the client would get no response."""
    harness.can_change_conf = False
    early, later = proposal(CHANGE), proposal(CHANGE, sender=TWO)
    assert harness.hold(early)
    assert harness.hold(later)
    harness.propose_next()
    assert harness.received == []
    harness.can_change_conf = True
    harness.propose_next()
    assert harness.received == [early, later]
    harness.propose_next()
    assert len(harness.received) == 2


def test_held_changes_are_released_one_at_a_time(harness: Harness) -> None:
    harness.can_change_conf = False
    for sender in (ONE, TWO):
        harness.hold(proposal(CHANGE, sender=sender))

    def receive(message: Message) -> None:
        harness.received.append(message)
        harness.can_change_conf = False

    harness.receive = receive
    harness.can_change_conf = True
    harness.propose_next()
    assert [message.sender for message in harness.received] == [ONE]


@pytest.mark.parametrize(
    "message",
    [
        proposal(EntryType.NORMAL),
        proposal(EntryType.NORMAL, EntryType.NORMAL),
        proposal(CHANGE, kind=MessageType.APP),
        proposal(),
    ],
    ids=["request", "requests", "append", "nothing"],
)
def test_other_messages_are_not_held(harness: Harness, message: Message) -> None:
    harness.can_change_conf = False
    assert not harness.hold(message)


def test_change_is_not_held_if_it_can_be_proposed(harness: Harness) -> None:
    assert not harness.hold(proposal(CHANGE))
    harness.can_change_conf = False
    harness.follow(ONE)
    assert not harness.hold(proposal(CHANGE)), "a follower passes it on"


def test_held_changes_are_dropped_on_leader_change(harness: Harness) -> None:
    """A change that is applied much later may no longer be wanted."""
    harness.can_change_conf = False
    harness.hold(proposal(CHANGE))
    harness.follow(ONE)
    harness.follow(ME)
    harness.can_change_conf = True
    harness.propose_next()
    assert harness.received == []


def test_held_changes_are_bounded(harness: Harness, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_WAITING", 2)
    harness.can_change_conf = False
    assert all(harness.hold(proposal(CHANGE)) for _ in range(4))
    harness.can_change_conf = True
    harness.propose_next()
    assert len(harness.received) == 2


# --- in place of a lost member ----------------------------------------------------------------------------------------


def test_successor_is_a_learner_beyond_the_limit(tmp_path: Path) -> None:
    harness = Harness(tmp_path, max_learners=1)
    harness.changes.add_successor(9, ["http://m9:1"], harness.finish, "successor")
    harness.backend.close()
    assert harness.changes_proposed() == [(MemberChange.ADD_LEARNER, 9)]
    assert MemberChange.FromString(harness.proposed[0].context).max_learners > 1, "apply checks the limit too"


@pytest.mark.parametrize(
    ("strict", "connected_s", "is_allowed"), [(True, STEADY_S, True), (True, 1.0, False), (False, 1.0, True)]
)
def test_replacement_needs_a_steady_quorum(tmp_path: Path, strict: bool, connected_s: float, is_allowed: bool) -> None:
    """`connected_s`: for how long the only other voter that remains has been connected."""
    harness = Harness(tmp_path, strict=strict)
    del harness.since[TWO]
    harness.changes._timeout_errors.connected_for = lambda seconds, _now: {ME, ONE} if seconds <= connected_s else {ME}
    harness.backend.close()
    assert harness.changes.can_replace(TWO) is is_allowed
