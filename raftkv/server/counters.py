"""Plain integers that several parts of a member count, for the metrics."""

from __future__ import annotations

from collections import Counter


class Counters:
    """Totals since startup."""

    __slots__ = (
        "applied_bytes",
        "backups",
        "late_heartbeats",
        "leader_changes",
        "rate_limited",
        "slow_applies",
        "wal_bytes",
    )

    def __init__(self) -> None:
        self.leader_changes = 0
        self.late_heartbeats = 0
        self.slow_applies = 0
        self.applied_bytes = 0
        self.wal_bytes = 0
        self.backups = 0
        """Snapshots that clients have downloaded completely."""
        self.rate_limited: Counter[str] = Counter()
        """Requests rejected or delayed by a rate limit, by the kind of limit."""
