"""Learners that are waited for, and learners that become voters by themselves; on a clock of the tests (CL-42)."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import pytest

from raftkv.server.cluster import promotions as module
from raftkv.server.cluster.promotions import CHECK_INTERVAL_S, DEADLINE_MARGIN_S, RETRY_S, Promotions
from raftkv.server.errors import NotLeader, Stopped, TooManyRequests
from raftkv.state.apply import Response
from raftkv.state.membership import LearnerNotReady, Member, MemberNotFound

VOTER, LEARNER, UNSTARTED = 1, 4, 5
DONE = Response(0, b"members")


class Scene:
    """`verdict`: the result of each attempt. None: the test calls `finish` with it."""

    finish: Callable[[Any], None]

    def __init__(self, *, automatic: bool = False) -> None:
        self.now = 100.0
        self.is_leader = True
        self.verdict: Any = LearnerNotReady()
        self.tried: list[int] = []
        self.answers: list[Any] = []
        members: Any = [
            Member(VOTER, ("http://v:1",), "v"),
            Member(LEARNER, ("http://l:1",), "l", is_learner=True),
            Member(UNSTARTED, ("http://u:1",), is_learner=True),
        ]
        this: Any = self
        self.promotions = Promotions(members, this, lambda: self.is_leader, lambda: self.now, automatic=automatic)

    def promote(self, member_id: int, finish: Callable[[Any, Any], None], context: Any) -> None:
        """Of `Reconfiguration`."""
        self.tried.append(member_id)
        if self.verdict is None:
            self.finish = lambda result: finish(context, result)
        else:
            finish(context, self.verdict)

    def ask(self, until_s: float = 105.0) -> None:
        self.promotions.promote(LEARNER, until_s, lambda _context, result: self.answers.append(result), None)

    def tick(self, now: float) -> None:
        self.now = now
        self.promotions.on_tick(now)


def test_a_promotion_waits_until_the_learner_has_caught_up() -> None:
    scene = Scene()
    scene.ask()
    scene.tick(101.0)
    assert scene.answers == []
    scene.verdict = DONE
    scene.tick(102.0)
    scene.tick(103.0)
    assert (scene.answers, scene.tried) == ([DONE], [LEARNER] * 3)
    assert (scene.promotions.promoted, scene.promotions.failed) == (1, {})


def test_the_rejection_comes_before_the_time_is_up_and_counts_once() -> None:
    scene = Scene()
    scene.ask()
    scene.tick(105.0 - DEADLINE_MARGIN_S - 0.01)
    assert scene.answers == []
    scene.tick(105.0 - DEADLINE_MARGIN_S)
    assert scene.answers == [scene.verdict]
    assert scene.promotions.failed == {LearnerNotReady: (scene.verdict, 1)}
    scene.ask(105.0)
    assert len(scene.answers) == 2, "there is no time left to wait"


@pytest.mark.parametrize("verdict", [MemberNotFound(), NotLeader()])
def test_what_waiting_does_not_mend_is_said_at_once(verdict: Exception) -> None:
    scene = Scene()
    scene.verdict = verdict
    scene.ask()
    assert scene.answers == [verdict]
    assert len(scene.promotions.failed) == isinstance(verdict, MemberNotFound), "the next leader counts its own"


def test_there_is_a_bound_and_an_end(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_WAITING", 1)
    scene = Scene()
    scene.ask()
    scene.ask()
    assert [type(each) for each in scene.answers] == [TooManyRequests]
    scene.promotions.fail_all(Stopped())
    scene.tick(101.0)
    assert [type(each) for each in scene.answers] == [TooManyRequests, Stopped]


def test_a_started_learner_is_promoted_by_itself_if_that_is_wanted() -> None:
    scene = Scene()
    scene.tick(101.0)
    assert scene.tried == []
    scene = Scene(automatic=True)
    scene.is_leader = False
    scene.tick(101.0)
    assert scene.tried == [], "the leader does it"
    scene.is_leader = True
    scene.tick(101.0)
    scene.tick(101.0 + CHECK_INTERVAL_S / 2)
    assert (scene.tried, scene.promotions.failed) == ([LEARNER], {}), "it is not ready, and that is no failure"
    scene.verdict = DONE
    scene.tick(101.0 + CHECK_INTERVAL_S)
    assert (scene.tried, scene.promotions.promoted) == ([LEARNER] * 2, 1)


def test_a_promotion_under_way_is_not_begun_again() -> None:
    """The second one would be refused, and no other learner would be promoted for half a minute."""
    scene = Scene(automatic=True)
    scene.verdict = None
    scene.tick(101.0)
    scene.tick(101.0 + CHECK_INTERVAL_S)
    assert scene.tried == [LEARNER]
    scene.finish(LearnerNotReady())
    scene.tick(101.0 + 2 * CHECK_INTERVAL_S)
    assert scene.tried == [LEARNER] * 2


def test_a_promotion_that_is_rejected_is_tried_again_later(caplog: pytest.LogCaptureFixture) -> None:
    scene = Scene(automatic=True)
    scene.verdict = MemberNotFound()
    scene.tick(101.0)
    scene.tick(101.0 + RETRY_S - 0.1)
    assert (len(scene.tried), len(caplog.records)) == (1, 1)
    scene.tick(101.0 + RETRY_S)
    assert len(scene.tried) == 2
