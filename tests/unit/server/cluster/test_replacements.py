"""What a member checks before it replaces a lost one, and when the new one asks for its promotion.

In a real cluster several checks usually fail together. Here each test changes one fact.
"""

from __future__ import annotations

import asyncio
from dataclasses import replace
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.errors import status_of
from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.cluster import replacements as module
from raftkv.server.errors import Removed, RequestTimedOut
from raftkv.server.lifecycle import Lifecycle
from raftkv.server.transport.link import PROBE_TIMEOUT_S
from raftkv.state.membership.errors import LearnerNotReady, UnhealthyCluster
from raftkv.state.membership.ids import successor_id
from raftkv.state.membership.members import Member
from tests.support.async_waiting import until
from tests.support.fakes import FakeCall
from tests.support.patience import PATIENCE_S
from tests.unit.server.cluster.support import FakeLink, FakeLinks
from tests.unit.server.peers_support import ME, PEER, UNKNOWN, FakeMembers

LOST = 0xC
NEW = successor_id(LOST)
URL = "http://lost.test:1"
OTHER_URL = "http://other.test:1"
NOW_S = 100.0
REMOVAL = ("remove", LOST)
ADDITION = ("add", NEW, URL)


class Links(FakeLinks):
    def can_send(self, member_id: int) -> bool:
        return any(each.peer_id == member_id and each.up for each in self)


class Harness:
    """One of three voters. Another has lost its data, and all checks pass. Also acts as the parts that are called."""

    def __init__(self, own_id: int = ME) -> None:
        self.members = FakeMembers(Member(ME, ("http://a:1",)), Member(PEER, ("http://b:1",)), Member(LOST, (URL,)))
        self.links = Links([FakeLink(PEER, 0.0), FakeLink(LOST, None)])
        self.heard_s = {PEER: NOW_S}
        self.are_others_steady = True
        self.failures: dict[str, list[Exception]] = {}
        """For the next calls of each step."""
        self.steps: list[tuple[Any, ...]] = []
        self.on_read = lambda: None
        loop = asyncio.get_running_loop()
        self.lifecycle = Lifecycle(loop, lambda: None, lambda: None)
        clock = SimpleNamespace(time=lambda: NOW_S, create_future=loop.create_future)
        raft = SimpleNamespace(member_id=own_id, loop=clock, lifecycle=self.lifecycle, linearizable=self.read)
        self.replacements = module.Replacements(raft, self, self, self, self.has_heard_since, status_of)

    @property
    def changes(self) -> list[tuple[Any, ...]]:
        return [each for each in self.steps if each != ("read",)]

    def request(self, lost_id: int = LOST, urls: tuple[str, ...] = (URL,), *, is_learner: bool = False) -> FakeCall:
        call = FakeCall()
        lost = peer_pb2.MemberRecord(ID=lost_id, peerURLs=urls, isLearner=is_learner)
        self.replacements.on_request(call, peer_pb2.ReplaceRequest(lost=lost))
        return call

    def drop(self, member_id: int) -> None:
        del self.members[member_id]
        self.members.gone.add(member_id)

    # --- what `Replacements` calls

    def has_heard_since(self, member_id: int, since_s: float) -> bool:
        return self.heard_s.get(member_id, float("-inf")) >= since_s

    def can_replace(self, member_id: int) -> bool:
        return self.are_others_steady and member_id == LOST

    def read(self, finish: Any, context: Any) -> None:
        if self._step(finish, context, "read"):
            self.on_read()

    def remove_lost(self, member_id: int, urls: list[str], finish: Any, context: Any) -> None:
        if self._step(finish, context, "remove", member_id):
            self.drop(member_id)
            self.members.vacated[member_id] = tuple(urls)

    def add_successor(self, member_id: int, urls: list[str], finish: Any, context: Any) -> None:
        if self._step(finish, context, "add", member_id, *urls):
            self.members[member_id] = Member(member_id, tuple(urls), is_learner=True)

    def call(self, method: int, request: bytes, finish: Any, context: Any) -> None:
        """Only the leader has applied the promotion when it responds."""
        assert method == peer_pb2.ForwardRequest.PROMOTE
        member = self.members[rpc_pb2.MemberPromoteRequest.FromString(request).ID]
        if self._step(finish, context, "promote", member.id):
            self.on_read = lambda: self.members.update({member.id: replace(member, is_learner=False)})

    def _step(self, finish: Any, context: Any, name: str, *arguments: Any) -> bool:
        """Returns whether it succeeds."""
        assert len(self.steps) < 10, "it does not stop asking"
        self.steps.append((name, *arguments))
        failure = self.failures[name].pop(0) if self.failures.get(name) else None
        finish(context, failure)
        return failure is None


@pytest.fixture
async def harness() -> Harness:
    return Harness()


async def code_of(call: FakeCall) -> Code:
    return (await until(lambda: call.status, "it responds"))[0]


async def assert_refused(harness: Harness, call: FakeCall, reason: str) -> None:
    """The caller relies on this code: it then forgets its request."""
    assert await code_of(call) is Code.FAILED_PRECONDITION
    assert reason in call.status[1]
    assert harness.changes == []


# --- the steps --------------------------------------------------------------------------------------------------------


async def test_lost_member_is_removed_and_its_successor_added(harness: Harness) -> None:
    assert await code_of(harness.request()) is Code.OK
    assert harness.steps == [("read",), REMOVAL, ADDITION]


async def test_successor_of_a_learner_has_an_id_that_is_not_promoted(harness: Harness) -> None:
    assert await code_of(harness.request(is_learner=True)) is Code.OK
    assert harness.changes == [REMOVAL, ("add", successor_id(LOST, is_learner=True), URL)]


async def test_repeated_request_changes_nothing(harness: Harness) -> None:
    assert await code_of(harness.request()) is Code.OK
    assert await code_of(harness.request()) is Code.OK
    assert harness.changes == [REMOVAL, ADDITION]


async def test_request_is_resumed_after_the_removal(harness: Harness) -> None:
    """The failure is no refusal, or the caller would forget its request and stay out."""
    harness.failures["add"] = [UnhealthyCluster()]
    assert await code_of(harness.request()) is Code.ABORTED
    assert await code_of(harness.request()) is Code.OK
    assert harness.changes == [REMOVAL, ADDITION, ADDITION]


async def test_no_successor_is_added_if_the_removal_fails(harness: Harness) -> None:
    harness.failures["remove"] = [RequestTimedOut()]
    assert await code_of(harness.request()) is Code.ABORTED
    assert harness.changes == [REMOVAL]


async def test_concurrent_request_is_aborted(harness: Harness) -> None:
    first = harness.request()
    second = harness.request()
    assert await code_of(first) is Code.OK
    assert await code_of(second) is Code.ABORTED
    assert harness.steps == [("read",), REMOVAL, ADDITION]


async def test_stopped_member_proposes_nothing(harness: Harness) -> None:
    harness.on_read = lambda: harness.lifecycle.end(Removed("by the test"))
    assert await code_of(harness.request()) is Code.ABORTED
    assert harness.changes == []


# --- refusals ---------------------------------------------------------------------------------------------------------


async def test_unknown_member_is_not_replaced(harness: Harness) -> None:
    await assert_refused(harness, harness.request(UNKNOWN), "there is no member e")


async def test_member_that_an_operator_has_removed_gets_no_successor(harness: Harness) -> None:
    harness.drop(LOST)
    await assert_refused(harness, harness.request(), "raftkv member add")


async def test_interrupted_request_is_resumed_only_at_the_same_urls(harness: Harness) -> None:
    harness.drop(LOST)
    harness.members.vacated[LOST] = (URL,)
    await assert_refused(harness, harness.request(urls=(OTHER_URL,)), "was removed")


async def test_nothing_is_proposed_without_a_quorum(harness: Harness) -> None:
    """The removal would stay in the log, and be committed when the member is back with its data."""
    harness.failures["read"] = [RequestTimedOut()]
    await assert_refused(harness, harness.request(), "no quorum")


@pytest.mark.parametrize("urls", [(OTHER_URL,), (URL, OTHER_URL)])
async def test_member_with_other_peer_urls_is_not_replaced(harness: Harness, urls: tuple[str, ...]) -> None:
    """The change is among the entries that this member has yet to apply."""
    harness.on_read = lambda: harness.members.update({LOST: Member(LOST, urls)})
    await assert_refused(harness, harness.request(), "have changed")


async def test_member_does_not_replace_itself(harness: Harness) -> None:
    harness.members[ME] = Member(ME, (URL,))
    await assert_refused(harness, harness.request(ME), "still connected")


async def test_member_that_still_sends_is_not_replaced(harness: Harness) -> None:
    harness.heard_s[LOST] = NOW_S - PROBE_TIMEOUT_S + 0.1
    await assert_refused(harness, harness.request(), "still connected")


async def test_member_whose_stream_is_silent_is_replaced(harness: Harness) -> None:
    """A machine that vanishes closes no connection."""
    harness.heard_s[LOST] = NOW_S - PROBE_TIMEOUT_S - 0.1
    assert await code_of(harness.request()) is Code.OK


async def test_member_that_still_receives_is_not_replaced(harness: Harness) -> None:
    harness.links.get(LOST).up_since_s = 0.0
    await assert_refused(harness, harness.request(), "still connected")


async def test_member_that_only_a_peer_reaches_is_not_replaced(harness: Harness) -> None:
    harness.links.get(PEER).reaches = (ME, LOST)
    await assert_refused(harness, harness.request(), "still connected")


async def test_member_is_not_removed_if_its_successor_could_not_be_added(harness: Harness) -> None:
    harness.are_others_steady = False
    await assert_refused(harness, harness.request(), "too few of the other members")


# --- on the new member ------------------------------------------------------------------------------------------------


def joined(own_id: int, *, is_learner: bool = True) -> Harness:
    harness = Harness(own_id)
    harness.drop(LOST)
    harness.members[own_id] = Member(own_id, (URL,), is_learner=is_learner)
    return harness


async def test_successor_of_a_voter_asks_until_it_is_promoted(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "RETRY_S", 0.0)
    harness = joined(NEW)
    harness.failures["promote"] = [LearnerNotReady()]
    await harness.replacements.await_promotion()
    assert harness.changes == [("promote", NEW), ("promote", NEW)]
    assert not harness.members[NEW].is_learner


@pytest.mark.parametrize(
    ("own_id", "is_learner"),
    [(NEW, False), (successor_id(LOST, is_learner=True), True), (UNKNOWN, True)],
    ids=["promoted already", "successor of a learner", "added by an operator"],
)
async def test_no_other_member_asks_for_its_promotion(own_id: int, is_learner: bool) -> None:
    harness = joined(own_id, is_learner=is_learner)
    await harness.replacements.await_promotion()
    assert harness.steps == []


async def test_removed_successor_does_not_ask_for_its_promotion() -> None:
    harness = joined(NEW)
    harness.drop(NEW)
    await harness.replacements.await_promotion()
    assert harness.steps == []


async def test_successor_that_stops_raises_the_reason() -> None:
    harness = joined(NEW)
    harness.lifecycle.end(Removed("by the test"))
    with pytest.raises(Removed):
        await asyncio.wait_for(harness.replacements.await_promotion(), PATIENCE_S)
