"""One round: clients work while faults happen; then everything is healed, and the histories are checked.

A long run has many rounds on the same members, so only one round's histories are in memory at a time.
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
from chaos.faults.operator import Operator
from chaos.harness.admin import Admin, GaveUpError
from chaos.harness.cluster import Cluster
from chaos.report.results import Report
from chaos.workloads import Visitor, Workload, World
from chaos.workloads.base import Connect

QUIET_PERIOD_S: Final = 1.0
"""How long clients continue after the faults, so that the histories extend beyond the last fault."""
CLIENT_EXIT_TIMEOUT_S: Final = 25.0
"""Longer than any timeout of a client. A workload that has not finished by then is stuck."""
LAST_OPERATION_TIMEOUT_S: Final = 25.0
"""How long the last operation may continue after the faults."""
CHECK_TIMEOUT_S: Final = 60.0
"""Time limit for checking all histories. Checks that take longer are undecided."""
MAX_CPU_WAIT_FRACTION: Final = 0.4
"""If members waited for a CPU for more than this fraction of the time, a missed deadline is not their fault."""
CLEAR_TIMEOUT_S: Final = 30.0


class Pace(NamedTuple):
    slowdown: float = 1.0
    """Multiplies the clients' pauses between calls."""
    between_faults_s: tuple[float, float] = plan.BETWEEN_S


class Harness(NamedTuple):
    """The objects that all rounds of a run share."""

    cluster: Cluster
    nemesis: Nemesis
    operator: Operator | None
    """None for a cluster that the run must not administer."""
    admin: Admin
    connect: Connect
    connect_as_root: Connect
    connect_as_visitor: Connect | None
    clock: Callable[[], float]
    fair_clock: Callable[[], float]
    log: Callable[[str], None]
    prefix: str
    """Of all keys that the run writes or deletes."""
    workloads: Sequence[Callable[[World], Workload]]
    pace: Pace


class Round:
    """Call `run`, then `write` to keep the histories."""

    def __init__(self, harness: Harness, seed: str, number: int) -> None:
        self._harness = harness
        self._seed = seed
        self._number = number
        self._workloads: list[Workload] = []
        self._stopping = asyncio.Event()

    def needed(self) -> int:
        """The oldest revision that a client of this round still has to read. 0 before the round starts."""
        return min((each.needed() for each in self._workloads), default=0)

    async def run(self, seconds: float, faults: Sequence[str], report: Report) -> list[Verdict]:
        harness = self._harness
        steps = plan.generate(self._seed, seconds, faults, harness.pace.between_faults_s)
        operations = plan.generate_operations(self._seed, seconds, faults)
        since = await self._clear_store()
        visitor = None if harness.connect_as_visitor is None else Visitor(harness.connect_as_visitor, harness.admin)
        world = World(
            [slot.name for slot in harness.cluster.slots],
            lambda: harness.cluster.names,
            harness.connect,
            self._seed,
            harness.clock,
            harness.fair_clock,
            self._stopping,
            f"{self._number}.",
            since,
            visitor,
            prefix=harness.prefix,
            slowdown=harness.pace.slowdown,
        )
        self._workloads = [create(world) for create in harness.workloads]
        planned = f"{len(steps)} faults and {sum(map(len, operations))} operations are planned"
        harness.log(f"{len(harness.cluster.members)} members serve; {planned}")
        settled, after = await self._run_faults(steps, operations, seconds)
        verdicts = [*settled, after.verdict]
        if after.alive:
            harness.log(f"members accept writes again ({after.took}); running final reads")
            await asyncio.gather(*(each.finish(after.alive) for each in self._workloads))
            verdicts.append(await aftermath.same_hashes(after.alive, harness.connect_as_root, now_s=harness.fair_clock))
        else:
            harness.log("no member accepts writes; skipping the final reads")
        harness.log("checking histories")
        for each in self._workloads:
            report.add_counts(each.name, each.counts())
            report.add_calls(each.ops())
        if harness.operator is not None:
            verdicts += [*harness.operator.backups(), *harness.operator.repairs()]
        return [*verdicts, *await asyncio.to_thread(self._check)]

    async def _clear_store(self) -> int:
        """Deletes the keys of the previous round. Returns the resulting revision."""
        admin = self._harness.admin
        try:
            revision = await admin.delete_all(self._harness.prefix, CLEAR_TIMEOUT_S)
            if self._number and self._harness.operator is not None:
                await admin.compact(revision, CLEAR_TIMEOUT_S)
            return revision
        except GaveUpError as error:
            raise CannotRunError(f"cannot delete the keys of the previous round: {error}") from error

    async def _run_faults(
        self, steps: Sequence[plan.Step], operations: Sequence[Sequence[plan.Step]], seconds: float
    ) -> tuple[list[Verdict], Aftermath]:
        """Runs clients and faults, then heals everything. Returns whether members recovered."""
        harness = self._harness
        clients = asyncio.gather(*(each.run() for each in self._workloads))
        nemesis = asyncio.create_task(harness.nemesis.run(steps))
        operator = asyncio.create_task(self._operate(operations))
        try:
            await self._wait_for(nemesis, clients)
            await self._wait_for(asyncio.create_task(harness.nemesis.sleep_until(seconds)), clients)
            harness.log("healing all faults")
            healed_s, fair_s = harness.clock(), harness.fair_clock()
            await harness.nemesis.heal()
            settled = []
            if harness.operator is not None:
                harness.operator.stopping = True
                await self._wait_for(asyncio.create_task(self._finish_operations(operator)), clients)
                settled.append(await harness.operator.settle())
            after = await aftermath.writes_again(
                harness.cluster.names, harness.connect_as_root, now_s=harness.fair_clock, prefix=harness.prefix
            )
            elapsed_s = harness.clock() - healed_s
            busy = (elapsed_s, elapsed_s - (harness.fair_clock() - fair_s))
            *settled, recovered = (_undecided_if_starved(each, *busy) for each in (*settled, after.verdict))
            await self._wait_for(asyncio.create_task(asyncio.sleep(QUIET_PERIOD_S)), clients)
            self._stopping.set()
            if not await self._completes_within(clients, CLIENT_EXIT_TIMEOUT_S):
                raise RuntimeError(f"a client did not stop within {CLIENT_EXIT_TIMEOUT_S:g} s")
            clients.result()
        finally:
            clients.cancel()
            nemesis.cancel()
            operator.cancel()
            await asyncio.gather(nemesis, operator, clients, return_exceptions=True)
        return settled, after._replace(verdict=recovered)

    async def _operate(self, operations: Sequence[Sequence[plan.Step]]) -> list[None]:
        operator = self._harness.operator
        if operator is None:
            return []
        operator.stopping = False
        return await asyncio.gather(*(operator.run(each) for each in operations))

    async def _finish_operations(self, operator: asyncio.Future[list[None]]) -> None:
        """Waits for the current operations; `settle` completes whatever remains."""
        if await self._completes_within(operator, LAST_OPERATION_TIMEOUT_S):
            operator.result()
        else:
            operator.cancel()

    async def _completes_within(self, future: asyncio.Future[list[None]], seconds: float) -> bool:
        """`seconds` is measured on the fair clock."""
        give_up_s = self._harness.fair_clock() + seconds
        while not future.done() and self._harness.fair_clock() < give_up_s:
            await asyncio.wait((future,), timeout=0.2)
        return future.done()

    async def _wait_for(self, task: asyncio.Task[None], clients: asyncio.Future[list[None]]) -> None:
        """Waits for the task. Raises the error of the clients if they stop first."""
        await asyncio.wait((task, clients), return_when=asyncio.FIRST_COMPLETED)
        if clients.done():
            task.cancel()
            clients.result()
        await task

    def _check(self) -> list[Verdict]:
        give_up_at = time.monotonic() + CHECK_TIMEOUT_S
        found = [revisions.check("all", (op for each in self._workloads for op in each.ops()))]
        for each in self._workloads:
            found += each.verdicts(give_up_at)
        return found

    def write(self, directory: Path) -> None:
        """Writes all histories to files."""
        directory.mkdir(exist_ok=True)
        for each in self._workloads:
            each.write(directory)


def _undecided_if_starved(found: Verdict, elapsed_s: float, waited_s: float) -> Verdict:
    """A deadline that members missed because they were starved of CPU proves nothing."""
    if found.result is not Result.FAILED or waited_s < MAX_CPU_WAIT_FRACTION * elapsed_s:
        return found
    why = f"the machine was too busy: members waited for a CPU for {waited_s:.0f} of {elapsed_s:.0f} s"
    return found._replace(result=Result.UNDECIDED, evidence=(why, *found.evidence))
