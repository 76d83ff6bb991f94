"""Shrinks a failing scenario to a minimal one, and prints the timeline of a run."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from tests.sim.scenario import Scenario
from tests.sim.simulation import Outcome, run

MAX_RUNS: Final = 300


def shrink(outcome: Outcome, report_progress: Callable[[str], None] = lambda _text: None) -> Outcome:
    """The smallest variant of a failed run that still fails. Each attempt is a full run."""
    shrinker = _Shrinker(outcome, report_progress)
    before = None
    while shrinker.scenario != before and shrinker.runs < MAX_RUNS:
        before = shrinker.scenario
        shrinker.shorten()
        shrinker.remove("faults")
        shrinker.remove("operations")
        shrinker.remove("workloads", minimum=1)
        shrinker.reduce_clients()
    return shrinker.outcome


class _Shrinker:
    def __init__(self, outcome: Outcome, report_progress: Callable[[str], None]) -> None:
        self.outcome = outcome
        """The shortest run that fails."""
        self.runs = 0
        self._report_progress = report_progress

    @property
    def scenario(self) -> Scenario:
        return self.outcome.scenario

    def _fails(self, **changes: Any) -> bool:
        """Run with these changes, and keep them if the run still fails."""
        if self.runs >= MAX_RUNS:
            return False
        self.runs += 1
        outcome = run(replace(self.scenario, **changes))
        if outcome.failure:
            self.outcome = outcome
            self._report_progress(f"still fails with {self.scenario}, until {self.scenario.until_s:g} s")
        return bool(outcome.failure)

    def shorten(self) -> None:
        """Shorten the fault phase, dropping the faults after its new end."""
        step_s = self.scenario.until_s / 2
        while step_s > 0.5:
            until_s = round(self.scenario.until_s - step_s, 1)
            faults = tuple(fault for fault in self.scenario.faults if fault.at_s < until_s)
            if not self._fails(until_s=until_s, faults=faults):
                step_s /= 2
            step_s = min(step_s, self.scenario.until_s / 2)

    def remove(self, name: str, minimum: int = 0) -> None:
        """Remove large groups of items first, then single items."""
        size = max(len(self._all(name)) // 2, 1)
        while size:
            at = 0
            while at < len(self._all(name)):
                fewer = (*self._all(name)[:at], *self._all(name)[at + size :])
                if len(fewer) < minimum or not self._fails(**{name: fewer}):
                    at += size
            size //= 2

    def _all(self, name: str) -> Sequence[Any]:
        found: Sequence[Any] = getattr(self.scenario, name)
        return found

    def reduce_clients(self) -> None:
        for clients in range(1, min(self.scenario.clients, self.scenario.members)):
            if self._fails(clients=clients):
                return


def run_with_timeline(scenario: Scenario) -> tuple[Outcome, str]:
    """Run the scenario. Also returns its faults and the members' logs in time order, followed by the failure."""
    lines: list[str] = []
    outcome = run(scenario, lines.append)
    lines += map(str, scenario.faults)
    lines.sort(key=lambda line: float(line[:7]))
    return outcome, "\n".join((f"{scenario}:", *lines, "", outcome.failure or "no failure"))
