"""Counts snapshot transfers to and from peers, for the metrics."""

from __future__ import annotations

from typing import Final

from raftkv.observability.metrics.tables import new_histogram

MAX_MEMBERS: Final = 64
"""Further members are counted together under the id 0, because a caller can claim any id."""


class Transfers:
    """The counters for one member."""

    def __init__(self, family: str) -> None:
        self.succeeded = 0
        self.failed = 0
        self.in_flight = 0
        self.durations = new_histogram(family)
        """Durations of successful transfers, in seconds."""


class TransferTable:
    """Member id -> its transfers."""

    def __init__(self, family: str) -> None:
        """`family`: the histogram of how long they take."""
        self._family = family
        self.members: dict[int, Transfers] = {}

    def of(self, member_id: int) -> Transfers:
        found = self.members.get(member_id)
        if found is None:
            if len(self.members) >= MAX_MEMBERS:
                member_id = 0
            found = self.members.setdefault(member_id, Transfers(self._family))
        return found
