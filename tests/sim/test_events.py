"""The events that the console lists tell the story of each fault, on every member and at the right times."""

from __future__ import annotations

import asyncio
import re
from collections.abc import Awaitable, Callable
from functools import partial
from itertools import product
from pathlib import Path
from typing import Final

import pytest

from raftkv.pb import inspect_pb2, rpc_pb2
from tests.sim import simulation
from tests.sim.faults import Nemesis
from tests.sim.scenario import Scenario, name_of
from tests.sim.system import EPOCH_S

pytestmark = pytest.mark.slow

M1, M2, M3, M4, M5 = map(name_of, range(1, 6))
"""They are addresses. `Story.events` writes them as m1 to m5."""
NOTICES_S: Final = 12.0
"""Enough to notice a silent link, and to elect another leader."""
RETURNS_S: Final = 5.0
PROBE_S: Final = 1.2
"""A peer was last heard at most this long before it fell silent."""


class Story(simulation.Simulation):
    """m1 leads at first."""

    def __init__(self, plot: Callable[[Story], Awaitable[None]], scenario: Scenario, root: Path) -> None:
        super().__init__(scenario, root)
        self._plot = plot
        self.since_s = 0.0

    async def _work(self, nemesis: Nemesis) -> None:
        for each in self.voters():
            each.start()
        await asyncio.sleep(simulation.LEADS_BY_S + RETURNS_S)
        assert self.machines[M1].leads
        assert {each.kind for each in await self.events()} == {"start", "election"}
        self.since_s = self.time_s
        await self._plot(self)

    @property
    def time_s(self) -> float:
        return EPOCH_S + self.world.now_s

    def check_results(self) -> None:
        """There are no workloads, and so no histories."""

    async def events(self, member: str = M1) -> list[inspect_pb2.TimelineEvent]:
        """Since the plot began, the oldest first."""
        async with self.connect(member, 5.0) as client:
            request, response = inspect_pb2.ClusterRequest(), inspect_pb2.ClusterResponse
            found = await client.call("raftkvpb.Inspect/Cluster", request, response)
        for each in found.events:
            each.text = each.text.replace(M1.removesuffix("1"), "m")
        return [each for each in reversed(found.events) if each.time > self.since_s - PROBE_S]

    async def texts(self, member: str = M1) -> list[str]:
        return [each.text for each in await self.events(member)]

    async def do(self, action: Callable[[], object], then_s: float) -> None:
        self.world.after(0.0, action)
        await asyncio.sleep(then_s)

    async def restart(self, name: str, how: str, down_s: float = 2.0) -> None:
        member = self.machines[name]
        member.is_on = False
        await self.do(getattr(member, how), down_s)
        await self.do(member.start, RETURNS_S)

    async def split(self, one: list[str], other: list[str]) -> None:
        await self.do(lambda: self.network.cut.update(product(one, other), product(other, one)), NOTICES_S)


def play(monkeypatch: pytest.MonkeyPatch, plot: Callable[[Story], Awaitable[None]], members: int = 3) -> None:
    monkeypatch.setattr(simulation, "Simulation", partial(Story, plot))
    outcome = simulation.run(Scenario(1, (), (), (), members=members, priorities=(1,)))
    assert not outcome.failure, f"{outcome.failure}\n{outcome.trace}"


@pytest.mark.parametrize(("how", "warning"), [("kill", []), ("stop", ["m3 was asked to stop."])])
def test_a_restart(monkeypatch: pytest.MonkeyPatch, how: str, warning: list[str]) -> None:
    async def plot(story: Story) -> None:
        await story.restart(M3, how, down_s=10)
        outage = ["m1 and m2 lost contact with m3.", "m3 started.", "m1 and m2 reach m3 again."]
        for member in story.members():
            events = await story.events(member)
            assert [each.text for each in events] == warning + outage
            assert [each.time - story.since_s for each in events[-3:]] == pytest.approx([0, 10, 10], abs=0.5)

    play(monkeypatch, plot)


def test_a_paused_leader_dates_only_its_own_losses_by_its_return(monkeypatch: pytest.MonkeyPatch) -> None:
    async def plot(story: Story) -> None:
        process = story.machines[M1].process
        assert process is not None
        await story.do(partial(process.suspend, 45), NOTICES_S)
        async with story.connect(M2, 5.0) as client:
            for action in (rpc_pb2.AlarmRequest.ACTIVATE, rpc_pb2.AlarmRequest.DEACTIVATE):
                request = rpc_pb2.AlarmRequest(action=action, memberID=7, alarm=rpc_pb2.NOSPACE)
                await client.call("etcdserverpb.Maintenance/Alarm", request, rpc_pb2.AlarmResponse)
        during = await story.events(M2)
        assert [each.kind for each in during] == ["link", "election", "alarm", "alarm"]
        assert during[0].text == "m2 and m3 lost contact with m1."
        assert during[0].time == pytest.approx(story.since_s, abs=PROBE_S)
        await asyncio.sleep(45)
        after = await story.events(M1)
        assert [each for each in after if each in during] == during
        news = [each.text for each in after if each not in during]
        assert "m2 and m3 reach m1 again." in news
        assert all(each.startswith("m1 ") or each.endswith(" again.") for each in news)
        assert all(each.time > story.since_s + 44 for each in after if each not in during)

    play(monkeypatch, plot)


def test_a_partition_of_two_from_three(monkeypatch: pytest.MonkeyPatch) -> None:
    async def plot(story: Story) -> None:
        await story.split([M1, M2, M3], [M4, M5])
        (majority,), (minority,) = await story.events(M1), await story.events(M5)
        assert majority.text == "m1, m2 and m3 lost contact with m4 and m5."
        assert minority.text == "m4 and m5 lost contact with m1, m2 and m3."
        healed_s = story.time_s
        await story.do(story.network.heal, RETURNS_S)
        events = await story.events(M3)
        assert events[:2] in ([majority, minority], [minority, majority])
        assert sorted(each.text for each in events[2:]) == [
            "m1, m2 and m3 reach m4 and m5 again.",
            "m4 and m5 reach m1, m2 and m3 again.",
        ]
        assert [each.time for each in events] == pytest.approx([story.since_s] * 2 + [healed_s] * 2, abs=PROBE_S)

    play(monkeypatch, plot, members=5)


def test_a_one_way_cut_and_then_a_flapping_link(monkeypatch: pytest.MonkeyPatch) -> None:
    async def plot(story: Story) -> None:
        link = {(M2, M3)}
        story.network.refusing.update(link)
        await story.do(partial(story.network.reset, link), NOTICES_S)
        await story.do(story.network.heal, NOTICES_S)
        outage = ["m2 lost contact with m3.", "m2 reaches m3 again."]
        assert await story.texts() == outage
        for _ in range(30):
            await story.do(partial(story.network.reset, link), 1.0)
        await asyncio.sleep(NOTICES_S)
        assert await story.texts() == [*outage * 3, "m2 keeps losing contact with m3.", "m2 reaches m3 again."]

    play(monkeypatch, plot)


def test_a_short_partition(monkeypatch: pytest.MonkeyPatch) -> None:
    async def plot(story: Story) -> None:
        await story.do(lambda: story.network.cut.update(product([M1, M2], [M3]), product([M3], [M1, M2])), 3.5)
        await story.do(story.network.heal, RETURNS_S)
        events = [each for each in await story.events() if each.text.startswith("m1")]
        assert [each.text for each in events] == ["m1 and m2 lost contact with m3.", "m1 and m2 reach m3 again."]
        assert [each.time - story.since_s for each in events] == pytest.approx([0, 3.5], abs=PROBE_S)

    play(monkeypatch, plot)


def test_the_end_of_a_crash_loop(monkeypatch: pytest.MonkeyPatch) -> None:
    async def plot(story: Story) -> None:
        member = story.machines[M3]
        member.is_on = False
        for _ in range(4):
            await story.do(member.kill, 0.5)
            await story.do(member.start, 2.5)
        member.is_on, killed_s = False, story.time_s
        await story.do(member.kill, 2 * NOTICES_S)
        *earlier, last = await story.events()
        assert "m1 and m2 keep losing contact with m3." in [each.text for each in earlier]
        assert (last.text, last.time) == ("m1 and m2 lost contact with m3.", pytest.approx(killed_s, abs=PROBE_S))

    play(monkeypatch, plot)


def test_a_time_outlasts_a_witness_with_a_wrong_clock(monkeypatch: pytest.MonkeyPatch) -> None:
    async def plot(story: Story) -> None:
        await story.do(partial(story.world.clock_errors_s.update, {M3: 45}), RETURNS_S)
        await story.restart(M3, "kill")
        (started,) = (each for each in await story.events(M2) if each.text == "m3 started.")
        story.machines[M3].is_on = False
        await story.do(story.machines[M3].kill, RETURNS_S)
        await story.restart(M2, "kill")
        assert started in await story.events(M2)

    play(monkeypatch, plot)


@pytest.mark.parametrize("error_s", [0, 3600.3])
def test_rolling_restarts_lose_and_move_nothing(monkeypatch: pytest.MonkeyPatch, error_s: float) -> None:
    async def plot(story: Story) -> None:
        await story.do(partial(story.world.clock_errors_s.update, {M2: error_s}), RETURNS_S)
        await story.restart(M1, "kill", down_s=NOTICES_S)
        known = await story.events(M3)
        assert "election" in {each.kind for each in known}
        for name in story.members() * 2:
            await story.restart(name, "stop")
            before, known = known, await story.events(M3)
            assert known[: len(before)] == before
            assert [each.text for each in known[len(before) :] if each.kind == "start"] == [f"m{name[-1]} started."]
        elections = [each.text for each in known if each.kind == "election"]
        assert len(elections) == len(set(elections))

    play(monkeypatch, plot)


@pytest.mark.parametrize("is_dead", [False, True])
def test_removing_a_member_is_no_loss_of_contact(monkeypatch: pytest.MonkeyPatch, is_dead: bool) -> None:
    async def plot(story: Story) -> None:
        leaving = story.machines[M3]
        assert leaving.node is not None
        member_id, leaving.is_on = leaving.node.member_id, False
        await story.do(leaving.destroy if is_dead else leaving.leave, RETURNS_S)
        async with story.connect(M1, 5.0) as client:
            await client.members.remove(member_id)
            await asyncio.sleep(NOTICES_S)
            await client.members.add("http://absent:2380", learner=True)
        await asyncio.sleep(NOTICES_S)
        *removal, addition = await story.texts(M2)
        assert removal == ["m1 and m2 lost contact with m3."] * is_dead + ["m3 was removed."]
        assert re.fullmatch(r"\w+ was added as a learner at http://absent:2380\.", addition)

    play(monkeypatch, plot)
