"""Plain integers that several parts of a member count, for the metrics."""

from __future__ import annotations

from collections import Counter


class Counters:
    """Totals since startup."""

    def __init__(self) -> None:
        self.leader_changes = 0
        self.failovers = 0
        """Elections that this member has won without a transfer of leadership."""
        self.late_heartbeats = 0
        self.slow_applies = 0
        self.applied_bytes = 0
        self.wal_bytes = 0
        self.backups = 0
        """Snapshots that clients have downloaded completely."""
        self.last_snapshot_s = 0.0
        """The Unix time of the latest of them; 0 if there was none."""
        self.rate_limited: Counter[str] = Counter()
        """Requests rejected or delayed by a rate limit, by the kind of limit."""
