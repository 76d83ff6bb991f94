"""Limits how much of the audit log rejected calls may take.

The log has a bounded size and anybody can get a call rejected, so a flood of rejections would otherwise rotate the
record of the writes away. Beyond their budget, rejected calls are only counted by source.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from typing import Final, NamedTuple

from raftkv.api.token_bucket import TokenBucket

BURST_BYTES: Final = 4 << 20
BYTES_PER_S: Final = 1024
MAX_SOURCES: Final = 100
"""Per summary. Further ones are counted together."""
SUMMARY_INTERVAL_S: Final = 60.0


class Source(NamedTuple):
    host: str
    certificate: str | None
    user: str
    method: str
    code: int


class Rejections:
    def __init__(self, now: Callable[[], float]) -> None:
        self._now = now
        self._budget = TokenBucket(BYTES_PER_S, BURST_BYTES, now())
        self._counts: Counter[Source | None] = Counter()

    def fits(self, line_bytes: int) -> bool:
        """Charges the line to the budget if it does."""
        return self._budget.take(line_bytes, self._now())

    def count(self, source: Source) -> None:
        self._counts[source if source in self._counts or len(self._counts) < MAX_SOURCES else None] += 1

    def take_counts(self) -> Counter[Source | None]:
        """Since the last call. None stands for the sources beyond MAX_SOURCES."""
        counts, self._counts = self._counts, Counter()
        return counts
