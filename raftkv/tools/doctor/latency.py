"""Types shared by the disk and network checks: latency percentiles and findings."""

from __future__ import annotations

import math
from collections.abc import Callable, Sequence
from typing import Final, NamedTuple

FEW_SAMPLES: Final = 100
"""With fewer samples, p99 is just the slowest one."""

Progress = Callable[[int, int], None]
"""Called with (done, total) in milliseconds."""


class Latencies(NamedTuple):
    """Seconds; percentiles by nearest rank."""

    samples: int
    p50_s: float
    p90_s: float
    p99_s: float
    max_s: float

    @classmethod
    def of(cls, samples_s: Sequence[float]) -> Latencies:
        """At least one sample."""
        ordered = sorted(samples_s)
        ranks = (max(math.ceil(fraction * len(ordered)), 1) - 1 for fraction in (0.5, 0.9, 0.99))
        p50_s, p90_s, p99_s = (ordered[rank] for rank in ranks)
        return cls(len(ordered), p50_s, p90_s, p99_s, ordered[-1])


class Finding(NamedTuple):
    """One result of a check."""

    problem: bool
    """False: a note, which does not make the check fail."""
    text: str
    """What was found, and why it matters."""
    advice: str
    """What to do; may be empty."""


def milliseconds(seconds: float) -> str:
    """Three significant digits: "0.153 ms", "2.41 ms", "118 ms"."""
    value = seconds * 1000
    decimals = 3 if value < 1 else 2 if value < 10 else 1 if value < 100 else 0
    return f"{value:.{decimals}f} ms"
