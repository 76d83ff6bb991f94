"""When a removed member may stop (CL-34). The test sets the clock and the answers of the other members."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.cluster.own_removal import REMOVED_LINGER_S, REPORT_EVERY_S, OwnRemoval
from raftkv.server.errors import RequestTimedOut

ME = 9
TIMEOUT_S = 7.0


class FakeLinks:
    """Every member answers what `removed` says, or not at all."""

    def __init__(self) -> None:
        self.removed: dict[int, Sequence[int]] = {}
        self.asked: list[int] = []

    def get(self, member_id: int) -> Any:
        return FakeLink(self, member_id)


class FakeLink:
    def __init__(self, links: FakeLinks, member_id: int) -> None:
        self._links = links
        self._id = member_id

    def call(self, _path: bytes, _request: bytes, on_done: Any, ctx: Any, _timeout_s: float) -> None:
        self._links.asked.append(self._id)
        known = self._links.removed.get(self._id)
        if known is None:
            on_done(ctx, Code.UNAVAILABLE, "away", b"")
        else:
            on_done(ctx, Code.OK, "", peer_pb2.MembersResponse(removed=known).SerializeToString())


class Room:
    def __init__(self, *voters: int) -> None:
        self.links = FakeLinks()
        self.left = 0
        self.own_removal = OwnRemoval(ME, self.links, lambda: voters, self._leave, TIMEOUT_S)  # type: ignore[arg-type]

    def _leave(self) -> None:
        self.left += 1


def test_a_member_that_is_not_removed_asks_nobody() -> None:
    room = Room(1, 2)
    room.own_removal.on_tick(100.0)
    assert (room.links.asked, room.left) == ([], 0)


def test_it_leaves_once_when_a_quorum_knows_and_the_answer_had_time_to_go_out() -> None:
    room = Room(1, 2, 3)
    room.own_removal.begin(0.0)
    room.links.removed = {1: [ME], 2: []}
    room.own_removal.on_tick(2 * REMOVED_LINGER_S)
    room.own_removal.on_tick(2 * REMOVED_LINGER_S)
    assert room.left == 0, "one of three is no quorum"
    room.links.removed[2] = [ME]
    for _ in range(3):
        room.own_removal.on_tick(2 * REMOVED_LINGER_S)
    assert room.left == 1
    quick = Room(1)
    quick.own_removal.begin(0.0)
    quick.links.removed = {1: [ME]}
    quick.own_removal.on_tick(0.1)
    quick.own_removal.on_tick(REMOVED_LINGER_S - 0.1)
    assert quick.left == 0
    quick.own_removal.on_tick(REMOVED_LINGER_S)
    assert quick.left == 1


def test_a_rejection_is_an_answer_too() -> None:
    room = Room(1)
    room.own_removal.begin(0.0)
    room.own_removal.on_rejected(1)
    room.own_removal.on_tick(REMOVED_LINGER_S)
    assert (room.left, room.links.asked) == (1, [])


def test_the_client_that_removed_it_hears_so_when_a_quorum_knows() -> None:
    """Afterwards it may switch the machine off, and the others must not need its vote."""
    room = Room(1, 2, 3)
    answers: list[Any] = []
    room.own_removal.answer(lambda *answer: answers.append(answer), "refused", "an error")
    assert answers == [("refused", "an error")]
    room.own_removal.begin(0.0)
    room.own_removal.answer(lambda *answer: answers.append(answer), "call", "done")
    room.links.removed = {3: [ME]}
    room.own_removal.on_tick(0.1)
    assert len(answers) == 1
    room.links.removed = {2: [ME]}
    room.own_removal.on_tick(0.2)
    assert answers[1:] == [("call", "done")]
    room.own_removal.answer(lambda *answer: answers.append(answer), "later", "done")
    assert len(answers) == 3


def test_the_client_does_not_wait_for_ever() -> None:
    """The other two may have lost their quorum."""
    room = Room(1, 2)
    answers: list[Any] = []
    room.own_removal.begin(0.0)
    room.own_removal.answer(lambda *answer: answers.append(answer), "call", "done")
    room.links.removed = {1: [ME]}
    room.own_removal.on_tick(TIMEOUT_S - 0.1)
    assert answers == []
    for _ in range(2):
        room.own_removal.on_tick(TIMEOUT_S)
    assert [(context, type(result)) for context, result in answers] == [("call", RequestTimedOut)]
    assert room.left == 0


def test_at_its_stop_the_client_gets_the_answer_too() -> None:
    room = Room(1)
    answers: list[Any] = []
    room.own_removal.begin(0.0)
    room.own_removal.answer(lambda *answer: answers.append(answer), "call", "done")
    room.own_removal.respond_all()
    room.own_removal.respond_all()
    assert answers == [("call", "done")]


def test_members_that_were_removed_as_well_need_not_know() -> None:
    room = Room(1, 2, 3)
    room.own_removal.begin(0.0)
    room.links.removed = {3: [ME, 1, 2]}
    room.own_removal.on_tick(REMOVED_LINGER_S)
    room.own_removal.on_tick(REMOVED_LINGER_S)
    assert room.left == 1


def test_waiting_for_long_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    room = Room(1)
    room.own_removal.begin(0.0)
    room.own_removal.on_tick(REPORT_EVERY_S - 1)
    assert not caplog.records
    room.own_removal.on_tick(REPORT_EVERY_S)
    room.own_removal.on_tick(REPORT_EVERY_S + 1)
    assert len(caplog.records) == 1
