"""Tracks how much more may be written: what is left of the quota, or nothing on a full disk.

`allows` checks each request with one comparison. It only decides what this member proposes; the whole cluster
rejects writes once a NOSPACE alarm is applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.server.maintenance.disk_space import AHEAD_BYTES, DiskState

if TYPE_CHECKING:
    from raftkv.server.maintenance.disk_space import DiskSpace
    from raftkv.storage.backend.backend import Backend

NEAR_BYTES: Final = 64 << 20
"""Further from the quota than this, neither free pages nor the cost of a batch are counted: a batch is far smaller."""
DISARM_QUOTA_DIVISOR: Final = 10
"""A tenth of the quota must be free before the alarm is disarmed, or the next writes would raise it again."""
MAX_MARGIN_BYTES: Final = 128 << 20
"""The margin is a tenth of the quota up to this. The recommended disk holds it twice during a defragmentation."""


class Allowance(NamedTuple):
    """How compaction on quota changes the quota. The defaults change nothing."""

    exempt_bytes: int = 0
    """Bytes in use that do not count towards the quota."""
    has_margin: bool = False
    """No write is rejected for the quota, because the member can still free space."""
    may_wait: bool = False
    """Writes that would exceed the margin wait. Without a leader nothing is compacted, so they time out instead."""
    is_suspended: bool = False
    """No write fits, because a defragmentation in progress needs the rest of the disk."""


class Quota:
    __slots__ = ("_allowance", "_backend", "_disk", "_limit_bytes", "_rejected_bytes", "_rejects_at", "headroom_bytes")

    def __init__(self, backend: Backend, disk: DiskSpace, limit_bytes: int | None) -> None:
        """`limit_bytes` None: no quota. Call `update` before the first write."""
        self._backend = backend
        self._disk = disk
        self._limit_bytes = limit_bytes
        self._allowance = Allowance()
        self._rejects_at = DiskState.FULL
        self._rejected_bytes = 0
        """Cost of the last request that was rejected."""
        self.headroom_bytes = 0
        """A request that costs less is certainly within the quota."""

    def allows(self, cost_bytes: int) -> bool:
        """A request that adds nothing is always within the quota."""
        return cost_bytes < self.headroom_bytes or not cost_bytes or self._allows_measured(cost_bytes)

    @property
    def has_margin(self) -> bool:
        return self._allowance.has_margin and self._disk.state < DiskState.FULL

    def delays_writes(self) -> bool:
        """Whether writes must wait until space is freed, because the margin or the disk is used up."""
        if self.headroom_bytes or self._limit_bytes is None or not (self.has_margin and self._allowance.may_wait):
            return False
        max_bytes = self._limit_bytes + min(self._limit_bytes // DISARM_QUOTA_DIVISOR, MAX_MARGIN_BYTES)
        if self._used_bytes() + self._backend.open_bytes >= max_bytes:
            self.measure()
        return self._allowance.is_suspended or self._used_bytes() >= max_bytes

    def _allows_measured(self, cost_bytes: int) -> bool:
        if self.has_margin:
            return True
        self.measure()
        if cost_bytes < self.headroom_bytes:
            return True
        self._rejected_bytes = cost_bytes
        return False

    def measure(self) -> None:
        """Commit the open transaction and measure what is really in use. Until then its size is an estimate on the high
        side, and the pages that it frees are not known."""
        if self._backend.is_writing:
            self._backend.commit()
        self.update()  # also after a checkpoint's commit

    @property
    def has_enough_headroom(self) -> bool:
        """There is space for more than the next few requests, as of the last `update`."""
        return self.headroom_bytes > self.disarm_bytes

    @property
    def disarm_bytes(self) -> int:
        """More than this must be free before the alarm is disarmed."""
        if self._limit_bytes is None:
            return 0
        # One request that never fits must not keep the alarm raised forever.
        rejected_bytes = min(2 * self._rejected_bytes, self._limit_bytes // 2)
        return max(self._limit_bytes // DISARM_QUOTA_DIVISOR, rejected_bytes)

    @property
    def needs_checkpoint(self) -> bool:
        """Whether rewritten pages could take the file far beyond the quota, into the disk space that a defragmentation
        needs. Checkpoints let them be reused instead."""
        if self._disk.state is DiskState.AMPLE or self._limit_bytes is None:
            return False
        return self._backend.rewritten_bytes > max(self._limit_bytes - self._backend.size_bytes, AHEAD_BYTES)

    def update(self) -> None:
        """After every commit."""
        self._disk.reserve()
        if self._allowance.is_suspended or self._disk.state >= self._rejects_at:
            self.headroom_bytes = 0
        elif self._limit_bytes is None:
            self.headroom_bytes = 1 << 62
        else:
            self.headroom_bytes = max(0, self._limit_bytes - self._used_bytes() - self._backend.open_bytes)

    def _used_bytes(self) -> int:
        """Free pages are reused before the file grows, so they do not count."""
        assert self._limit_bytes is not None
        is_near = self._backend.size_bytes + self._backend.open_bytes + NEAR_BYTES > self._limit_bytes
        return self._backend.in_use_bytes - self._allowance.exempt_bytes if is_near else self._backend.size_bytes

    def allow(self, allowance: Allowance) -> None:
        if allowance != self._allowance:
            self._allowance = allowance
            self.update()

    def reject_at(self, state: DiskState) -> None:
        """Reject writes while the disk is at least this full."""
        self._rejects_at = state
        self.update()
