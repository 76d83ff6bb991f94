"""Carries out the planned operations, one after the other, while faults go on, and records them in the timeline."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from typing import Final

from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.faults import operations
from chaos.faults.drill import restore_backup
from chaos.faults.nemesis import Nemesis
from chaos.faults.operations import Operation, Site
from chaos.faults.plan import Step
from chaos.harness.admin import GaveUpError
from chaos.report.results import Injected

OPERATIONS: Final[Mapping[str, Operation]] = {
    "replace": operations.replace,
    "lose": operations.lose,
    "learn": operations.learn,
    "hand-over": operations.hand_over,
    "compact": operations.compact,
    "defragment": operations.defragment,
    "fill": operations.fill,
    "renew": operations.renew_certificates,
    "restore": restore_backup,
}
"""Name in the plan -> operation."""


class Upkeep:
    """`run` the plan, then `settle`."""

    def __init__(self, site: Site, nemesis: Nemesis, clock: Callable[[], float], say: Callable[[str], None]) -> None:
        self.site: Final = site
        self._nemesis = nemesis
        self._clock = clock
        self._say = say
        self.stopping = False

    async def run(self, plan: Sequence[Step]) -> None:
        """Returns after the last operation, or after the current one once `stopping` is set. May run for two plans at a
        time, of which only one changes members."""
        for step in plan:
            await self._nemesis.sleep_until(step.at_s)
            if self.stopping:
                return
            await self._play(step)

    async def _play(self, step: Step) -> None:
        victims, note = await self._nemesis.choose(step)
        begun = Injected(step.fault, step.target, [victim.name for victim in victims], self._clock())
        self._nemesis.timeline.append(begun)
        try:
            begun.detail = await OPERATIONS[step.fault](self.site, step, victims[0])
        except GaveUpError as error:
            begun.detail = f"given up: {error}"
        begun.detail = "; ".join(filter(None, (begun.detail, note)))
        begun.until_s = self._clock()
        self._say(f"{begun.fault} {', '.join(begun.on)} ({begun.target}): {begun.detail or 'done'}")

    async def settle(self) -> Verdict:
        """After the faults: the number of members of the start, all with a vote, and no alarm."""
        law = "members can be changed"
        try:
            found = await operations.settle(self.site)
            await operations.disarm(self.site)
        except GaveUpError as error:
            return Verdict("cluster", law, Result.FAILED, "after the faults", (str(error),))
        return Verdict("cluster", law, Result.PASSED, found)

    def backups(self) -> list[Verdict]:
        """One verdict if a backup was restored since the last call."""
        if not self.site.drills and not self.site.broken:
            return []
        checked = f"{len(self.site.drills)} backups"
        found = [verdict("cluster", "a restored backup has the cluster's data", checked, list(self.site.broken))]
        self.site.drills.clear()
        self.site.broken.clear()
        return found
