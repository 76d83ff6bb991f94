"""Executes the planned operations sequentially while faults continue, and records them in the timeline."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.faults import operations, rot
from chaos.faults.drill import restore_backup
from chaos.faults.nemesis import Nemesis
from chaos.faults.operations import Context, Operation
from chaos.faults.plan import Step
from chaos.harness.admin import GaveUpError
from chaos.report.results import Injected

OPERATIONS: Final[Mapping[str, Operation]] = {
    "replace": operations.replace,
    "lose": operations.lose,
    "wipe": operations.wipe,
    "learn": operations.learn,
    "move-leader": operations.move_leader,
    "corrupt": rot.corrupt,
    "compact": operations.compact,
    "defragment": operations.defragment,
    "fill": operations.fill,
    "renew": operations.renew_certificates,
    "restore": restore_backup,
}
"""Name in the plan -> operation."""


class Operator:
    """Call `run` with the plan, then `settle`."""

    def __init__(
        self, context: Context, nemesis: Nemesis, clock: Callable[[], float], log: Callable[[str], None]
    ) -> None:
        self.context: Final = context
        self._nemesis = nemesis
        self._clock = clock
        self._log = log
        self.stopping = False

    async def run(self, plan: Sequence[Step]) -> None:
        """Returns after the last operation, or after the current one once `stopping` is set. Two plans may run
        concurrently if only one changes the membership."""
        for step in plan:
            await self._nemesis.sleep_until(step.at_s)
            if self.stopping:
                return
            await self._execute(step)

    async def _execute(self, step: Step) -> None:
        victims, note = await self._nemesis.choose(step)
        event = Injected(step.fault, step.target, [victim.name for victim in victims], self._clock())
        self._nemesis.timeline.append(event)
        try:
            event.detail = await OPERATIONS[step.fault](self.context, step, victims[0])
        except GaveUpError as error:
            event.detail = f"gave up: {error}"
        event.detail = "; ".join(filter(None, (event.detail, note)))
        event.until_s = self._clock()
        self._log(f"{event.fault} {', '.join(event.on)} ({event.target}): {event.detail or 'done'}")

    async def settle(self) -> Verdict:
        """After the faults, restores the initial number of voters and disarms all alarms."""
        law = "membership changes succeed"
        try:
            found = await operations.settle(self.context)
            await operations.disarm(self.context)
        except GaveUpError as error:
            return Verdict("cluster", law, Result.FAILED, "after the faults", (str(error),))
        return Verdict("cluster", law, Result.PASSED, found)

    def repairs(self) -> list[Verdict]:
        """One verdict if a member was corrupted since the last call."""
        context = self.context
        violations = [
            f"{name} did not recover from: {damage}\n{context.cluster.member(name).log_tail()}"
            for name, damage in context.corrupt.items()
        ]
        count = len(context.recovered) + len(violations)
        context.recovered.clear()
        law = "a corrupt member comes back by itself"
        return [verdict("cluster", law, f"{count} corruptions", violations)] if count else []

    def backups(self) -> list[Verdict]:
        """One verdict if a backup was restored since the last call."""
        if not self.context.drills and not self.context.backup_violations:
            return []
        checked = f"{len(self.context.drills)} backups"
        found = [
            verdict(
                "cluster", "a restored backup has the cluster's data", checked, list(self.context.backup_violations)
            )
        ]
        self.context.drills.clear()
        self.context.backup_violations.clear()
        return found
