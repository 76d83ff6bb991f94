"""Early elections: what counts as evidence, and the order of the voters' turns, on a fake clock."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from raftkv.config.loader import load
from raftkv.raft.types import NOBODY
from raftkv.server.cluster.failover import Failover
from tests.support.fakes import FakeLoop
from tests.unit.server.cluster.support import FakeLink, FakeLinks

LOWER, ME, HIGHER, LEADER = 1, 2, 3, 9


class Harness:
    """Acts as the core of a follower whose leader has just closed both connections."""

    def __init__(self, *flags: str, voters: tuple[int, ...] = (ME, HIGHER, LEADER)) -> None:
        self.loop = FakeLoop()
        self.started_s = self.loop.time()
        self.lead, self.term, self.saves_in_flight = LEADER, 4, 0
        self.hears = False
        self.campaigns_ms: list[int] = []
        self.leader = FakeLink(LEADER, None)
        self.others = [FakeLink(each, self.started_s - 1) for each in voters if each not in (ME, LEADER)]
        lifecycle = self.lifecycle = SimpleNamespace(stopped=SimpleNamespace(done=bool), fail=pytest.fail)
        raft: Any = SimpleNamespace(
            loop=self.loop, core=self, member_id=ME, voters=lambda: voters, wake=bool, lifecycle=lifecycle
        )
        links: Any = FakeLinks([self.leader, *self.others])
        Failover(raft, links, lambda _member: self.hears, lambda: True, load(flags, {})).on_disconnected(LEADER)

    def forget_leader(self) -> None:
        self.lead = NOBODY

    def pre_campaign(self) -> None:
        self.campaigns_ms.append(round(1000 * (self.loop.time() - self.started_s)))

    def status(self) -> Harness:
        return self

    def refuse(self) -> Harness:
        self.leader.refused_s = self.loop.time()
        return self

    def run(self, ms: int) -> Harness:
        for _ in range(ms):
            self.loop.advance(0.001)
        return self


def test_refused_redial_starts_turns_until_the_election_timeout() -> None:
    harness = Harness().run(1)
    assert harness.leader.dials == 1
    assert harness.refuse().run(140).lead == LEADER, "a live leader gets time to reconnect"
    assert harness.run(30).lead == NOBODY
    campaigns_ms = harness.run(3000).campaigns_ms
    assert campaigns_ms[0] < 200
    assert 800 < campaigns_ms[-1] <= 1000
    assert harness.leader.dials == 1


def test_redials_that_time_out_are_no_evidence() -> None:
    harness = Harness().run(3000)
    assert (harness.lead, harness.campaigns_ms) == (LEADER, [])
    assert harness.leader.dials < 12


def test_leader_that_connects_again_is_kept() -> None:
    harness = Harness().refuse().run(100)
    harness.hears = True
    assert harness.run(3000).lead == LEADER


def test_message_from_the_leader_ends_the_turns() -> None:
    harness = Harness().refuse().run(200)
    harness.lead = LEADER
    assert (harness.run(3000).lead, len(harness.campaigns_ms)) == (LEADER, 1)


@pytest.mark.parametrize(("says_it_leads", "lead"), [(False, NOBODY), (True, LEADER), (None, LEADER)])
def test_restarted_leader_is_asked(says_it_leads: bool | None, lead: int) -> None:
    harness = Harness().run(5)
    harness.hears, harness.leader.up_since_s, harness.leader.says_it_leads = True, harness.loop.time(), says_it_leads
    assert harness.run(20).lead == lead


def test_member_that_lost_the_others_too_keeps_its_leader() -> None:
    harness = Harness().refuse().run(5)
    harness.others[0].up_since_s = harness.loop.time()
    assert harness.run(3000).lead == LEADER


@pytest.mark.parametrize("voters", [(LOWER, HIGHER, LEADER), (ME, LEADER)], ids=["learner", "two voters"])
def test_no_early_election_if_it_cannot_be_won(voters: tuple[int, ...]) -> None:
    assert Harness(voters=voters).refuse().run(3000).lead == LEADER


def test_turns_go_by_priority_and_then_by_id() -> None:
    def first_turn_ms(other: int, priority: int) -> int:
        return Harness(f"--leader-priority={priority}", voters=(ME, other, LEADER)).refuse().run(400).campaigns_ms[0]

    assert first_turn_ms(HIGHER, 0) == first_turn_ms(LOWER, 1) < first_turn_ms(LOWER, 0) == first_turn_ms(HIGHER, -1)


def test_voter_that_reaches_fewer_survivors_campaigns_later() -> None:
    def first_turn_ms(reaches: tuple[int, ...]) -> int:
        harness = Harness(voters=(LOWER, ME, HIGHER, LEADER)).refuse()
        harness.others[0].reaches = reaches
        return harness.run(400).campaigns_ms[0]

    assert first_turn_ms((ME, LEADER)) < first_turn_ms((ME, HIGHER)) == first_turn_ms((ME, HIGHER, LEADER))


def test_distant_members_get_more_time() -> None:
    harness = Harness().refuse()
    harness.leader.min_rtt_s = harness.others[0].min_rtt_s = 0.04
    first_ms, second_ms, *_ = harness.run(1000).campaigns_ms
    assert first_ms > 150 + 4 * 40
    assert second_ms - first_ms >= 2 * (50 + 2 * 40)


def test_split_vote_is_retried_before_the_election_timeout() -> None:
    harness = Harness().refuse().run(200)
    harness.term += 1
    assert len(harness.run(180).campaigns_ms) == 1, "the election gets time to finish"
    assert len(harness.run(60).campaigns_ms) == 2


def test_candidate_does_not_give_up_an_election_that_waits_for_disks() -> None:
    harness = Harness().refuse().run(200)
    harness.term, harness.saves_in_flight = 5, 1
    harness.run(300).saves_in_flight = 0
    assert len(harness.run(300).campaigns_ms) == 1


def test_error_in_a_campaign_stops_the_member(monkeypatch: pytest.MonkeyPatch) -> None:
    harness, failure = Harness(), MemoryError()
    harness.lifecycle.fail = Mock()
    monkeypatch.setattr(harness, "pre_campaign", Mock(side_effect=failure))
    harness.refuse().run(200).lifecycle.fail.assert_called_with(failure)
