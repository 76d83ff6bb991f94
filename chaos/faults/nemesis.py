"""Carries out the plan: chooses the members for each step, starts and ends the fault, and records the timeline.

`faults` has the effects, `plan` the steps.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from chaos.errors import CannotRunError
from chaos.faults.kinds import FAULTS, Scene
from chaos.faults.plan import Step, Target
from chaos.harness.cluster import Cluster
from chaos.harness.links import Links
from chaos.harness.member import Member, State
from chaos.report.results import Injected
from raftkv.client import AsyncClient, EtcdError, Status

STATUS_TIMEOUT_S: Final = 0.8
FIND_LEADER_S: Final = 2.0
"""How long to look for a leader. Without one, the step uses any member, so that the plan continues."""
_POLL_S: Final = 0.1
_NAP_S: Final = 0.25


class Nemesis:
    """`run` the plan, then `heal`."""

    def __init__(
        self,
        cluster: Cluster,
        links: Links,
        clock: Callable[[], float],
        say: Callable[[str], None],
        client: AsyncClient,
        playing_s: Callable[[], float] | None = None,
    ) -> None:
        """`clock` is for the timeline, `playing_s` for the plan: see `FairClock`. `client`: of all places."""
        self.timeline: list[Injected] = []
        self._since_s = 0.0
        """When the plan began."""
        self._cluster = cluster
        self._scene = Scene(cluster, links)
        self._clock = clock
        self._playing_s = playing_s or clock
        self._say = say
        self.turn: Final = asyncio.Lock()
        """Held while processes or links are being changed."""
        self._client = client
        self._asked: dict[str, asyncio.Task[Status | None]] = {}
        """Members that have not answered yet."""

    async def run(self, plan: Sequence[Step]) -> None:
        """Returns when the last step has ended. Raises CannotRunError if a fault could not be started or undone."""
        self._since_s = self._playing_s()
        try:
            async with asyncio.TaskGroup() as steps:
                for step in plan:
                    steps.create_task(self._play(step))
        except BaseExceptionGroup as group:
            failed = group.subgroup(CannotRunError)
            if failed is None:
                raise
            raise failed.exceptions[0] from group

    async def _play(self, step: Step) -> None:
        await self.sleep_until(step.at_s)
        victims, note = await self.choose(step)
        fault = FAULTS[step.fault]
        async with self.turn:
            self._cluster.look_after()
            begun = Injected(step.fault, step.target, [victim.name for victim in victims], self._clock())
            self.timeline.append(begun)
            detail = await asyncio.to_thread(fault.begin, self._scene, step, victims)
            begun.detail = "; ".join(filter(None, (detail, note)))
        on = ", ".join(begun.on)
        self._say(f"{begun.fault} {on} ({begun.target}) for {step.lasts_s:.1f} s {begun.detail}".rstrip())
        await self.sleep_until(step.at_s + step.lasts_s)
        async with self.turn:
            await asyncio.to_thread(fault.end, self._scene, step, victims)
            begun.until_s = self._clock()

    async def sleep_until(self, moment_s: float) -> None:
        """Until this moment of the plan, in short naps: see `FairClock.playing_s`."""
        while (left_s := self._since_s + moment_s - self._playing_s()) > 0:
            await asyncio.sleep(min(left_s, _NAP_S))

    async def choose(self, step: Step) -> tuple[list[Member], str]:
        """The members for the step, and a note about the choice."""
        members = self._cluster.members
        if step.target is Target.ALL:
            return members, ""
        leader = await self.find_leader()
        if leader is None:
            return [members[int(step.pick * len(members))]], "there was no leader: any member"
        if step.target is Target.LEADER:
            return [leader], ""
        followers = [member for member in members if member is not leader] or [leader]
        return [followers[int(step.pick * len(followers))]], ""

    async def find_leader(self) -> Member | None:
        """The member that reports to be the leader in the highest term; None if there is none for FIND_LEADER_S."""
        give_up_s = self._clock() + FIND_LEADER_S
        while self._clock() < give_up_s:
            leader = leader_of(await self.statuses())
            if leader:
                return self._cluster.member(leader)
            await asyncio.sleep(_POLL_S)
        return None

    async def statuses(self, timeout_s: float = STATUS_TIMEOUT_S) -> dict[str, Status]:
        """The status of all running members that answer in time. The others go on with their answers until the next
        call: on a busy machine the login alone may take that long."""
        running = {member.name: member for member in self._cluster.members if member.state is State.RUNNING}
        for name, member in running.items():
            if name not in self._asked:
                self._asked[name] = asyncio.create_task(self._ask(member))
        asked = {name: self._asked[name] for name in running}
        if asked:
            await asyncio.wait(asked.values(), timeout=timeout_s)
        return {name: status for name, task in asked.items() if task.done() and (status := task.result()) is not None}

    async def _ask(self, member: Member) -> Status | None:
        try:
            return await self._client.maintenance.status(member.endpoint)
        except EtcdError:
            return None
        finally:
            del self._asked[member.name]

    async def heal(self) -> None:
        """Repairs all links, and starts all members. The steps must have ended, or been cancelled."""
        async with self.turn:
            await asyncio.to_thread(self._scene.links.heal)
            self._cluster.revive()


def leader_of(statuses: Mapping[str, Status]) -> str:
    """The member that reports to be the leader in the highest term. Empty if there is none."""
    leaders = [(each.raft_term, name) for name, each in statuses.items() if each.leader == each.header.member_id != 0]
    return max(leaders)[1] if leaders else ""
