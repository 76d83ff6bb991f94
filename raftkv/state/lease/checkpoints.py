"""When the leader saves the remaining time of a lease, so that the next leader does not give it the whole TTL again.

A checkpoint is due whenever half of the stored time has passed without a renewal. Clients renew at a third of the TTL,
so this concerns the leases of dead holders, and each of them only a few times.
"""

from __future__ import annotations

import math
from collections.abc import Iterator
from itertools import islice
from typing import Final

from raftkv.state.lease.deadlines import DeadlineHeap, Lease

RECONNECT_S: Final = 5
"""No checkpoint is shorter. A holder that has lost its member together with the leader needs time to reach another."""
MAX_INTERVAL_S: Final = 300.0
"""As in etcd. Few leaders would last for half of a lease of days."""
GAP_MARGIN: Final = 1.25
"""A holder that renews rarely is not taken for dead until it is this much later than it has ever been. Otherwise each
of its renewals would have to wait for a write."""
CHECKS_PER_STEP: Final = 5000
"""Heap entries that one call looks at: about 15 ms. Most belong to leases that were renewed since."""


class CheckpointSchedule:
    """The next checkpoint of each lease, for one term as leader."""

    __slots__ = ("_heap", "_is_enabled")

    def __init__(self, *, is_enabled: bool) -> None:
        self._is_enabled = is_enabled
        self._heap = DeadlineHeap()

    def plan(self, lease: Lease, stored_s: int) -> None:
        """Plan the next checkpoint of a lease to which the next leader would give `stored_s`."""
        if not self._is_enabled:
            return
        due_at_remaining_s = min(
            max(stored_s / 2, stored_s - MAX_INTERVAL_S),
            lease.ttl_s - GAP_MARGIN * lease.longest_gap_s,
        )
        if stored_s <= RECONNECT_S or due_at_remaining_s <= 0:
            self.discard(lease)
            return
        due_s = lease.expires_at_s - due_at_remaining_s
        if due_s < lease.checkpoint_at_s:
            self._heap.push(due_s, lease)
        lease.checkpoint_at_s = due_s

    def discard(self, lease: Lease) -> None:
        lease.checkpoint_at_s = math.inf
        self._heap.discard(lease)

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
        """Yield the first lease of the heap for as long as it is due. The caller removes it."""
        for _ in range(CHECKS_PER_STEP):
            first = self._heap.first()
            if first is None or first[0] > now_s:
                return
            lease = first[1]
            if lease.checkpoint_at_s <= now_s:
                yield lease
            else:
                self._heap.push(lease.checkpoint_at_s, lease)
