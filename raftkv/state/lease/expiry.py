"""When leases expire, as counted by the leader.

Deadlines are seconds of a monotonic clock that the caller reads and passes in. They are not replicated: a new leader
restarts the countdown, and other members do not count. An expired lease still exists until a log entry revokes it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from heapq import heapify, heappop, heappush
from itertools import islice
from typing import Final

REVOKE_RATE: Final = 1000
"""After a change of leader, at most this many leases expire per second. The others get more time."""
LEASES_PER_STEP: Final = 5000
"""Leases whose timers a new leader starts in one step: about 15 ms. Each check for expired leases starts the next ones,
shortest TTL first, so none expires late."""
REVOKE_RETRY_S: Final = 7.0
"""An expired lease that still exists after this time is reported again, because its revoke was lost."""
_STALE_SLACK: Final = 64
"""The heap may always have this many stale entries before it is rebuilt."""


class Lease:
    """A lease as it is stored, and its deadline on the leader."""

    __slots__ = ("expires_at_s", "id", "remaining_s", "ttl_s")

    def __init__(self, lease_id: int, ttl_s: int, remaining_s: int = 0) -> None:
        self.id = lease_id
        self.ttl_s = ttl_s
        """Granted TTL."""
        self.remaining_s = remaining_s
        """Remaining time at the last checkpoint. The next leader starts from it. 0: the whole TTL."""
        self.expires_at_s = math.inf
        """Deadline on the leader's clock. inf: not counted, or not yet."""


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


class ExpiryClock:
    """Deadlines of all leases while this member leads."""

    __slots__ = (
        "_began_s",
        "_checkpoint_interval_s",
        "_checkpoints",
        "_deadlines",
        "_extend_s",
        "_fresh",
        "_inherited",
        "_spread",
    )

    def __init__(self, leases: Iterable[Lease], now_s: float, extend_s: float, checkpoint_interval_s: float) -> None:
        """Give every lease a new deadline: its remaining time or its whole TTL, plus `extend_s` (one election timeout),
        because leases could not be renewed during the election."""
        self._deadlines = DeadlineHeap()
        self._checkpoints = DeadlineHeap()
        self._checkpoint_interval_s = checkpoint_interval_s
        self._fresh: dict[int, Lease] = {}
        """Granted since the last call that passed in the time."""
        self._began_s = now_s
        self._extend_s = extend_s
        self._inherited = iter(sorted(leases, key=lambda lease: lease.remaining_s or lease.ttl_s))
        """Leases of the last leader whose timer has not started yet. Some may have been renewed or revoked since."""
        self._spread: deque[float] = deque(maxlen=REVOKE_RATE)
        """The most recent deadlines assigned to them."""
        self._start_inherited()

    def add(self, lease: Lease) -> None:
        """A lease was granted. Applying an entry does not read the clock, so the lease's timer starts with the next
        call that passes it in. A lease can live a little longer than its TTL, but never shorter."""
        self._fresh[lease.id] = lease

    def drop(self, lease: Lease) -> None:
        """A lease was revoked."""
        lease.expires_at_s = 0.0  # so that its timer is not started later
        self._fresh.pop(lease.id, None)
        self._deadlines.discard(lease)
        self._checkpoints.discard(lease)

    def start_fresh(self, now_s: float) -> None:
        """Start the timers of leases granted since the last call."""
        for lease in self._fresh.values():
            self._start(lease, now_s, now_s + lease.ttl_s)
        self._fresh.clear()

    def deadline_s(self, lease: Lease) -> float:
        """The deadline, even of a lease whose timer has not started yet."""
        if lease.expires_at_s == math.inf:
            return self._began_s + (lease.remaining_s or lease.ttl_s) + self._extend_s
        return lease.expires_at_s

    def _start_inherited(self) -> None:
        """Start the timers of the next LEASES_PER_STEP leases. Each deadline is postponed as little as possible so that
        no second has more than REVOKE_RATE of them."""
        spread = self._spread
        for lease in islice(self._inherited, LEASES_PER_STEP):
            if lease.expires_at_s == math.inf:
                deadline_s = self.deadline_s(lease)
                if len(spread) == spread.maxlen:
                    deadline_s = max(deadline_s, spread[0] + 1.0)
                spread.append(deadline_s)
                self._start(lease, self._began_s, deadline_s)

    def renew(self, lease: Lease, now_s: float) -> bool:
        """Set the deadline to now + granted TTL. Returns False if the lease has already expired."""
        if lease.expires_at_s <= now_s:
            return False
        deadline_s = now_s + lease.ttl_s
        if lease.expires_at_s == math.inf:
            self._start(lease, now_s, deadline_s)
        elif deadline_s < lease.expires_at_s:
            # The deadline moves earlier: the first one of a new leader had extra time. Without a new heap entry, the
            # lease would expire too late.
            self._deadlines.push(deadline_s, lease)
        lease.expires_at_s = deadline_s
        return True

    def expired(self, now_s: float, limit: int) -> list[int]:
        """Ids of expired leases, oldest first. Each is reported again after REVOKE_RETRY_S until it is dropped."""
        self._start_inherited()
        due: list[int] = []
        while len(due) < limit:
            lease = self._due(now_s)
            if lease is None:
                break
            self._deadlines.push(now_s + REVOKE_RETRY_S, lease)
            due.append(lease.id)
        return due

    def next_check_s(self) -> float | None:
        """When `expired` can next return something; None without leases."""
        while (first := self._deadlines.first()) is not None:
            time_s, lease = first
            if lease.expires_at_s <= time_s:
                return time_s
            self._deadlines.push(lease.expires_at_s, lease)
        return None

    def due_checkpoints(self, now_s: float, limit: int) -> list[tuple[int, int]]:
        """(id, remaining_s) of long leases whose last checkpoint is a checkpoint interval ago."""
        due: list[tuple[int, int]] = []
        while len(due) < limit:
            first = self._checkpoints.first()
            if first is None or first[0] > now_s:
                break
            lease = first[1]
            self._checkpoints.push(now_s + self._checkpoint_interval_s, lease)
            remaining_s = math.ceil(lease.expires_at_s - now_s)
            if 0 < remaining_s < lease.ttl_s:
                due.append((lease.id, remaining_s))
        return due

    def _start(self, lease: Lease, now_s: float, deadline_s: float) -> None:
        lease.expires_at_s = deadline_s
        self._deadlines.push(deadline_s, lease)
        if lease.ttl_s > self._checkpoint_interval_s:
            self._checkpoints.push(now_s + self._checkpoint_interval_s, lease)

    def _due(self, now_s: float) -> Lease | None:
        """The lease with the earliest entry, if that time has come."""
        check_s = self.next_check_s()
        if check_s is None or check_s > now_s:
            return None
        first = self._deadlines.first()
        assert first is not None
        return first[1]
