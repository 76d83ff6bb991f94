"""Turns a failing run into a short story: the least with which it still fails, and what happened then."""

from __future__ import annotations

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any, Final

from tests.sim.scenario import Scenario
from tests.sim.simulation import Outcome, run

MAX_RUNS: Final = 300


def shrink(outcome: Outcome, say: Callable[[str], None] = lambda _text: None) -> Outcome:
    """A failed run with less of everything. Each attempt is a run."""
    shrinker = _Shrinker(outcome, say)
    before = None
    while shrinker.scenario != before and shrinker.runs < MAX_RUNS:
        before = shrinker.scenario
        shrinker.end_sooner()
        shrinker.leave_out("faults")
        shrinker.leave_out("upkeep")
        shrinker.leave_out("work", least=1)
        shrinker.take_clients()
    return shrinker.outcome


class _Shrinker:
    def __init__(self, outcome: Outcome, say: Callable[[str], None]) -> None:
        self.outcome = outcome
        """The shortest run that fails."""
        self.runs = 0
        self._say = say

    @property
    def scenario(self) -> Scenario:
        return self.outcome.scenario

    def _fails(self, **changes: Any) -> bool:
        """Try it with these changes, and keep them if it still fails."""
        if self.runs >= MAX_RUNS:
            return False
        self.runs += 1
        outcome = run(replace(self.scenario, **changes))
        if outcome.failure:
            self.outcome = outcome
            self._say(f"it fails with {self.scenario}, until {self.scenario.until_s:g} s")
        return bool(outcome.failure)

    def end_sooner(self) -> None:
        """The faults behind the new end are left out with it."""
        step_s = self.scenario.until_s / 2
        while step_s > 0.5:
            until_s = round(self.scenario.until_s - step_s, 1)
            faults = tuple(fault for fault in self.scenario.faults if fault.at_s < until_s)
            if not self._fails(until_s=until_s, faults=faults):
                step_s /= 2
            step_s = min(step_s, self.scenario.until_s / 2)

    def leave_out(self, name: str, least: int = 0) -> None:
        """Large parts first, then single ones."""
        size = max(len(self._all(name)) // 2, 1)
        while size:
            at = 0
            while at < len(self._all(name)):
                fewer = (*self._all(name)[:at], *self._all(name)[at + size :])
                if len(fewer) < least or not self._fails(**{name: fewer}):
                    at += size
            size //= 2

    def _all(self, name: str) -> Sequence[Any]:
        found: Sequence[Any] = getattr(self.scenario, name)
        return found

    def take_clients(self) -> None:
        for clients in range(1, min(self.scenario.clients, self.scenario.members)):
            if self._fails(clients=clients):
                return


def tell(scenario: Scenario) -> tuple[Outcome, str]:
    """Run it, and tell what happened in order of time: the faults, the members' logs, and how it failed."""
    lines: list[str] = []
    outcome = run(scenario, lines.append)
    lines += map(str, scenario.faults)
    lines.sort(key=lambda line: float(line[:7]))
    return outcome, "\n".join((f"{scenario}:", *lines, "", outcome.failure or "no failure"))
