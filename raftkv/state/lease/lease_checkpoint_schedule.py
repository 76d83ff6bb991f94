"""When the leader saves the remaining time of a lease, so that the next leader does not give it the whole TTL again.

The *stored time* is what the next leader would give a lease: its last checkpoint, or else its TTL. A checkpoint is due
whenever half of that has passed without a renewal. Clients renew at a third of the TTL, so this concerns the leases of
dead holders, and each of them only a few times.

A long lease often has no holder, and only limits the life of its keys. Thousands of those would keep the member
writing, so their checkpoints wait for the next whole minute of the leader's clock, and share an entry.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftkv.state.lease.deadlines import DeadlineHeap, Lease

RECONNECT_S: Final = 5
"""The least time that a checkpoint leaves. A holder that has lost its member together with the leader needs time to
reach another."""
MAX_INTERVAL_S: Final = 300.0
"""A checkpoint is also due after this time, as in etcd. Few leaders would last for half of a lease of days."""
LONG_TTL_S: Final = 2 * MAX_INTERVAL_S
"""A lease with a greater TTL is *long*: MAX_INTERVAL_S passes before half of it has."""
LONG_STEP_S: Final = MAX_INTERVAL_S / 5
"""Checkpoints of long leases are due at multiples of this time."""
GAP_FACTOR: Final = 1.25
"""No checkpoint is due until this multiple of the longest gap between a lease's renewals has passed. Otherwise a holder
that renews rarely would have to wait for a write each time."""
CHECKS_PER_STEP: Final = 5000
"""Entries of a heap that one call looks at: about 15 ms. Most belong to leases that were renewed since."""


class CheckpointSchedule:
    """The next checkpoint of each lease, for one term as leader."""

    __slots__ = ("_is_enabled", "_long", "_short")

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._short = DeadlineHeap()
        self._long = DeadlineHeap()
        """Long leases are due in crowds, which must not hold up the short ones."""

    def plan(self, lease: Lease, stored_s: int) -> None:
        """Plan the next checkpoint of a lease to which the next leader would give `stored_s`."""
        if not self._is_enabled:
            return
        due_at_remaining_s = min(
            max(stored_s / 2, stored_s - MAX_INTERVAL_S),
            lease.ttl_s - GAP_FACTOR * lease.longest_gap_s,
        )
        due_s = lease.expires_at_s - due_at_remaining_s
        if lease.ttl_s > LONG_TTL_S:
            due_s = math.ceil(due_s / LONG_STEP_S) * LONG_STEP_S
        if stored_s <= RECONNECT_S or due_s >= lease.expires_at_s:
            self.discard(lease)
            return
        if due_s < lease.checkpoint_at_s:
            self._heap_of(lease).push(due_s, lease)
        lease.checkpoint_at_s = due_s

    def discard(self, lease: Lease) -> None:
        lease.checkpoint_at_s = math.inf
        self._heap_of(lease).discard(lease)

    def _heap_of(self, lease: Lease) -> DeadlineHeap:
        return self._long if lease.ttl_s > LONG_TTL_S else self._short

    def has_due(self, now_s: float) -> bool:
        return next(self._due(now_s), None) is not None

    def take_due(self, now_s: float, limit: int) -> list[tuple[int, int]]:
        """Return (lease id, remaining_s) of the checkpoints that are due, and plan the next ones."""
        due: list[tuple[int, int]] = []
        for lease in islice(self._due(now_s), limit):
            remaining_s = max(math.ceil(lease.expires_at_s - now_s), RECONNECT_S)
            due.append((lease.id, remaining_s))
            self.discard(lease)
            self.plan(lease, remaining_s)
        return due

    def _due(self, now_s: float) -> Iterator[Lease]:
        """Yield the first lease of each heap for as long as it is due. The caller removes it."""
        for heap in (self._short, self._long):
            for _ in range(CHECKS_PER_STEP):
                first = heap.first()
                if first is None or first[0] > now_s:
                    break
                lease = first[1]
                if lease.checkpoint_at_s <= now_s:
                    yield lease
                else:
                    heap.push(lease.checkpoint_at_s, lease)
