"""The results of a run: its timeline, per-second statistics of the calls, and the verdicts of all rounds."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field
from math import ceil, log10
from typing import Final, NamedTuple

from chaos.checkers.verdict import Result, Verdict
from chaos.history import Counts, Op, Outcome

_STEPS: Final = 8
"""Latencies are kept in steps of an eighth of a decade: 33 %."""
MAX_BUCKETS: Final = 600
MAX_EVENTS: Final = 5000
"""Faults, operations and leaders of about three hours."""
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
class Bucket:
    """Statistics of the calls in one or more seconds."""

    ok: int = 0
    failed: int = 0
    """Rejected, or with an unknown outcome."""
    latencies: Counter[int] = field(default_factory=Counter)
    """Latency step -> number of successful calls."""

    def add(self, other: Bucket) -> None:
        self.ok += other.ok
        self.failed += other.failed
        self.latencies += other.latencies

    def latency_ms(self, quantile: float) -> float | None:
        """This quantile of the latency of successful calls. None if there were none."""
        left = quantile * self.ok
        for step in sorted(self.latencies):
            left -= self.latencies[step]
            if left <= 0:
                return float(10 ** (step / _STEPS))
        return None


class Used(NamedTuple):
    """How much of a resource a process used during a soak."""

    process: str
    resource: str
    is_bytes: bool
    start: int
    middle: int
    end: int
    growth: int | None
    """As `leaks.growth` defines it."""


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
    """The number of rounds that were checked."""
    interrupted: bool = False
    security: str = "plaintext, no authentication"
    started: str = ""
    """Date and time."""
    waited_s: float = 0.0
    """How long members waited for a CPU."""
    timeline: list[Injected] = field(default_factory=list)
    forgotten: int = 0
    """How many of the earliest faults and operations were dropped from `timeline`."""
    leaders: list[tuple[float, str]] = field(default_factory=list)
    """(start time, member). The name is empty while there was no leader."""
    buckets: dict[int, Bucket] = field(default_factory=dict)
    """Second of the run -> the calls in the `bucket_s` seconds from then."""
    counts: dict[str, Counts] = field(default_factory=dict)
    verdicts: list[Verdict] = field(default_factory=list)
    features: dict[str, int] = field(default_factory=dict)
    """How often each feature ran during a soak, by name."""
    used: list[Used] = field(default_factory=list)

    @property
    def bucket_s(self) -> int:
        return ceil(self.seconds / MAX_BUCKETS)

    @property
    def injected(self) -> int:
        """The number of faults and operations."""
        return self.forgotten + len(self.timeline)

    @property
    def passed(self) -> bool:
        return bool(self.verdicts) and all(each.result is Result.PASSED for each in self.verdicts)

    @property
    def failed(self) -> bool:
        """Whether a rule was violated. A run that has neither passed nor failed could not check everything."""
        return any(each.result is Result.FAILED for each in self.verdicts)

    def forget_old_events(self) -> None:
        """Keeps the memory of a long run bounded."""
        self.forgotten += max(0, len(self.timeline) - MAX_EVENTS)
        del self.timeline[:-MAX_EVENTS], self.leaders[:-MAX_EVENTS]

    def add_leader(self, name: str, at_s: float) -> None:
        if not self.leaders or self.leaders[-1][1] != name:
            self.leaders.append((at_s, name))

    def add_counts(self, workload: str, counts: Counts) -> None:
        before = self.counts.get(workload, Counts(0, 0, 0))
        self.counts[workload] = Counts(*(old + new for old, new in zip(before, counts, strict=True)))

    def add_calls(self, ops: Iterable[Op]) -> None:
        for op in ops:
            if op.outcome is Outcome.OK:
                bucket = self._bucket_at(op.returned_s)
                bucket.ok += 1
                milliseconds = max((op.returned_s - op.called_s) * 1000, 0.01)
                bucket.latencies[round(log10(milliseconds) * _STEPS)] += 1
            else:
                self._bucket_at(op.called_s).failed += 1

    def _bucket_at(self, at_s: float) -> Bucket:
        return self.buckets.setdefault(int(at_s) // self.bucket_s * self.bucket_s, Bucket())

    def add_verdicts(self, verdicts: Sequence[Verdict]) -> None:
        """Merges the verdicts of a round into the earlier ones for the same rules."""
        indexes = {(each.workload, each.law): index for index, each in enumerate(self.verdicts)}
        for new in verdicts:
            index = indexes.get((new.workload, new.law))
            if index is None:
                self.verdicts.append(new)
            else:
                self.verdicts[index] = merged(self.verdicts[index], new)


_SEVERITY: Final = (Result.PASSED, Result.UNDECIDED, Result.FAILED)


def merged(first: Verdict, second: Verdict) -> Verdict:
    """Combines two verdicts for one rule. The numbers in `checked` are added up."""
    worst = max(first.result, second.result, key=_SEVERITY.index)
    if _NUMBER.sub("", first.checked) != _NUMBER.sub("", second.checked):
        checked = second.checked
    else:
        sums = (
            sum(int(text.replace(",", "")) for text in pair)
            for pair in zip(_NUMBER.findall(first.checked), _NUMBER.findall(second.checked), strict=True)
        )
        checked = _NUMBER.sub(lambda _: f"{next(sums):,}", first.checked)
    return Verdict(first.workload, first.law, worst, checked, (*first.evidence, *second.evidence))
