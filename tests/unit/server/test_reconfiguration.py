"""Changes of the membership before they are in the log: checked, one at a time, those of followers in their turn."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

import pytest

from raftkv.raft import (
    ConfChange,
    ConfChangeType,
    Entry,
    EntryType,
    Message,
    MessageType,
    ProposalDropped,
    encode_conf_change,
)
from raftkv.server.cluster import reconfiguration as module
from raftkv.server.cluster.reconfiguration import Reconfiguration
from raftkv.server.errors import NotLeader, ProposalLost, Stopped, TooManyRequests
from raftkv.state.apply import MemberChange, Response, encode_member_change
from raftkv.state.membership import (
    LearnerNotReady,
    Member,
    MemberNotFound,
    MemberNotLearner,
    Members,
    NotEnoughStarted,
    PeerURLExists,
    TooManyLearners,
    UnhealthyCluster,
)
from raftkv.storage.backend import Backend
from tests.unit.server.support import FakeLoop, raft_node

ME, ONE, TWO, LEARNER = 1, 2, 3, 4
FIRST = 1000
TIMEOUT_S = 20.0
MEMBERS = Response(0, b"members")


class Scene:
    """A leader of three voters and a learner, all of them started and connected, and the core that it asks."""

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
        self.handed_over = 0
        self.matches = {ME: 100, ONE: 100, TWO: 100, LEARNER: 95}
        self.proposed: list[ConfChange] = []
        self.heard: list[Message] = []
        self.since: dict[int, float] = {ONE: 0.0, TWO: 0.0, LEARNER: 0.0}
        self.steady = {ME, ONE, TWO}
        self.results: list[tuple[Any, Any]] = []
        self.raft = raft_node(self.loop, self, first_number=FIRST)
        self.proposals = self.raft.proposals
        links: Any = SimpleNamespace(reaches=lambda member_id: self.since.get(member_id) is not None)
        waiting: Any = SimpleNamespace(connected_for=lambda _seconds, _now: self.steady, proposal_error=gave_up_queued)
        leadership: Any = SimpleNamespace(start_transfer=self._transfer_leadership)
        own_removal: Any = SimpleNamespace(answer=self._answer_remover)
        config: Any = SimpleNamespace(
            request_timeout_s=TIMEOUT_S, strict_reconfig_check=strict, max_learners=max_learners
        )
        self.changes = Reconfiguration(self.raft, self.members, links, waiting, leadership, own_removal, config)

    @property
    def now(self) -> float:
        return self.loop.now

    @now.setter
    def now(self, now: float) -> None:
        self.loop.now = now

    def hold(self, message: Message) -> bool:
        return self.changes.hold(message, lambda held: self.hear(held))

    def hear(self, message: Message) -> None:
        self.heard.append(message)

    def _answer_remover(self, finish: Any, context: object, result: object) -> None:
        finish(context, ("when the others know", result))

    def _transfer_leadership(self) -> None:
        self.handed_over += 1
        self.lead_transferee = ONE

    def looks_again(self) -> bool:
        """Whether it will look for the next change, now that an entry is applied."""
        with patch.object(self.loop, "call_soon") as call_soon:
            self.changes.on_applied(7)
        return call_soon.called

    def go_on(self) -> None:
        self.changes.propose_next(self.now)

    # --- the core

    def status(self) -> Any:
        progress = {each: SimpleNamespace(match=match) for each, match in self.matches.items()}
        return SimpleNamespace(
            id=ME, conf_state=None, progress=progress if self.is_leader else {}, lead_transferee=self.lead_transferee
        )

    def propose_conf_change(self, change: ConfChange) -> None:
        if self.drops:
            raise ProposalDropped
        self.proposed.append(change)

    # --- the test's hand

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
        self.go_on()

    def follow(self, leader: int) -> None:
        self.is_leader, self.lead = leader == ME, leader
        self.changes.on_leader_changed()

    def asked(self) -> list[tuple[int, int]]:
        """(operation, member) of every proposal."""
        changes = [MemberChange.FromString(each.context) for each in self.proposed]
        return [(each.operation, each.member.ID) for each in changes]


def gave_up(started_s: float, *, proposed: bool) -> Exception:
    assert proposed
    return TimeoutError()


def gave_up_queued(started_s: float, *, proposed: bool) -> Exception:
    """Says since when it waited."""
    assert not proposed
    return TimeoutError(started_s)


@pytest.fixture
def scene(tmp_path: Path) -> Iterator[Scene]:
    made = Scene(tmp_path)
    yield made
    made.backend.close()


# --- checked before anything is proposed ------------------------------------------------------------------------------


def test_a_change_carries_all_that_both_appliers_need(scene: Scene) -> None:
    """CL-03, CL-53: the core's half and the members' are one entry; peer URLs are sorted."""
    scene.add("a", "http://z:1", "http://a:1")
    [change] = scene.proposed
    half = MemberChange.FromString(change.context)
    [single] = change.changes
    assert (single.type, single.node_id) == (ConfChangeType.ADD_VOTER, half.member.ID)
    assert (half.operation, half.number, list(half.member.peerURLs)) == (
        MemberChange.ADD,
        FIRST,
        ["http://a:1", "http://z:1"],
    )
    assert half.member.ID not in (0, ME, ONE, TWO, LEARNER)
    assert scene.raft.is_awake


def test_a_member_may_come_back_within_the_second_of_its_removal(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """CL-06: its id is made of the time in seconds, and is never used again."""
    monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: 1_700_000_000.5))
    scene.add("a")
    [(_, member_id)] = scene.asked()
    txn = scene.backend.begin_write()
    scene.members.add(txn, Member(member_id, ("http://a:1",)))
    scene.members.remove(txn, member_id)
    scene.applied()
    scene.add("a")
    assert not scene.members.was_removed(scene.asked()[1][1])


def test_each_operation_goes_into_the_log_as_such(scene: Scene) -> None:
    scene.add("learner", is_learner=True)
    scene.applied()
    scene.remove(LEARNER)
    scene.applied()
    scene.promote(LEARNER)
    scene.applied()
    assert [operation for operation, _ in scene.asked()] == [
        MemberChange.ADD_LEARNER,
        MemberChange.REMOVE,
        MemberChange.PROMOTE,
    ]
    assert [member for _, member in scene.asked()[1:]] == [LEARNER, LEARNER]
    assert [result for _, result in scene.results] == [MEMBERS] * 3


def test_what_the_cluster_could_not_go_on_with_is_rejected_at_once(scene: Scene) -> None:
    """CL-24, CL-32, CL-41, CL-42: nothing is proposed."""
    scene.promote(99)
    scene.matches[LEARNER] = 89
    scene.promote(LEARNER)
    scene.steady.discard(TWO)
    scene.add("fourth")
    scene.remove(ONE)
    assert scene.rejections() == [MemberNotFound, LearnerNotReady, UnhealthyCluster, UnhealthyCluster]
    assert (scene.proposed, scene.raft.is_awake) == ([], False)


def test_what_only_the_members_know_is_left_to_applying(scene: Scene) -> None:
    """CL-23: this member's list may be older than the leader's, so it does not refuse by it."""
    scene.add("taken", f"http://m{ONE}:1")
    scene.applied(result=PeerURLExists())
    scene.remove(99)
    scene.applied(result=MemberNotFound())
    scene.promote(ONE)
    scene.applied(result=MemberNotLearner())
    assert len(scene.proposed) == 3
    assert scene.rejections() == [PeerURLExists, MemberNotFound, MemberNotLearner]


def test_who_removes_this_member_hears_so_when_the_others_know(scene: Scene) -> None:
    scene.follow(ONE)
    scene.remove(ME)
    scene.applied()
    scene.remove(ONE)
    scene.applied()
    assert [result for _, result in scene.results] == [
        ("when the others know", MEMBERS),
        MEMBERS,
    ]


@pytest.mark.parametrize("succeeds", [True, False])
def test_a_leader_that_is_to_be_removed_hands_over_first(scene: Scene, succeeds: bool) -> None:
    """CL-35: once, because perhaps no other member can lead now."""
    scene.remove(ME)
    scene.go_on()
    assert (scene.handed_over, scene.proposed) == (1, [])
    scene.lead_transferee = 0
    if succeeds:
        scene.follow(ONE)
    scene.go_on()
    assert (scene.handed_over, scene.asked()) == (1, [(MemberChange.REMOVE, ME)])


def test_a_leader_hands_over_too_if_a_client_of_another_member_removes_it(scene: Scene) -> None:
    """The change is not held here: the core refuses it until another member leads."""
    for removed in (ONE, ME, ME):
        change = encode_conf_change(encode_member_change(TWO, 1, MemberChange.REMOVE, removed))
        entry = Entry(0, 0, EntryType.CONF_CHANGE, change)
        assert not scene.hold(Message(MessageType.PROP, ME, sender=TWO, entries=[entry]))
        assert scene.handed_over == (removed == ME)


def test_a_member_that_is_not_connected_may_be_removed(scene: Scene) -> None:
    """CL-32: that is why one removes it."""
    del scene.since[TWO]
    scene.steady.discard(TWO)
    scene.remove(TWO)
    assert scene.asked() == [(MemberChange.REMOVE, TWO)]


def test_too_many_learners_are_rejected(scene: Scene) -> None:
    """CL-22: by --max-learners of the member that is asked."""
    scene.add("second", is_learner=True)
    txn = scene.backend.begin_write()
    scene.members.add(txn, Member(9, ("http://m9:1",), is_learner=True))
    scene.applied()
    scene.add("third", is_learner=True)
    assert scene.rejections()[1:] == [TooManyLearners]


def test_an_unstarted_member_is_one_to_wait_for(scene: Scene) -> None:
    """CL-24: two of those, and the quorum would be of names only."""
    txn = scene.backend.begin_write()
    scene.members.remove(txn, TWO)
    scene.members.add(txn, Member(9, ("http://m9:1",)))
    scene.add("fourth")
    assert scene.rejections() == [NotEnoughStarted]


def test_without_the_strict_check_no_member_need_be_connected(tmp_path: Path) -> None:
    """--strict-reconfig-check=false. The number of learners is no part of it (CL-22)."""
    scene = Scene(tmp_path, strict=False, max_learners=1)
    scene.steady.clear()
    scene.add("fourth")
    scene.add("learner", is_learner=True)
    assert (len(scene.proposed), scene.rejections()) == (1, [TooManyLearners])
    scene.backend.close()


def test_only_the_leader_knows_whether_a_learner_is_ready(scene: Scene) -> None:
    """CL-44."""
    scene.follow(ONE)
    scene.promote(LEARNER)
    assert scene.rejections() == [NotLeader]


# --- one at a time ----------------------------------------------------------------------------------------------------


def test_the_next_change_waits_until_the_last_is_applied(scene: Scene) -> None:
    """CL-51, RF-60: a second one in the log would become an empty entry."""
    for name in ("a", "b", "c"):
        scene.add(name)
    scene.go_on()
    assert len(scene.proposed) == 1
    scene.applied(0)
    assert (len(scene.proposed), scene.results) == (2, [("a", MEMBERS)])
    scene.applied(1, PeerURLExists())
    assert [name for name, _ in scene.results] == ["a", "b"]
    assert isinstance(scene.results[1][1], PeerURLExists), "refused when it was applied (CL-23)"
    scene.applied(2)
    assert [name for name, _ in scene.results] == ["a", "b", "c"]


def test_a_change_that_was_given_up_does_not_hold_up_the_next(scene: Scene) -> None:
    """Its entry may have been lost with a leader."""
    scene.add("lost")
    scene.add("next")
    scene.now += 10.0
    scene.proposals.expire(scene.now, gave_up)
    assert scene.rejections() == [TimeoutError]
    scene.go_on()
    assert len(scene.proposed) == 2
    scene.applied(1)
    assert scene.results[1] == ("next", MEMBERS)


def test_a_leader_waits_until_a_change_of_another_is_applied(scene: Scene) -> None:
    """RF-60: that of a follower, or of the leader before."""
    scene.can_change_conf = False
    scene.add("a")
    scene.go_on()
    assert scene.proposed == []
    scene.can_change_conf = True
    scene.go_on()
    assert len(scene.proposed) == 1


def test_a_follower_gives_its_change_to_the_leader_at_once(scene: Scene) -> None:
    """Whether it is its turn the leader knows."""
    scene.follow(ONE)
    scene.can_change_conf = False
    scene.add("a")
    assert len(scene.proposed) == 1


def test_without_a_leader_changes_wait(scene: Scene) -> None:
    """G-51."""
    scene.follow(0)
    scene.add("a")
    scene.go_on()
    assert (scene.proposed, scene.results) == ([], [])
    scene.follow(TWO)
    scene.go_on()
    assert len(scene.proposed) == 1


def test_a_change_waits_for_the_connection_to_the_leader(scene: Scene) -> None:
    """CL-51: on the way to nowhere it would be lost, and hold up the next ones until its timeout."""
    scene.follow(ONE)
    del scene.since[ONE]
    scene.add("a")
    scene.go_on()
    assert (scene.proposed, scene.results) == ([], [])
    scene.since[ONE] = scene.now
    scene.go_on()
    assert len(scene.proposed) == 1


def test_a_change_that_has_waited_too_long_is_not_made_any_more(scene: Scene) -> None:
    """G-51, G-52: the client has given up by then. Later changes still wait."""
    scene.follow(0)
    scene.remove(ONE, "early")
    scene.now += 2.0
    scene.remove(TWO, "late")
    scene.now += TIMEOUT_S - 2.1
    scene.go_on()
    assert scene.results == []
    scene.now += 0.1
    scene.go_on()
    [(name, error)] = scene.results
    assert (name, type(error), error.args) == ("early", TimeoutError, (100.0,))
    scene.follow(ME)
    scene.go_on()
    assert scene.asked() == [(MemberChange.REMOVE, TWO)]
    scene.applied()
    assert [name for name, _ in scene.results] == ["early", "late"]


def test_a_change_behind_one_that_hangs_is_given_up_too(scene: Scene) -> None:
    """G-51: the one under way is in the log, and the proposals give it up."""
    scene.add("hangs")
    scene.add("next")
    scene.now += TIMEOUT_S
    scene.go_on()
    assert [name for name, _ in scene.results] == ["next"]
    scene.applied()
    assert len(scene.proposed) == 1


def test_it_looks_again_after_an_entry_only_if_a_change_waits(scene: Scene) -> None:
    said = []
    steps: list[Callable[[], object]] = [
        lambda: scene.add("in the log, where it cannot be stopped"),
        lambda: scene.add("behind it"),
        lambda: scene.applied(0),
    ]
    for step in steps:
        step()
        said.append(scene.looks_again())
    scene.can_change_conf = False
    scene.hold(proposal(CHANGE))
    assert [*said, scene.looks_again()] == [False, True, False, True]


def test_so_many_changes_may_wait(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond the bound the next is refused and the others stay."""
    monkeypatch.setattr(module, "MAX_WAITING", 2)
    for name in ("under way", "b", "c", "one too many"):
        scene.add(name)
    assert [name for name, _ in scene.results] == ["one too many"]
    assert scene.rejections() == [TooManyRequests]
    scene.applied()
    scene.add("d")
    assert len(scene.results) == 2


def test_a_change_that_the_core_drops_is_surely_not_made(scene: Scene) -> None:
    """G-54: a transfer is under way. The next is tried all the same."""
    scene.drops = True
    scene.add("dropped")
    assert scene.rejections() == [ProposalLost]
    scene.drops = False
    scene.add("next")
    assert len(scene.proposed) == 1


def test_stopping_answers_everybody_once(scene: Scene) -> None:
    """G-56: the one under way is in the log, and answered by the proposals."""
    for name in ("under way", "b", "c"):
        scene.add(name)
    scene.changes.fail_all(Stopped())
    scene.changes.fail_all(Stopped())
    assert [name for name, _ in scene.results] == ["b", "c"]
    scene.proposals.fail_all(Stopped())
    assert scene.rejections() == [Stopped] * 3


# --- of followers -----------------------------------------------------------------------------------------------------


def proposal(*types: EntryType, kind: MessageType = MessageType.PROP, sender: int = ONE) -> Message:
    return Message(kind, ME, sender=sender, entries=[Entry(0, 0, each, b"data") for each in types])


CHANGE = EntryType.CONF_CHANGE


def test_a_followers_change_that_comes_too_early_is_kept_until_its_turn(scene: Scene) -> None:
    """RF-60: the core would replace it by an empty entry, and the client would get no answer."""
    scene.can_change_conf = False
    early, later = proposal(CHANGE), proposal(CHANGE, sender=TWO)
    assert scene.hold(early)
    assert scene.hold(later)
    scene.go_on()
    assert scene.heard == []
    scene.can_change_conf = True
    scene.go_on()
    assert scene.heard == [early, later]
    scene.go_on()
    assert len(scene.heard) == 2


def test_one_of_them_that_blocks_the_next_is_waited_for(scene: Scene) -> None:
    scene.can_change_conf = False
    for sender in (ONE, TWO):
        scene.hold(proposal(CHANGE, sender=sender))

    def hear(message: Message) -> None:
        scene.heard.append(message)
        scene.can_change_conf = False

    scene.hear = hear  # type: ignore[method-assign]
    scene.can_change_conf = True
    scene.go_on()
    assert [message.sender for message in scene.heard] == [ONE]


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
def test_everything_else_passes(scene: Scene, message: Message) -> None:
    scene.can_change_conf = False
    assert not scene.hold(message)


def test_what_comes_in_its_turn_passes(scene: Scene) -> None:
    assert not scene.hold(proposal(CHANGE))
    scene.can_change_conf = False
    scene.follow(ONE)
    assert not scene.hold(proposal(CHANGE)), "a follower passes it on"


def test_what_followers_gave_to_a_leader_is_not_the_next_ones(scene: Scene) -> None:
    """They time out, or are sent again. A change made much later may not be wanted any more."""
    scene.can_change_conf = False
    scene.hold(proposal(CHANGE))
    scene.follow(ONE)
    scene.follow(ME)
    scene.can_change_conf = True
    scene.go_on()
    assert scene.heard == []


def test_so_many_of_them_are_kept(scene: Scene, monkeypatch: pytest.MonkeyPatch) -> None:
    """Beyond the bound they are lost, as on the way."""
    monkeypatch.setattr(module, "MAX_WAITING", 2)
    scene.can_change_conf = False
    assert all(scene.hold(proposal(CHANGE)) for _ in range(4))
    scene.can_change_conf = True
    scene.go_on()
    assert len(scene.heard) == 2
