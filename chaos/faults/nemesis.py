"""Executes the plan: chooses the members for each step, starts and ends the fault, and records the timeline.

`kinds` implements the faults, and `plan` schedules them.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping, Sequence
from typing import Final

from chaos.errors import CannotRunError
from chaos.faults.kinds import FAULTS, Environment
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
_MAX_SLEEP_S: Final = 0.25


class Nemesis:
    """Injects faults; the name is Jepsen's. Call `run` with the plan, then `heal`."""

    def __init__(
        self,
        cluster: Cluster,
        links: Links,
        clock: Callable[[], float],
        log: Callable[[str], None],
        client: AsyncClient,
        active_s: Callable[[], float] | None = None,
    ) -> None:
        """`clock` is for the timeline, `active_s` for the plan: see `FairClock`. `client` knows all slots."""
        self.timeline: list[Injected] = []
        self._since_s = 0.0
        """When the plan started."""
        self._cluster = cluster
        self._environment = Environment(cluster, links)
        self._clock = clock
        self._active_s = active_s or clock
        self._log = log
        self.lock: Final = asyncio.Lock()
        """Held while processes or links are being changed."""
        self._client = client
        self._in_flight: dict[str, asyncio.Task[Status | None]] = {}
        """The pending Status request of each member."""

    async def run(self, plan: Sequence[Step]) -> None:
        """Returns when the last step has ended. Raises CannotRunError if a fault could not be started or undone."""
        self._since_s = self._active_s()
        try:
            async with asyncio.TaskGroup() as steps:
                for step in plan:
                    steps.create_task(self._execute(step))
        except BaseExceptionGroup as group:
            failed = group.subgroup(CannotRunError)
            if failed is None:
                raise
            raise failed.exceptions[0] from group

    async def _execute(self, step: Step) -> None:
        await self.sleep_until(step.at_s)
        victims, note = await self.choose(step)
        fault = FAULTS[step.fault]
        async with self.lock:
            self._cluster.detect_crashes()
            event = Injected(step.fault, step.target, [victim.name for victim in victims], self._clock())
            self.timeline.append(event)
            detail = await asyncio.to_thread(fault.begin, self._environment, step, victims)
            event.detail = "; ".join(filter(None, (detail, note)))
        on = ", ".join(event.on)
        self._log(f"{event.fault} {on} ({event.target}) for {step.lasts_s:.1f} s {event.detail}".rstrip())
        await self.sleep_until(step.at_s + step.lasts_s)
        async with self.lock:
            await asyncio.to_thread(fault.end, self._environment, step, victims)
            event.until_s = self._clock()

    async def sleep_until(self, at_s: float) -> None:
        """Sleeps until this time in the plan, in short intervals: see `FairClock.active_s`."""
        while (left_s := self._since_s + at_s - self._active_s()) > 0:
            await asyncio.sleep(min(left_s, _MAX_SLEEP_S))

    async def choose(self, step: Step) -> tuple[list[Member], str]:
        """The members for the step, and a note about the choice."""
        members = self._cluster.members
        if step.target is Target.ALL:
            return members, ""
        leader = await self.find_leader()
        if leader is None:
            return [members[int(step.pick * len(members))]], "no leader, chose a random member"
        if step.target is Target.LEADER:
            return [leader], ""
        followers = [member for member in members if member is not leader] or [leader]
        return [followers[int(step.pick * len(followers))]], ""

    async def find_leader(self) -> Member | None:
        """The member that claims leadership in the highest term; None if there is none for FIND_LEADER_S."""
        give_up_s = self._clock() + FIND_LEADER_S
        while self._clock() < give_up_s:
            leader = leader_of(await self.statuses())
            if leader:
                return self._cluster.member(leader)
            await asyncio.sleep(_POLL_S)
        return None

    async def statuses(self, timeout_s: float = STATUS_TIMEOUT_S) -> dict[str, Status]:
        """The status of all running members that respond in time. Slower requests stay in flight for the next call,
        because on a busy machine the login alone may take that long."""
        running = {member.name: member for member in self._cluster.members if member.state is State.RUNNING}
        for name, member in running.items():
            if name not in self._in_flight:
                self._in_flight[name] = asyncio.create_task(self._status(member))
        requests = {name: self._in_flight[name] for name in running}
        if requests:
            await asyncio.wait(requests.values(), timeout=timeout_s)
        return {
            name: status for name, task in requests.items() if task.done() and (status := task.result()) is not None
        }

    async def _status(self, member: Member) -> Status | None:
        try:
            return await self._client.maintenance.status(member.endpoint)
        except EtcdError:
            return None
        finally:
            del self._in_flight[member.name]

    async def heal(self) -> None:
        """Restores all links, and starts all members. The steps must have ended, or been cancelled."""
        async with self.lock:
            await asyncio.to_thread(self._environment.links.heal)
            self._cluster.revive()


def leader_of(statuses: Mapping[str, Status]) -> str:
    """The member that claims leadership in the highest term. Empty if there is none."""
    leaders = [(each.raft_term, name) for name, each in statuses.items() if each.leader == each.header.member_id != 0]
    return max(leaders)[1] if leaders else ""
