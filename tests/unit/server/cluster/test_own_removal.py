"""When a removed member may stop (CL-34). The test sets the clock and the responses of its peers."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.cluster.own_removal import REMOVED_LINGER_S, REPORT_EVERY_S, OwnRemoval
from raftkv.server.errors import RequestTimedOut

ME = 9
EXPIRES_S = 7.0


class FakeLinks:
    """Each member responds with its entry in `removed`, or not at all."""

    def __init__(self) -> None:
        self.removed: dict[int, Sequence[int]] = {}
        self.polled: list[int] = []

    def get(self, member_id: int) -> Any:
        return FakeLink(self, member_id)


class FakeLink:
    def __init__(self, links: FakeLinks, member_id: int) -> None:
        self._links = links
        self._id = member_id

    def call(self, _path: bytes, _request: bytes, on_done: Any, ctx: Any, _timeout_s: float) -> None:
        self._links.polled.append(self._id)
        known = self._links.removed.get(self._id)
        if known is None:
            on_done(ctx, Code.UNAVAILABLE, "away", b"")
        else:
            on_done(ctx, Code.OK, "", peer_pb2.MembersResponse(removed=known).SerializeToString())


class Harness:
    def __init__(self, *voters: int) -> None:
        self.links = FakeLinks()
        self.left = 0
        self.own_removal = OwnRemoval(ME, self.links, lambda: voters, self._leave, EXPIRES_S)

    def _leave(self) -> None:
        self.left += 1


def test_member_stops_after_quorum_has_applied_removal_and_linger_time() -> None:
    harness = Harness(1, 2, 3)
    harness.own_removal.begin(0.0)
    harness.links.removed = {1: [ME], 2: []}
    harness.own_removal.on_tick(2 * REMOVED_LINGER_S)
    harness.own_removal.on_tick(2 * REMOVED_LINGER_S)
    assert harness.left == 0, "one of three is not a quorum"
    harness.links.removed[2] = [ME]
    for _ in range(3):
        harness.own_removal.on_tick(2 * REMOVED_LINGER_S)
    assert harness.left == 1
    quick = Harness(1)
    quick.own_removal.begin(0.0)
    quick.links.removed = {1: [ME]}
    quick.own_removal.on_tick(0.1)
    quick.own_removal.on_tick(REMOVED_LINGER_S - 0.1)
    assert quick.left == 0
    quick.own_removal.on_tick(REMOVED_LINGER_S)
    assert quick.left == 1


def test_rejection_counts_as_confirmation() -> None:
    harness = Harness(1)
    harness.own_removal.begin(0.0)
    harness.own_removal.on_rejected(1)
    harness.own_removal.on_tick(REMOVED_LINGER_S)
    assert (harness.left, harness.links.polled) == (1, [])


def test_client_gets_response_after_quorum_has_applied_removal() -> None:
    """It may then shut the machine down, and the others must not need its vote."""
    harness = Harness(1, 2, 3)
    responses: list[Any] = []
    harness.own_removal.respond(lambda *response: responses.append(response), "rejected", "an error")
    assert responses == [("rejected", "an error")]
    harness.own_removal.begin(0.0)
    harness.own_removal.respond(lambda *response: responses.append(response), "call", "done")
    harness.links.removed = {3: [ME]}
    harness.own_removal.on_tick(0.1)
    assert len(responses) == 1
    harness.links.removed = {2: [ME]}
    harness.own_removal.on_tick(0.2)
    assert responses[1:] == [("call", "done")]
    harness.own_removal.respond(lambda *response: responses.append(response), "later", "done")
    assert len(responses) == 3


def test_client_times_out_without_quorum() -> None:
    harness = Harness(1, 2)
    responses: list[Any] = []
    harness.own_removal.begin(0.0)
    harness.own_removal.respond(lambda *response: responses.append(response), "call", "done")
    harness.links.removed = {1: [ME]}
    harness.own_removal.on_tick(EXPIRES_S - 0.1)
    assert responses == []
    for _ in range(2):
        harness.own_removal.on_tick(EXPIRES_S)
    assert [(context, type(result)) for context, result in responses] == [("call", RequestTimedOut)]
    assert harness.left == 0


def test_client_gets_response_when_member_stops() -> None:
    harness = Harness(1)
    responses: list[Any] = []
    harness.own_removal.begin(0.0)
    harness.own_removal.respond(lambda *response: responses.append(response), "call", "done")
    harness.own_removal.respond_all()
    harness.own_removal.respond_all()
    assert responses == [("call", "done")]


def test_other_removed_members_need_not_confirm() -> None:
    harness = Harness(1, 2, 3)
    harness.own_removal.begin(0.0)
    harness.links.removed = {3: [ME, 1, 2]}
    harness.own_removal.on_tick(REMOVED_LINGER_S)
    harness.own_removal.on_tick(REMOVED_LINGER_S)
    assert harness.left == 1


def test_long_wait_is_logged(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness(1)
    harness.own_removal.begin(0.0)
    harness.own_removal.on_tick(REPORT_EVERY_S - 1)
    assert not caplog.records
    harness.own_removal.on_tick(REPORT_EVERY_S)
    harness.own_removal.on_tick(REPORT_EVERY_S + 1)
    assert len(caplog.records) == 1


def test_malformed_response_is_no_confirmation(monkeypatch: pytest.MonkeyPatch) -> None:
    harness = Harness(1)
    harness.own_removal.begin(0.0)
    with monkeypatch.context() as patch:
        patch.setattr(FakeLink, "call", lambda _link, _path, _request, done, ctx, _s: done(ctx, Code.OK, "", b"\xff"))
        for _ in range(2):
            harness.own_removal.on_tick(REMOVED_LINGER_S)
    assert harness.left == 0
    harness.links.removed = {1: [ME]}
    for _ in range(2):
        harness.own_removal.on_tick(REMOVED_LINGER_S)
    assert harness.left == 1
