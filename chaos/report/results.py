"""What a run found: its timeline, what clients saw each second, and the verdicts, over all parts of the run."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import log10
from typing import Final

from chaos.checkers.verdict import Result, Verdict
from chaos.history import Counts, Op, Outcome

_STEPS: Final = 8
"""Latencies are kept in steps of an eighth of a decade: 33 %."""
_NUMBER: Final = re.compile(r"\d[\d,]*")


@dataclass(slots=True)
class Injected:
    """One fault or operation as it happened. Times in seconds since the start of the run; `until_s` is 0 if it has not
    ended."""

    fault: str
    target: str
    on: list[str]
    at_s: float
    until_s: float = 0.0
    detail: str = ""


@dataclass(slots=True)
class Moment:
    """What clients saw in one second, or in several."""

    ok: int = 0
    failed: int = 0
    """Refused, or without a known outcome."""
    latencies: Counter[int] = field(default_factory=Counter)
    """Step of the latency -> answered calls."""

    def add(self, other: Moment) -> None:
        self.ok += other.ok
        self.failed += other.failed
        self.latencies += other.latencies

    def latency_ms(self, part: float) -> float | None:
        """The latency that this part of the answered calls did not exceed; None if there was no answer."""
        left = part * self.ok
        for step in sorted(self.latencies):
            left -= self.latencies[step]
            if left <= 0:
                return float(10 ** (step / _STEPS))
        return None


@dataclass(slots=True)
class Report:
    """The results of a run so far."""

    subject: str
    version: str
    seed: int
    seconds: float
    members: int
    took_s: float = 0.0
    rounds: int = 0
    """Parts of the run that were judged."""
    interrupted: bool = False
    security: str = "plain text, no users"
    started: str = ""
    """Date and time."""
    waited_s: float = 0.0
    """How long members waited for a processor."""
    timeline: list[Injected] = field(default_factory=list)
    leaders: list[tuple[float, str]] = field(default_factory=list)
    """(since when, who). An empty name: there was none."""
    moments: dict[int, Moment] = field(default_factory=dict)
    """Second of the run -> what clients saw."""
    counts: dict[str, Counts] = field(default_factory=dict)
    verdicts: list[Verdict] = field(default_factory=list)

    @property
    def passed(self) -> bool:
        return bool(self.verdicts) and all(each.result is Result.PASSED for each in self.verdicts)

    @property
    def failed(self) -> bool:
        """A rule was broken. A run that has neither passed nor failed could not check everything."""
        return any(each.result is Result.FAILED for each in self.verdicts)

    def led_by(self, name: str, at_s: float) -> None:
        if not self.leaders or self.leaders[-1][1] != name:
            self.leaders.append((at_s, name))

    def count(self, workload: str, counts: Counts) -> None:
        before = self.counts.get(workload, Counts(0, 0, 0))
        self.counts[workload] = Counts(*(old + new for old, new in zip(before, counts, strict=True)))

    def see(self, ops: Iterable[Op]) -> None:
        for op in ops:
            if op.outcome is Outcome.OK:
                moment = self.moments.setdefault(int(op.returned_s), Moment())
                moment.ok += 1
                milliseconds = max((op.returned_s - op.called_s) * 1000, 0.01)
                moment.latencies[round(log10(milliseconds) * _STEPS)] += 1
            else:
                self.moments.setdefault(int(op.called_s), Moment()).failed += 1

    def judge(self, verdicts: Sequence[Verdict]) -> None:
        """Adds the verdicts of a part of the run to those of the same rules."""
        places = {(each.workload, each.law): place for place, each in enumerate(self.verdicts)}
        for new in verdicts:
            place = places.get((new.workload, new.law))
            if place is None:
                self.verdicts.append(new)
            else:
                self.verdicts[place] = joined(self.verdicts[place], new)


_BADNESS: Final = (Result.PASSED, Result.UNDECIDED, Result.FAILED)


def joined(first: Verdict, second: Verdict) -> Verdict:
    """One verdict for both. What was checked is added up, number by number."""
    worst = max(first.result, second.result, key=_BADNESS.index)
    if _NUMBER.sub("", first.checked) != _NUMBER.sub("", second.checked):
        checked = second.checked
    else:
        sums = (
            sum(int(text.replace(",", "")) for text in pair)
            for pair in zip(_NUMBER.findall(first.checked), _NUMBER.findall(second.checked), strict=True)
        )
        checked = _NUMBER.sub(lambda _: f"{next(sums):,}", first.checked)
    return Verdict(first.workload, first.law, worst, checked, (*first.evidence, *second.evidence))
