"""What the feature gate LeaseCheckpoint means for dead and for live holders, with real members in simulated time."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from pathlib import Path

import pytest

from raftkv.client import AsyncClient
from raftkv.state.lease.lease_checkpoint_schedule import LONG_STEP_S, MAX_INTERVAL_S
from tests.sim import simulation
from tests.sim.faults import Nemesis
from tests.sim.machine import Machine
from tests.sim.scenario import NO_LEASE_CHECKPOINTS, Scenario

pytestmark = pytest.mark.slow

LEASE = 7
TTL_S = 20


class Held(simulation.Simulation):
    """Three members, and a key under a lease that was just granted."""

    def __init__(self, story: Callable[[Held], Awaitable[None]], scenario: Scenario, root: Path) -> None:
        super().__init__(scenario, root)
        self._story = story

    async def _work(self, nemesis: Nemesis) -> None:
        self.nemesis = nemesis
        for each in self.voters():
            each.start()
        await asyncio.sleep(simulation.LEADS_BY_S)
        async with AsyncClient([each.client_address for each in self.voters()], timeout=10.0) as self.client:
            await self.client.leases.grant(TTL_S, id=LEASE)
            await self.client.put("lock", "", lease=LEASE)
            await self._story(self)

    def check_results(self) -> None:
        """There are no workloads, and so no histories."""

    @property
    def leader(self) -> Machine:
        return next(each for each in self.voters() if each.leads)

    async def move_leader(self) -> None:
        successor = next(each for each in self.voters() if not each.leads)
        status = await self.client.maintenance.status(successor.client_address)
        await self.client.maintenance.move_leader(status.header.member_id, self.leader.client_address)

    async def lasts_s(self) -> float:
        """How long the key still exists, from the first response of a leader."""
        assert await self.client.get("lock")
        since_s = self.world.now_s
        while await self.client.get("lock"):
            await asyncio.sleep(0.25)
        return self.world.now_s - since_s


@pytest.fixture
def play(monkeypatch: pytest.MonkeyPatch):
    def run(story: Callable[[Held], Awaitable[None]], settings: tuple[str, ...] = ()) -> None:
        monkeypatch.setattr(simulation, "Simulation", partial(Held, story))
        outcome = simulation.run(Scenario(1, (), (), (), settings=settings))
        assert not outcome.failure, outcome.trace

    return run


@pytest.mark.parametrize("settings", [(), (NO_LEASE_CHECKPOINTS,)], ids=["default", "gate off"])
def test_lease_of_a_dead_holder_ends_although_leaders_change(play, settings: tuple[str, ...]) -> None:
    async def story(held: Held) -> None:
        for _ in range(2):
            await asyncio.sleep(14.0)
            await held.move_leader()
        assert (await held.client.get("lock") is None) != bool(settings)

    play(story, settings)


def test_lease_that_is_renewed_at_a_third_of_its_ttl_causes_no_write(play) -> None:
    async def story(held: Held) -> None:
        index = held.leader.node.applier.index
        for number in range(6):
            await asyncio.sleep(TTL_S / 3)
            if number == 2:
                await held.move_leader()
            await held.client.leases.keep_alive(LEASE)
        assert held.leader.node.applier.index == index + 1  # the first entry of the new leader

    play(story)


def test_late_renewal_holds_for_the_whole_ttl_after_a_power_failure(play) -> None:
    async def story(held: Held) -> None:
        await asyncio.sleep(TTL_S - 1)
        assert held.leader.node.lessor.has_checkpoint(LEASE)
        await held.client.leases.keep_alive(LEASE)
        held.world.after(0.0, held.nemesis.cut_all_power)
        assert await held.lasts_s() > TTL_S

    play(story)


def test_late_renewal_does_not_wait_for_a_leader_that_applies_nothing(play) -> None:
    """As during a long delete or the end of a defragmentation. The stream's other leases would wait behind it."""

    async def story(held: Held) -> None:
        await asyncio.sleep(TTL_S - 3)
        held.leader.node.apply_queue.pause()
        assert await held.client.with_timeout(1.0).leases.keep_alive(LEASE) == TTL_S
        held.world.after(0.0, held.nemesis.kill_leader)
        assert await held.lasts_s() > TTL_S

    play(story)


@pytest.mark.parametrize(("sync_s", "is_saved"), [(0.2, True), (2.0, False), (4.0, False)])
def test_late_renewal_does_not_wait_for_slow_disks(play, sync_s: float, is_saved: bool) -> None:
    """etcd's clients give a lease up when its TTL has passed without a response."""

    async def story(held: Held) -> None:
        for each in held.voters():
            each.disk.sync_s = (sync_s, sync_s)
        await asyncio.sleep(TTL_S - 1)
        assert held.leader.node.lessor.has_checkpoint(LEASE) == is_saved
        assert await held.client.with_timeout(1.0).leases.keep_alive(LEASE) == TTL_S
        for each in held.voters():
            each.disk.sync_s = (0.001, 0.001)

    play(story, ("--election-timeout=5000",))


def test_holder_has_time_to_reconnect_to_a_new_leader(play) -> None:
    async def story(held: Held) -> None:
        await asyncio.sleep(TTL_S - 1)
        held.world.after(0.0, held.nemesis.kill_leader)
        assert 5 < await held.lasts_s() < 8

    play(story)


def test_time_without_a_quorum_does_not_count(play) -> None:
    """The checkpoint is due before the leader notices. Its log is the longest, so it is elected again."""

    async def story(held: Held) -> None:
        await asyncio.sleep(TTL_S / 2 - 0.2)
        leader = held.leader
        lost, absent = (each for each in held.voters() if each is not leader)
        held.world.after(0.0, lost.destroy)
        held.world.after(0.0, held.nemesis.switch_off, absent.name, 2 * TTL_S)
        await asyncio.sleep(TTL_S)
        assert leader.node.rawnode.last_index > leader.node.applier.index
        await asyncio.sleep(TTL_S)
        assert await held.lasts_s() > TTL_S

    play(story)


def test_idle_long_leases_share_a_round_a_minute(play, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(simulation, "END_S", 2 * MAX_INTERVAL_S)

    async def story(held: Held) -> None:
        leases = range(100, 130)
        for lease in leases:
            await held.client.leases.grant(86400, id=lease)
            await asyncio.sleep(2.0)
        index = held.leader.node.applier.index
        await asyncio.sleep(MAX_INTERVAL_S + LONG_STEP_S)
        assert all(held.leader.node.lessor.has_checkpoint(each) for each in leases)
        assert held.leader.node.applier.index - index <= 2 * 3  # two rounds, each with a timestamp

    play(story)
