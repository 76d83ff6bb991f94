"""Promotion of learners, on request and automatically, on a fake clock (CL-42)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from raftkv.server.cluster import promotions as module
from raftkv.server.cluster.promotions import CHECK_INTERVAL_S, RETRY_S, WAIT_SHARE, Promotions
from raftkv.server.errors import NotLeader, Stopped, TooManyRequests
from raftkv.state.apply.results import Response
from raftkv.state.membership.errors import LearnerNotReady, MemberNotFound
from raftkv.state.membership.members import Member

VOTER, LEARNER, UNSTARTED = 1, 4, 5
DONE = Response(0, b"members")


class Harness:
    """`result`: the result of each attempt. None: the test calls `finish` with it."""

    finish: Callable[[Any], None]

    def __init__(self, *, automatic: bool = False) -> None:
        self.now = 100.0
        self.is_leader = True
        self.result: Any = LearnerNotReady()
        self.tried: list[int] = []
        self.responses: list[Any] = []
        members: Any = [
            Member(VOTER, ("http://v:1",), "v"),
            Member(LEARNER, ("http://l:1",), "l", is_learner=True),
            Member(UNSTARTED, ("http://u:1",), is_learner=True),
        ]
        this: Any = self
        self.promotions = Promotions(members, this, lambda: self.is_leader, lambda: self.now, automatic=automatic)

    def promote(self, member_id: int, finish: Callable[[Any, Any], None], context: Any) -> None:
        """Replaces `Reconfiguration.promote`."""
        self.tried.append(member_id)
        if self.result is None:
            self.finish = lambda result: finish(context, result)
        else:
            finish(context, self.result)

    def request(self, until_s: float = 105.0) -> None:
        self.promotions.promote(LEARNER, until_s, lambda _context, result: self.responses.append(result), None)

    def tick(self, now: float) -> None:
        self.now = now
        self.promotions.on_tick(now)


def test_promotion_waits_until_learner_has_caught_up() -> None:
    harness = Harness()
    harness.request()
    harness.tick(101.0)
    assert harness.responses == []
    harness.result = DONE
    harness.tick(102.0)
    harness.tick(103.0)
    assert (harness.responses, harness.tried) == ([DONE], [LEARNER] * 3)
    assert (harness.promotions.promoted, harness.promotions.failed) == (1, {})


def test_rejection_is_sent_before_deadline_and_counted_once() -> None:
    harness = Harness()
    harness.request()
    harness.tick(100.0 + 5 * WAIT_SHARE - 0.01)
    assert harness.responses == []
    harness.tick(100.0 + 5 * WAIT_SHARE)
    assert harness.responses == [harness.result]
    assert harness.promotions.failed == {LearnerNotReady: (harness.result, 1)}
    harness.request(harness.now)
    assert len(harness.responses) == 2, "there is no time left to wait"


@pytest.mark.parametrize("result", [MemberNotFound(), NotLeader()])
def test_permanent_error_is_returned_immediately(result: Exception) -> None:
    harness = Harness()
    harness.result = result
    harness.request()
    assert harness.responses == [result]
    assert len(harness.promotions.failed) == isinstance(result, MemberNotFound), "the next leader counts its own"


def test_waiting_promotions_are_bounded_and_failed_on_stop(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_WAITING", 1)
    harness = Harness()
    harness.request()
    harness.request()
    assert [type(each) for each in harness.responses] == [TooManyRequests]
    harness.promotions.fail_all(Stopped())
    harness.tick(101.0)
    assert [type(each) for each in harness.responses] == [TooManyRequests, Stopped]


def test_started_learner_is_promoted_automatically_if_enabled() -> None:
    harness = Harness()
    harness.tick(101.0)
    assert harness.tried == []
    harness = Harness(automatic=True)
    harness.is_leader = False
    harness.tick(101.0)
    assert harness.tried == [], "the leader does it"
    harness.is_leader = True
    harness.tick(101.0)
    harness.tick(101.0 + CHECK_INTERVAL_S / 2)
    assert (harness.tried, harness.promotions.failed) == ([LEARNER], {}), "not being ready is not a failure"
    harness.result = DONE
    harness.tick(101.0 + CHECK_INTERVAL_S)
    assert (harness.tried, harness.promotions.promoted) == ([LEARNER] * 2, 1)


def test_promotion_in_progress_is_not_repeated() -> None:
    """The second would be rejected, which would delay other promotions by half a minute."""
    harness = Harness(automatic=True)
    harness.result = None
    harness.tick(101.0)
    harness.tick(101.0 + CHECK_INTERVAL_S)
    assert harness.tried == [LEARNER]
    harness.finish(LearnerNotReady())
    harness.tick(101.0 + 2 * CHECK_INTERVAL_S)
    assert harness.tried == [LEARNER] * 2


def test_rejected_automatic_promotion_is_retried_later(caplog: pytest.LogCaptureFixture) -> None:
    harness = Harness(automatic=True)
    harness.result = MemberNotFound()
    harness.tick(101.0)
    harness.tick(101.0 + RETRY_S - 0.1)
    assert (len(harness.tried), len(caplog.records)) == (1, 1)
    harness.tick(101.0 + RETRY_S)
    assert len(harness.tried) == 2
