"""A lease in memory, and the heap in which the leader finds the leases whose time has come."""

from __future__ import annotations

import math
from heapq import heapify, heappop, heappush
from typing import Final

_STALE_SLACK: Final = 64
"""The heap may always have this many stale entries before it is rebuilt."""


class Lease:
    """A lease as it is stored, and its timers on the leader."""

    __slots__ = ("checkpoint_at_s", "expires_at_s", "id", "longest_gap_s", "remaining_s", "ttl_s")

    def __init__(self, lease_id: int, ttl_s: int, remaining_s: int = 0) -> None:
        self.id = lease_id
        self.ttl_s = ttl_s
        """Granted TTL."""
        self.remaining_s = remaining_s
        """Remaining time at the last checkpoint. The next leader starts from it. 0: the whole TTL."""
        self.expires_at_s = math.inf
        """Deadline on the leader's clock. inf: this member does not lead, or has not started the timer yet."""
        self.checkpoint_at_s = math.inf
        """When the leader next saves the remaining time, unless the lease is renewed first. inf: never."""
        self.longest_gap_s = 0.0
        """The most of the TTL that had passed at any renewal under this leader."""

    def stop_timers(self) -> None:
        self.expires_at_s = math.inf
        self.checkpoint_at_s = math.inf
        self.longest_gap_s = 0.0


class DeadlineHeap:
    """Leases ordered by the time at which each must be checked.

    Each lease has exactly one valid entry. A renewal does not change the heap: when the old time comes, the entry is
    found to be too early and is moved. So a renewal takes constant time. A removed lease leaves a stale entry. The heap
    is rebuilt before stale entries are the majority, so they take constant time too.
    """

    __slots__ = ("_entries", "_heap", "_serial")

    def __init__(self) -> None:
        self._heap: list[tuple[float, int, Lease]] = []
        """(time, serial, lease). The serial keeps entries of equal time in order, and shows which entry is valid."""
        self._entries: dict[int, int] = {}
        """lease id -> serial of its valid entry."""
        self._serial = 0

    def push(self, time_s: float, lease: Lease) -> None:
        """Add a lease, or replace its entry."""
        self._serial += 1
        self._entries[lease.id] = self._serial
        heappush(self._heap, (time_s, self._serial, lease))
        self._drop_stale()

    def discard(self, lease: Lease) -> None:
        if self._entries.pop(lease.id, None) is not None:
            self._drop_stale()

    def first(self) -> tuple[float, Lease] | None:
        """The earliest valid entry. It stays in the heap."""
        heap, entries = self._heap, self._entries
        while heap:
            time_s, serial, lease = heap[0]
            if entries.get(lease.id) == serial:
                return time_s, lease
            heappop(heap)
        return None

    def _drop_stale(self) -> None:
        if len(self._heap) > 2 * len(self._entries) + _STALE_SLACK:
            self._heap = [entry for entry in self._heap if self._entries.get(entry[2].id) == entry[1]]
            heapify(self._heap)
