"""Leadership transfer on request (MT-40 to MT-43), and before stopping (RF-23)."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.raft.types import ConfState
from raftkv.server.cluster.leadership import PIN_S, Leadership
from raftkv.server.errors import BadTransferee, NotLeader, Stopped, TransferTooSlow
from tests.unit.server.cluster.support import FakeLink, FakeLinks

ME, ONE, TWO, LEARNER = 1, 2, 3, 4
EXPIRES_S = 7.0


class Harness:
    """Acts as the core, and knows since when each member has been connected."""

    def __init__(self, *, is_leader: bool = True, since: dict[int, float] | None = None) -> None:
        self.is_leader = is_leader
        self.transfers: list[int] = []
        self.scheduled = 0
        self.moved: list[tuple[str, Any]] = []
        core: Any = self
        connected: dict[int, float] = {ONE: 10.0, TWO: 5.0} if since is None else since
        self.matches = {ME: 9, ONE: 9, TWO: 9, LEARNER: 9}
        """Up to where the log of each member is known to match. Entry 9 is committed."""
        self.committed = 9
        self.links: Any = FakeLinks(FakeLink(*each) for each in connected.items())
        self.leadership = Leadership(core, self.links, self._schedule, EXPIRES_S)

    def _schedule(self) -> None:
        self.scheduled += 1

    def status(self) -> Any:
        conf_state = ConfState(voters=(ME, ONE, TWO), learners=(LEARNER,))
        progress = {each: SimpleNamespace(match=match) for each, match in self.matches.items()}
        return SimpleNamespace(id=ME, conf_state=conf_state, committed=9, progress=progress)

    def transfer_leader(self, target: int) -> None:
        self.transfers.append(target)

    def move(self, target: int, name: str = "", now: float = 100.0) -> None:
        self.leadership.move(target, now, lambda *results: self.moved.append(results), name)

    def results(self) -> list[tuple[str, type]]:
        return [(name, type(error)) for name, error in self.moved]


OK = type(None)


def test_only_leader_can_move_leadership() -> None:
    """MT-40."""
    harness = Harness(is_leader=False)
    for target in (ME, ONE, 99, 0):
        harness.move(target)
    assert [error for _, error in harness.results()] == [NotLeader] * 4
    assert harness.transfers == []


@pytest.mark.parametrize("target", [0, 99, LEARNER])
def test_target_must_be_a_voter(target: int) -> None:
    """MT-41, CL-45."""
    harness = Harness()
    harness.move(target)
    assert harness.results() == [("", BadTransferee)]
    assert harness.transfers == []


def test_move_to_current_leader_succeeds_immediately() -> None:
    """MT-42."""
    harness = Harness()
    harness.move(ME)
    assert harness.results() == [("", OK)]
    assert (harness.transfers, harness.scheduled) == ([], 0)


def test_move_succeeds_when_target_becomes_leader() -> None:
    """MT-43."""
    harness = Harness()
    harness.move(ONE, "first")
    harness.move(ONE, "second")
    harness.move(TWO, "other")
    assert (harness.transfers, harness.scheduled, harness.moved) == ([ONE, ONE, TWO], 3, [])
    harness.leadership.on_leader(ME)
    assert harness.moved == []
    harness.leadership.on_leader(ONE)
    assert harness.results() == [("first", OK), ("second", OK)]
    harness.leadership.on_leader(ONE)
    harness.leadership.on_leader(TWO)
    assert harness.results()[2:] == [("other", OK)]


def test_move_times_out() -> None:
    """MT-43."""
    harness = Harness()
    harness.move(ONE, "first", now=100.0)
    harness.move(ONE, "second", now=101.0)
    harness.leadership.on_tick(100.0 + EXPIRES_S - 0.01)
    assert harness.moved == []
    harness.leadership.on_tick(100.0 + EXPIRES_S)
    assert harness.results() == [("first", TransferTooSlow)]
    harness.leadership.on_leader(ONE)
    assert harness.results()[1:] == [("second", OK)]
    harness.leadership.on_tick(1e9)
    assert len(harness.moved) == 2


def test_move_pins_its_target_until_another_leader_or_the_time_limit() -> None:
    harness = Harness()
    leadership = harness.leadership
    harness.move(ONE, now=100.0)
    assert not leadership.is_pinned()
    leadership.on_leader(ONE)
    leadership.on_tick(100.0 + PIN_S - 1)
    assert leadership.is_pinned()
    leadership.on_leader(TWO)
    assert not leadership.is_pinned()
    harness.move(ME, now=1000.0)
    assert leadership.is_pinned()
    leadership.on_tick(1000.0 + PIN_S)
    assert not leadership.is_pinned()


def test_stopping_fails_each_move_once() -> None:
    """G-56."""
    harness = Harness()
    harness.move(ONE, "a")
    harness.move(TWO, "b")
    harness.leadership.fail_all()
    harness.leadership.fail_all()
    harness.leadership.on_leader(ONE)
    assert harness.results() == [("a", Stopped), ("b", Stopped)]


# --- before stopping --------------------------------------------------------------------------------------------------


async def stop_leader(harness: Harness, *, completes: bool = True) -> None:
    transfer = asyncio.ensure_future(harness.leadership.transfer_before_stop(60.0 if completes else 0.05))
    await asyncio.sleep(0)
    if completes:
        assert not transfer.done()
        harness.is_leader = False
    await transfer


async def test_stopping_leader_picks_longest_connected_voter() -> None:
    """RF-23."""
    harness = Harness(since={ONE: 10.0, TWO: 5.0, LEARNER: 0.0, 99: 0.0})
    await stop_leader(harness)
    assert (harness.transfers, harness.scheduled) == ([TWO], 1)


async def test_stopping_leader_prefers_a_higher_priority_unless_that_voter_lags() -> None:
    harness = Harness()
    harness.links.get(ONE).leader_priority = 1
    harness.leadership.start_transfer("now")
    harness.matches[ONE] = 8
    harness.leadership.start_transfer("now")
    assert harness.transfers == [ONE, TWO]


@pytest.mark.parametrize("flaw", [{"reaches": (ME, TWO)}, {"can_lead": False}, {"is_mutual": False}], ids=str)
def test_health_and_reach_come_before_priority(flaw: dict[str, object]) -> None:
    harness = Harness(since={ONE: 1.0, TWO: 5.0, LEARNER: 0.0})
    vars(harness.links.get(ONE)).update(flaw, leader_priority=1)
    assert harness.leadership.start_transfer("now") == TWO
    assert harness.leadership.start_transfer("now", among=[ONE]) == ONE


def test_append_in_flight_does_not_outweigh_priority() -> None:
    harness = Harness()
    harness.links.get(TWO).leader_priority = -1
    harness.committed = harness.matches[ONE] = 8
    harness.leadership.on_tick(1.0)
    harness.committed = 9
    assert harness.leadership.start_transfer("now") == ONE


async def test_lagging_voter_is_last_choice() -> None:
    """Its disk may be full, or its connection may work in one direction only."""
    harness = Harness()
    harness.matches[TWO] = 8
    await stop_leader(harness)
    assert harness.transfers == [ONE]
    alone = Harness(since={TWO: 5.0})
    alone.matches[TWO] = 8
    await stop_leader(alone)
    assert alone.transfers == [TWO]


async def test_stopping_leader_waits_for_transfer_only_until_timeout() -> None:
    harness = Harness()
    await stop_leader(harness, completes=False)
    assert harness.is_leader


@pytest.mark.parametrize(
    "harness",
    [Harness(is_leader=False), Harness(since={}), Harness(since={LEARNER: 0.0})],
    ids=["follower", "alone", "learners"],
)
async def test_no_transfer_without_leadership_or_successor(harness: Harness) -> None:
    await harness.leadership.transfer_before_stop(60.0)
    assert harness.transfers == []
