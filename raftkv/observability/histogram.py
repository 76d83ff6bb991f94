"""A histogram: counts how many values fell into each bucket.

The instrumented component owns it, and `metrics` reads it on each scrape. An observation costs a bisection and two
additions: cheap enough per batch, too much per request. All packages may import this module; it imports none of them.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence


class Histogram:
    __slots__ = ("bounds", "counts", "total")

    def __init__(self, bounds: Sequence[float]) -> None:
        """`bounds`: inclusive upper bounds, ascending. Values above the last one are counted too."""
        self.bounds = bounds
        self.counts = [0] * (len(bounds) + 1)
        """Per bucket, not cumulative."""
        self.total = 0.0
        """Sum of all values."""

    @property
    def count(self) -> int:
        return sum(self.counts)

    @classmethod
    def merged(cls, parts: Sequence[Histogram]) -> Histogram:
        """The sum of several histograms with the same bounds."""
        whole = cls(parts[0].bounds)
        whole.counts = [sum(counts) for counts in zip(*(each.counts for each in parts), strict=True)]
        whole.total = sum(each.total for each in parts)
        return whole

    def observe(self, value: float) -> None:
        self.counts[bisect_left(self.bounds, value)] += 1
        self.total += value
