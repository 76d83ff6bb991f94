"""When leases expire, as counted by the leader.

Deadlines are seconds of a monotonic clock that the caller reads and passes in. They are not replicated: a new leader
restarts the countdown, from a checkpoint if there is one, and other members do not count. An expired lease still exists
until a log entry revokes it.
"""

from __future__ import annotations

import math
from collections import deque
from collections.abc import Iterable
from itertools import islice
from typing import Final

from raftkv.state.lease.deadlines import DeadlineHeap, Lease
from raftkv.state.lease.lease_checkpoint_schedule import CheckpointSchedule

REVOKE_RATE: Final = 1000
"""After a change of leader, at most this many leases expire per second. The others get more time."""
LEASES_PER_STEP: Final = 5000
"""Leases whose timers a new leader starts in one step: about 15 ms. Each check for expired leases starts the next ones,
shortest TTL first, so none expires late."""
REVOKE_RETRY_S: Final = 7.0
"""An expired lease that still exists after this time is reported again, because its revoke was lost."""


class ExpiryClock:
    """Deadlines of all leases while this member leads."""

    __slots__ = ("_began_s", "_deadlines", "_extend_s", "_fresh", "_inherited", "_spread", "checkpoints")

    def __init__(self, leases: Iterable[Lease], now_s: float, extend_s: float, checkpoints: CheckpointSchedule) -> None:
        """Give every lease a new deadline: its remaining time or its whole TTL, plus `extend_s` (one election timeout),
        because leases could not be renewed during the election."""
        self._deadlines = DeadlineHeap()
        self.checkpoints: Final = checkpoints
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
        self.checkpoints.discard(lease)

    def start_fresh(self, now_s: float) -> None:
        """Start the timers of leases granted since the last call."""
        for lease in self._fresh.values():
            self._start(lease, now_s + lease.ttl_s, lease.ttl_s)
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
                self._start(lease, deadline_s, lease.remaining_s or lease.ttl_s)

    def renew(self, lease: Lease, now_s: float) -> bool:
        """Set the deadline to now + granted TTL. Returns False if the lease has already expired."""
        if lease.expires_at_s <= now_s:
            return False
        deadline_s = now_s + lease.ttl_s
        lease.longest_gap_s = max(lease.longest_gap_s, deadline_s - lease.expires_at_s)
        self._start(lease, deadline_s, lease.ttl_s)
        return True

    def expired(self, now_s: float, limit: int) -> list[int]:
        """Ids of expired leases, oldest first. Each is reported again after REVOKE_RETRY_S until it is dropped."""
        self._start_inherited()
        due: list[int] = []
        while len(due) < limit and (first := self._deadlines.first()) is not None:
            time_s, lease = first
            if lease.expires_at_s > time_s:  # it was renewed
                self._deadlines.push(lease.expires_at_s, lease)
            elif time_s > now_s:
                break
            else:
                self._deadlines.push(now_s + REVOKE_RETRY_S, lease)
                due.append(lease.id)
        return due

    def _start(self, lease: Lease, deadline_s: float, stored_s: int) -> None:
        """Set the timers of a lease. `stored_s`: the time that the next leader would give it."""
        # A later deadline needs no new heap entry. An earlier one does: the first of a new leader had extra time.
        if deadline_s < lease.expires_at_s:
            self._deadlines.push(deadline_s, lease)
        lease.expires_at_s = deadline_s
        self.checkpoints.plan(lease, stored_s)
