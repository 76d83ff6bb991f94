"""A histogram of latencies, with a fixed amount of memory."""

from __future__ import annotations

from array import array
from typing import Final

FINE_BUCKETS: Final = 100_000
"""Buckets of 1 µs: exact below 100 ms."""
COARSE_BUCKETS: Final = 100_000
"""Buckets of 1 ms: exact to 1 % from 100 ms to 100 s. The last one also has all longer times."""
_COARSE_US: Final = 1000


class Histogram:
    """Counts of durations. Percentiles are by nearest rank, rounded down to the bucket."""

    __slots__ = ("_coarse", "_fine", "count")

    def __init__(self) -> None:
        self._fine = array("Q", bytes(8 * FINE_BUCKETS))
        self._coarse = array("Q", bytes(8 * COARSE_BUCKETS))
        self.count = 0

    def record(self, duration_us: int) -> None:
        if duration_us < FINE_BUCKETS:
            self._fine[duration_us] += 1
        else:
            self._coarse[min(duration_us // _COARSE_US, COARSE_BUCKETS - 1)] += 1
        self.count += 1

    def percentile_ms(self, percent: float) -> float:
        """The smallest duration that at least `percent` of all do not exceed; 0 if there is none."""
        rank = max(-(-self.count * percent // 100), 1)
        seen = 0
        for buckets, width_us in ((self._fine, 1), (self._coarse, _COARSE_US)):
            for index, count in enumerate(buckets):
                seen += count
                if count and seen >= rank:
                    return index * width_us / 1000
        return 0.0
