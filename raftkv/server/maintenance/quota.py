"""Tracks how much more may be written: the quota, and whether the disk has blocks for it.

`allows` checks each request with one comparison. It only decides what this member proposes; the whole cluster
rejects writes once a NOSPACE alarm is applied.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.storage.backend import NoSpaceError

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.storage.backend import Backend

AHEAD_BYTES: Final = 64 << 20
"""Blocks reserved ahead of the store. More than all requests that can be in the log when the disk fills up: those must
still be applied."""
NEAR_BYTES: Final = 64 << 20
"""While the file is further below the quota than this, its free pages need not be counted."""
DISARM_QUOTA_DIVISOR: Final = 10
"""A tenth of the quota must be free before the alarm is disarmed, or the next writes would raise it again."""
MAX_MARGIN_BYTES: Final = 128 << 20
"""The margin is a tenth of the quota up to this, which the recommended disk holds both in the store and in its copy."""
DISARM_FREE_BYTES: Final = 3 * AHEAD_BYTES
"""A full disk counts as full until it has space for two more store reservations and the next WAL segment. With less it
would fill up again immediately."""


class Quota:
    __slots__ = (
        "_backend",
        "_limit_bytes",
        "_rejected_bytes",
        "_rejects_on_full_disk",
        "_wal_is_full",
        "disk_is_full",
        "exempt_bytes",
        "has_leader",
        "has_margin",
        "headroom_bytes",
        "is_tight",
        "spares_disk",
    )

    def __init__(self, backend: Backend, limit_bytes: int | None) -> None:
        """`limit_bytes` None: no quota."""
        self._backend = backend
        self._limit_bytes = limit_bytes
        self._wal_is_full = False
        self._rejects_on_full_disk = True
        self._rejected_bytes = 0
        """Cost of the last request that was rejected."""
        self.disk_is_full = False
        """The last attempt to reserve blocks failed. `retry` makes another."""
        self.is_tight = True
        """The disk may be too full for a large deletion: count its keys before it is applied."""
        self.exempt_bytes = 0
        """In use, but not counted: see `QuotaKeeper`."""
        self.has_margin: Callable[[], bool] = lambda: False
        """While it is true, nothing is rejected for the quota: writes use a margin, and beyond that they wait."""
        self.has_leader: Callable[[], bool] = lambda: True
        """Without one nothing is compacted. So writes do not wait for that, but time out like all others."""
        self.spares_disk = False
        """The rest of the disk is for a defragmentation in progress."""
        self.headroom_bytes = 0
        """A request that costs less is certainly within the quota."""
        self.update()

    def allows(self, cost_bytes: int) -> bool:
        """A request that adds nothing is always within the quota."""
        return cost_bytes < self.headroom_bytes or not cost_bytes or self._allows_measured(cost_bytes)

    def delays_writes(self) -> bool:
        """Whether writes must wait until space is freed, because the margin or the disk is used up."""
        if self.headroom_bytes or self._limit_bytes is None or not (self.has_margin() and self.has_leader()):
            return False
        max_bytes = self._limit_bytes + min(self._limit_bytes // DISARM_QUOTA_DIVISOR, MAX_MARGIN_BYTES)
        if self._used_bytes() + self._backend.open_bytes >= max_bytes:
            self.measure()
        return self.spares_disk or self._used_bytes() >= max_bytes

    def _allows_measured(self, cost_bytes: int) -> bool:
        if self.has_margin():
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
        if not self.is_tight or self._limit_bytes is None:
            return False
        return self._backend.rewritten_bytes > max(self._limit_bytes - self._backend.size_bytes, AHEAD_BYTES)

    def update(self) -> None:
        """After every commit."""
        if not self.disk_is_full:
            self._reserve()
        if self.spares_disk or (self.has_full_disk and self._rejects_on_full_disk):
            self.headroom_bytes = 0
        elif self._limit_bytes is None:
            self.headroom_bytes = 1 << 62
        else:
            self.headroom_bytes = max(0, self._limit_bytes - self._used_bytes() - self._backend.open_bytes)

    def _used_bytes(self) -> int:
        """Free pages are reused before the file grows, so they do not count."""
        assert self._limit_bytes is not None
        is_near = self._backend.size_bytes + self._backend.open_bytes + NEAR_BYTES > self._limit_bytes
        return self._backend.in_use_bytes - self.exempt_bytes if is_near else self._backend.size_bytes

    def retry(self, *, wal_is_full: bool) -> None:
        """Called once a second: check whether the disk has space again. That lets this member accept writes; the alarm
        is disarmed elsewhere."""
        self._wal_is_full = wal_is_full
        free_bytes = self._backend.disk_free_bytes
        if self.disk_is_full and free_bytes >= DISARM_FREE_BYTES:
            self._reserve()
        self.is_tight = self.disk_is_full or free_bytes < 2 * self._backend.size_bytes + AHEAD_BYTES
        self.update()

    def reject_on_full_disk(self, rejects: bool) -> None:
        """Whether requests are rejected because this disk is full. They are not while a majority of members has
        space."""
        if rejects != self._rejects_on_full_disk:
            self._rejects_on_full_disk = rejects
            self.update()

    @property
    def has_full_disk(self) -> bool:
        """The disk has no blocks to reserve for the store or the WAL. What was reserved before can still be used."""
        return self.disk_is_full or self._wal_is_full

    def _reserve(self) -> None:
        try:
            self._backend.ensure_headroom(AHEAD_BYTES)
            self.disk_is_full = False
        except NoSpaceError:
            self.disk_is_full = True
