"""Whether the use of a resource levels off.

The first third of a process's life is warm-up. The rest is cut into four windows, and the lowest sample of a window is
its floor. Bursts and sawteeth leave the floor where it is, but a leak lifts it. So the last floor may exceed the higher
of the first two only by the resource's tolerance.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from statistics import median_low
from typing import Final, NamedTuple

from chaos.checkers.verdict import Result, Verdict

MIN_LIFE_S: Final = 1800.0
"""A soak needs ten minutes to fill what is bounded by design: the Raft log, the WAL's segments, and the audit files."""
MIN_WINDOW_SAMPLES: Final = 10
_WINDOWS: Final = 4
MIB: Final = 1 << 20


class Sample(NamedTuple):
    at_s: float
    pid: int
    value: int


class Resource(NamedTuple):
    name: str
    tolerance: int
    is_bytes: bool = False

    def text(self, value: int) -> str:
        return f"{value / MIB:.1f} MiB" if self.is_bytes else str(value)


def growth(samples: Sequence[Sample]) -> int | None:
    """How far the floor rose. None if there is too little to judge. Only samples since the last restart count, because
    a restart frees what has leaked."""
    life = [each for each in samples if each.pid == samples[-1].pid]
    if not life or (life_s := life[-1].at_s - life[0].at_s) < MIN_LIFE_S:
        return None
    warm_s = life[0].at_s + life_s / 3
    window_s = (life[-1].at_s - warm_s) / _WINDOWS
    windows: list[list[int]] = [[] for _ in range(_WINDOWS)]
    for each in life:
        if each.at_s >= warm_s:
            windows[min(int((each.at_s - warm_s) / window_s), _WINDOWS - 1)].append(each.value)
    if min(map(len, windows)) < MIN_WINDOW_SAMPLES:
        return None
    first, second, *_, last = map(min, windows)
    return last - max(first, second)


def course(samples: Sequence[Sample]) -> tuple[int, int, int]:
    """The first sample, and the medians of the middle and the last tenth. There must be a sample."""
    values = [each.value for each in samples]
    tenth = max(1, len(values) // 10)
    middle = (len(values) - tenth) // 2
    return values[0], median_low(values[middle : middle + tenth]), median_low(values[-tenth:])


def check(process: str, series: Mapping[Resource, Sequence[Sample]]) -> Verdict:
    law = f"the resource use of {process} levels off"
    leaks, unknown = [], []
    for resource, samples in series.items():
        rise = growth(samples)
        if rise is None:
            unknown.append(resource.name)
        elif rise > resource.tolerance:
            leaks.append(
                f"{resource.name}: the floor rose by {resource.text(rise)} after the warm-up;"
                f" {resource.text(resource.tolerance)} would be tolerated"
            )
    checked = ", ".join(each.name for each in series if each.name not in unknown) or "nothing"
    if leaks:
        return Verdict("soak", law, Result.FAILED, checked, tuple(leaks))
    if unknown or not series:
        why = f"too short to judge: that needs samples of {MIN_LIFE_S / 60:g} minutes without a restart"
        return Verdict("soak", law, Result.UNDECIDED, checked, (why,))
    return Verdict("soak", law, Result.PASSED, checked)
