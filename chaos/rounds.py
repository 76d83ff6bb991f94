"""One round: clients work while faults happen; then everything is repaired, and the histories are judged.

A long run has many rounds on the same members, so that its histories need no more memory than those of one round.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Final, NamedTuple

from chaos.checkers import aftermath, revisions
from chaos.checkers.aftermath import Aftermath
from chaos.checkers.verdict import Result, Verdict
from chaos.errors import CannotRunError
from chaos.faults import plan
from chaos.faults.nemesis import Nemesis
from chaos.faults.operator import Upkeep
from chaos.harness.admin import Admin, GaveUpError
from chaos.harness.cluster import Cluster
from chaos.report.results import Report
from chaos.workloads import WORKLOADS, Visitor, Workload, World
from chaos.workloads.base import Connect

CALM_S: Final = 1.0
"""How long clients continue after the faults, so that the histories do not end with the last one."""
LAST_CALLS_S: Final = 25.0
"""Longer than any timeout of a client. A workload that has not ended by then hangs."""
UPKEEP_WITHIN_S: Final = 25.0
"""How long the last operation may go on after the faults."""
JUDGE_WITHIN_S: Final = 60.0
"""Time limit for checking all histories. Checks that take longer are undecided."""
TOO_BUSY: Final = 0.4
"""If members had to wait for a processor for more than this part of the time, being late is no fault of theirs."""
SWEEP_WITHIN_S: Final = 30.0


class Stage(NamedTuple):
    """What all rounds of a run share."""

    cluster: Cluster
    nemesis: Nemesis
    upkeep: Upkeep
    admin: Admin
    connect: Connect
    connect_as_root: Connect
    connect_as_visitor: Connect | None
    clock: Callable[[], float]
    fair_clock: Callable[[], float]
    say: Callable[[str], None]


class Round:
    """`go`, then `write` if the histories should be kept."""

    def __init__(self, stage: Stage, seed: str, number: int, workloads: Sequence[str]) -> None:
        self._stage = stage
        self._seed = seed
        self._number = number
        self._names = workloads
        self._workloads: list[Workload] = []
        self._stopping = asyncio.Event()

    def needed(self) -> int:
        """The oldest revision that a client of this round still has to read. 0 before it has begun."""
        return min((each.needed() for each in self._workloads), default=0)

    async def go(self, seconds: float, faults: Sequence[str], report: Report) -> list[Verdict]:
        stage = self._stage
        steps = plan.draw(self._seed, seconds, faults)
        operations = plan.draw_operations(self._seed, seconds, faults)
        since = await self._sweep()
        visitor = None if stage.connect_as_visitor is None else Visitor(stage.connect_as_visitor, stage.admin)
        world = World(
            [place.name for place in stage.cluster.places],
            lambda: stage.cluster.names,
            stage.connect,
            self._seed,
            stage.clock,
            stage.fair_clock,
            self._stopping,
            f"{self._number}.",
            since,
            visitor,
        )
        self._workloads = [WORKLOADS[name](world) for name in self._names]
        planned = f"{len(steps)} faults and {sum(map(len, operations))} operations are planned"
        stage.say(f"{len(stage.cluster.members)} members serve; {planned}")
        settled, after = await self._suffer(steps, operations, seconds)
        verdicts = [settled, after.verdict]
        if after.alive:
            stage.say(f"writes again ({after.took}); final reads")
            await asyncio.gather(*(each.finish(after.alive) for each in self._workloads))
            verdicts.append(await aftermath.same_hashes(after.alive, stage.connect_as_root, now_s=stage.fair_clock))
        else:
            stage.say("no member accepts writes again: skipping the final reads")
        stage.say("judging")
        for each in self._workloads:
            report.count(each.name, each.counts())
            report.see(each.ops())
        return [*verdicts, *stage.upkeep.backups(), *await asyncio.to_thread(self._judge)]

    async def _sweep(self) -> int:
        """Deletes what the last round has left. Returns the revision after that."""
        admin = self._stage.admin
        try:
            revision = await admin.delete_all("", SWEEP_WITHIN_S)
            if self._number:
                await admin.compact(revision, SWEEP_WITHIN_S)
            return revision
        except GaveUpError as error:
            raise CannotRunError(f"the members do not delete what was there before this round: {error}") from error

    async def _suffer(
        self, steps: Sequence[plan.Step], operations: Sequence[Sequence[plan.Step]], seconds: float
    ) -> tuple[Verdict, Aftermath]:
        """Runs clients and faults, then repairs everything. Returns whether members recovered."""
        stage = self._stage
        clients = asyncio.gather(*(each.run() for each in self._workloads))
        nemesis = asyncio.create_task(stage.nemesis.run(steps))
        stage.upkeep.stopping = False
        upkeep = asyncio.gather(*(stage.upkeep.run(each) for each in operations))
        try:
            await self._either(nemesis, clients)
            await self._either(asyncio.create_task(stage.nemesis.sleep_until(seconds)), clients)
            stage.say("repairing everything")
            healed_s, fair_s = stage.clock(), stage.fair_clock()
            await stage.nemesis.heal()
            stage.upkeep.stopping = True
            await self._either(asyncio.create_task(self._end_of(upkeep)), clients)
            settled = await stage.upkeep.settle()
            after = await aftermath.writes_again(stage.cluster.names, stage.connect_as_root, now_s=stage.fair_clock)
            passed_s = stage.clock() - healed_s
            busy = (passed_s, passed_s - (stage.fair_clock() - fair_s))
            settled, recovered = _excused(settled, *busy), _excused(after.verdict, *busy)
            await self._either(asyncio.create_task(asyncio.sleep(CALM_S)), clients)
            self._stopping.set()
            if not await self._ends_within(clients, LAST_CALLS_S):
                raise RuntimeError(f"a client has not ended {LAST_CALLS_S:g} s after it was told to")
            clients.result()
        finally:
            clients.cancel()
            nemesis.cancel()
            upkeep.cancel()
            await asyncio.gather(nemesis, upkeep, clients, return_exceptions=True)
        return settled, after._replace(verdict=recovered)

    async def _end_of(self, upkeep: asyncio.Future[list[None]]) -> None:
        """Lets the last operation end; `settle` does what is left."""
        if await self._ends_within(upkeep, UPKEEP_WITHIN_S):
            upkeep.result()
        else:
            upkeep.cancel()

    async def _ends_within(self, future: asyncio.Future[list[None]], seconds: float) -> bool:
        """`seconds`: on the fair clock."""
        give_up_s = self._stage.fair_clock() + seconds
        while not future.done() and self._stage.fair_clock() < give_up_s:
            await asyncio.wait((future,), timeout=0.2)
        return future.done()

    async def _either(self, task: asyncio.Task[None], clients: asyncio.Future[list[None]]) -> None:
        """Waits for the task. Raises the error of the clients if they end too early."""
        await asyncio.wait((task, clients), return_when=asyncio.FIRST_COMPLETED)
        if clients.done():
            task.cancel()
            clients.result()
        await task

    def _judge(self) -> list[Verdict]:
        give_up_at = time.monotonic() + JUDGE_WITHIN_S
        found = [revisions.check("all", (op for each in self._workloads for op in each.ops()))]
        for each in self._workloads:
            found += each.verdicts(give_up_at)
        return found

    def write(self, directory: Path) -> None:
        """Writes all histories to files."""
        directory.mkdir(exist_ok=True)
        for each in self._workloads:
            each.write(directory)


def _excused(found: Verdict, passed_s: float, waited_s: float) -> Verdict:
    """Members that were late because they had no processor prove nothing."""
    if found.result is not Result.FAILED or waited_s < TOO_BUSY * passed_s:
        return found
    why = f"the machine was too busy: members waited for a processor for {waited_s:.0f} of {passed_s:.0f} s"
    return found._replace(result=Result.UNDECIDED, evidence=(why, *found.evidence))
