"""When a leader transfers leadership to a voter that outranks it."""

from __future__ import annotations

from collections.abc import Callable
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.config.loader import load
from raftkv.errors import ConfigError
from raftkv.raft.types import NOBODY, ConfState
from raftkv.server.cluster.leader_priority import LeaderPriority
from raftkv.server.cluster.leadership import Leadership
from tests.unit.server.cluster.support import FakeLink, FakeLinks

ME, ONE, TWO = 1, 2, 3


class Harness:
    """Acts as the core of a leader that commits an entry per tick. No transfer succeeds."""

    def __init__(self, one: int = 1, two: int = 0) -> None:
        self.is_leader = self.can_change_conf = True
        self.is_pinned = False
        self.committed = self.applied = 0
        self.lead_transferee = NOBODY
        self.conf_state = ConfState(voters=(ME, ONE, TWO))
        self.lag = {ME: 0, ONE: 0, TWO: 0}
        self.transfers: list[tuple[int, int]] = []
        """(second, target)"""
        self.id = ME
        self.one, self.two = FakeLink(ONE, 0.0, one), FakeLink(TWO, 0.0, two)
        core: Any = self
        self.links: Any = FakeLinks([self.one, self.two])
        self.leadership = Leadership(core, self.links, bool, 7.0)
        self.leadership.is_pinned = lambda: self.is_pinned
        self.priority = LeaderPriority(core, self.links, self.leadership, load([], {}))

    def status(self) -> Harness:
        self.progress = {each: SimpleNamespace(match=self.committed - lag) for each, lag in self.lag.items()}
        return self

    def transfer_leader(self, target: int) -> None:
        self.transfers.append((self.committed // 10, target))

    def run(self, seconds: int) -> list[tuple[int, int]]:
        for _ in range(10 * seconds):
            self.committed += 1
            self.leadership.on_tick(self.committed / 10)
            self.priority.on_tick(self.committed / 10)
        return self.transfers


def test_highest_priority_takes_over_once_it_is_stable() -> None:
    assert Harness(one=1, two=2).run(11) == [(10, TWO)]


@pytest.mark.parametrize("priority", [0, -1])
def test_equal_or_lower_priority_changes_nothing(priority: int) -> None:
    assert Harness(one=priority).run(30) == []


@pytest.mark.parametrize(
    "obstacle",
    [
        pytest.param(lambda harness: setattr(harness.one, "can_lead", False), id="unhealthy"),
        pytest.param(lambda harness: setattr(harness.one, "is_mutual", False), id="one-way link"),
        pytest.param(lambda harness: setattr(harness.one, "reaches", (ME,)), id="strands a member"),
        pytest.param(lambda harness: harness.lag.update({ONE: 20}), id="far behind"),
        pytest.param(lambda harness: harness.lag.update({ONE: 5}), id="slightly behind"),
        pytest.param(lambda harness: setattr(harness, "conf_state", ConfState((ME, TWO), (ONE,))), id="learner"),
        pytest.param(lambda harness: setattr(harness, "is_pinned", True), id="pinned here"),
        pytest.param(lambda harness: setattr(harness.two, "pins", True), id="pinned by a peer"),
        pytest.param(lambda harness: setattr(harness, "lead_transferee", TWO), id="another transfer"),
        pytest.param(lambda harness: setattr(harness, "can_change_conf", False), id="membership change"),
        pytest.param(lambda harness: setattr(harness, "is_leader", False), id="follower"),
    ],
)
def test_no_transfer(obstacle: Callable[[Harness], None]) -> None:
    harness = Harness()
    obstacle(harness)
    assert harness.run(30) == []


@pytest.mark.parametrize(
    ("reaches", "transfers"),
    [((ME, TWO), [(10, ONE)]), ((ME,), []), (None, [])],
    ids=["broken link", "dead member", "not reported yet"],
)
def test_voter_that_reaches_more_takes_over_despite_priority_and_pin(reaches: Any, transfers: Any) -> None:
    harness = Harness(one=-1)
    harness.is_pinned, harness.two.is_mutual, harness.one.reaches = True, False, reaches
    assert harness.run(11) == transfers


def test_priority_does_not_trade_one_stranded_member_for_another() -> None:
    harness = Harness()
    harness.links.append(FakeLink(4, None))
    harness.conf_state, harness.lag[4], harness.one.reaches = ConfState((ME, ONE, TWO, 4)), 0, (ME, 4)
    assert harness.run(30) == []


def test_interruption_restarts_the_wait() -> None:
    harness = Harness()
    harness.run(8)
    harness.one.can_lead = False
    harness.run(1)
    harness.one.can_lead = True
    assert harness.run(11) == [(19, ONE)]


def test_repeated_transfers_back_off() -> None:
    assert [second for second, _ in Harness().run(1000)] == [10, 30, 70, 150, 310, 630, 950]


def test_member_keeps_up_unless_apply_lags_by_an_election_timeout() -> None:
    harness = Harness()
    harness.run(2)
    harness.applied = 15
    assert harness.priority.keeps_up
    harness.run(1)
    assert not harness.priority.keeps_up


@pytest.mark.parametrize(("text", "why"), [("1001", "the maximum"), ("-1001", "the minimum"), ("high", "high")])
def test_invalid_priority_is_rejected(text: str, why: str) -> None:
    with pytest.raises(ConfigError, match=f"--leader-priority.*{why}"):
        load([f"--leader-priority={text}"], {})


def test_priority_from_the_environment() -> None:
    assert load([], {"ETCD_LEADER_PRIORITY": "-5"}).leader_priority == -5
