"""The 99th percentile of the latencies since it was last read.

The histograms of /metrics have etcd's buckets, which double in size and are too coarse for a chart.
"""

from __future__ import annotations

from bisect import bisect_left
from typing import Final

_TENTHS: Final = (10, 12, 14, 16, 18, 20, 25, 30, 35, 40, 45, 50, 60, 70, 80, 90)
_BOUNDS_S: Final[tuple[float, ...]] = tuple(tenths * 10**power / 1e5 for power in range(7) for tenths in _TENTHS)
"""From 0.1 ms to 15 minutes."""
_ROUNDING_ERROR_S: Final = 1e-6
"""The event loop's clock counts whole milliseconds, so many durations are on a bound."""


class RecentLatency:
    __slots__ = ("_counts",)

    def __init__(self) -> None:
        self._counts: dict[int, int] = {}
        """Index in _BOUNDS_S -> observations."""

    def observe(self, took_s: float, count: int = 1) -> None:
        """It is cheap enough for each batch, but not for each request."""
        bucket = bisect_left(_BOUNDS_S, took_s - _ROUNDING_ERROR_S)
        self._counts[bucket] = self._counts.get(bucket, 0) + count

    def take_p99_s(self) -> float:
        """Return the percentile, rounded up by at most a quarter, and start again. 0 without observations."""
        counts, self._counts = self._counts, {}
        slowest = sum(counts.values()) // 100
        for bucket in sorted(counts, reverse=True):
            slowest -= counts[bucket]
            if slowest < 0:
                return _BOUNDS_S[min(bucket, len(_BOUNDS_S) - 1)]
        return 0.0
