"""The quotas of key prefixes, as the members report them in their metrics."""

from __future__ import annotations

import math
import re
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.display.escape import visible

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView

QUOTA_FAMILIES: Final = (
    "raftkv_prefix_quota_max_bytes",
    "raftkv_prefix_quota_max_keys",
    "raftkv_prefix_quota_used_bytes",
    "raftkv_prefix_quota_used_keys",
)
"""In the order of the fields of QuotaUsage."""
_LABEL_ESCAPE: Final = re.compile(r'\\([\\"])')


class QuotaUsage(NamedTuple):
    prefix: str
    """Printable text."""
    max_bytes: int
    """0: no limit, as for `max_keys`."""
    max_keys: int
    used_bytes: int
    used_keys: int

    @property
    def fraction(self) -> float:
        """How much is used of the limit that is closer."""
        pairs = ((self.used_bytes, self.max_bytes), (self.used_keys, self.max_keys))
        return max((used / limit for used, limit in pairs if limit), default=0.0)


def prefix_quotas(view: ClusterView) -> list[QuotaUsage]:
    """According to the member that has applied the most."""
    known = [(each.report.status.raftAppliedIndex, each.pages) for each in view.members if each.report and each.pages]
    if not known:
        return []
    metrics = max(known, key=lambda each: each[0])[1].metrics
    numbers: dict[str, list[int]] = {}
    for at, name in enumerate(QUOTA_FAMILIES):
        for labels, value in metrics.all(name):
            if math.isfinite(value):
                # The largest limit is rounded up as a float.
                numbers.setdefault(labels.get("prefix", ""), [0, 0, 0, 0])[at] = min(int(value), (1 << 63) - 1)
    return sorted(QuotaUsage(visible(_LABEL_ESCAPE.sub(r"\1", label)), *each) for label, each in numbers.items())
