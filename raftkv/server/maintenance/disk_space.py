"""How full this member's disk is, and whether it has blocks for what entries or requests may write to the store.

Every part that depends on disk space reads `DiskSpace.state`. Each state also has the effects of those above it.

    state       when                                     effect
    AMPLE
    TIGHT       free space is less than twice the store  deletions are measured first, and checkpoints come sooner
    FULL        the store or the WAL cannot reserve      the member gives up leadership. NOSPACE is raised if no quorum
                blocks ahead                             has space. What was reserved before is still used
    EXHAUSTED   committed entries, the leader's appends  the member falls behind and rejects puts. It closes its client
                or its snapshot do not fit               ports if a majority can serve
"""

from __future__ import annotations

from enum import IntEnum
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.state.apply.batch import Kind, requests_in
from raftkv.state.apply.growth import COPIES_OF_VALUE, PAGES_PER_REQUEST, batch_growth
from raftkv.storage.backend.errors import NoSpaceError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.raft.rawnode import RawNode
    from raftkv.raft.types import Entry
    from raftkv.state.apply.growth import Growth
    from raftkv.storage.backend.backend import Backend

AHEAD_BYTES: Final = 64 << 20
"""Blocks reserved ahead of the store. More than all requests that can be in the log when the disk fills up: those must
still be applied."""
DISARM_FREE_BYTES: Final = 3 * AHEAD_BYTES
"""A full disk counts as full until it has space for two more store reservations and the next WAL segment. With less it
would fill up again immediately, unless the store was shrunk."""


class DiskState(IntEnum):
    AMPLE = 0
    TIGHT = 1
    FULL = 2
    EXHAUSTED = 3


class Log(Protocol):
    """The part of `LogWriter` that tells how full the WAL's disk is."""

    drops_appends: bool

    def is_full(self, *, space_was_freed: bool) -> bool: ...


class DiskSpace:
    def __init__(
        self, backend: Backend, log: Log, growth: Growth, core: RawNode, rejects_snapshot: Callable[[], bool]
    ) -> None:
        """`rejects_snapshot`: whether the leader's snapshot does not fit."""
        self._backend = backend
        self._log = log
        self._growth = growth
        self._core = core
        self._rejects_snapshot = rejects_snapshot
        self._free_bytes = 0
        self._has_next_segment = True
        """This field and the previous one are as of the last `check`."""
        self._has_reserve = True
        """The last attempt to reserve AHEAD_BYTES for the store has succeeded."""
        self._reserved_at_bytes = backend.size_bytes
        """The size of the store at the last success. An attempt just after a defragmentation may fail, because the old
        file is not freed yet."""
        self.why_held = ""
        """Set while committed entries wait for disk space. They are tried again after each `check`."""
        self._may_retry = False
        self.reserve()

    @property
    def holds_entries(self) -> bool:
        return self.why_held != ""

    @property
    def drops_appends(self) -> bool:
        return self._log.drops_appends and not self._core.is_leader

    @property
    def state(self) -> DiskState:
        if self.holds_entries or self.drops_appends or self._rejects_snapshot():
            return DiskState.EXHAUSTED
        if not (self._has_reserve and self._has_next_segment):
            return DiskState.FULL
        return DiskState.TIGHT if self._free_bytes < 2 * self._backend.size_bytes + AHEAD_BYTES else DiskState.AMPLE

    def check(self, *, space_was_freed: bool = False) -> None:
        """Measure the free space, and retry what has not fitted. `space_was_freed`: see `LogWriter.is_full`."""
        self._has_next_segment = not self._log.is_full(space_was_freed=space_was_freed)
        self._free_bytes = self._backend.disk_free_bytes
        self._may_retry = True
        if self._free_bytes >= DISARM_FREE_BYTES or self._backend.size_bytes < self._reserved_at_bytes:
            self._has_reserve = True
        self.reserve()

    def reserve(self) -> None:
        """Reserve blocks ahead of the store. Call it after every commit. After a failure only `check` tries again."""
        try:
            if self._has_reserve:
                self._backend.ensure_headroom(AHEAD_BYTES)
                self._reserved_at_bytes = self._backend.size_bytes
        except NoSpaceError:
            self._has_reserve = False

    def fitting_entries(self, entries: list[Entry]) -> list[Entry]:
        """Those that can be applied now: all, the first, or none."""
        if self.holds_entries and not self._may_retry:
            return []
        try:
            try:
                self._check_entries(entries)
            except NoSpaceError:
                entries = entries[:1]  # also if it is the only one: the check has committed, which lowers the bound
                self._check_entries(entries)
        except NoSpaceError as failure:
            self.why_held, self._may_retry = str(failure), False
            return []
        self.why_held = ""
        return entries

    def _check_entries(self, entries: Sequence[Entry]) -> None:
        if self.state is DiskState.AMPLE:
            self._backend.check_batch(*batch_growth(entries))
        else:
            self._growth.check(requests_in(entries), *batch_growth(entries))

    def fits_request(self, kind: int, message: bytes) -> bool:
        """For a request that may delete many keys, which needs blocks for copies of pages. If it does not fit, it must
        be rejected before it is in the log: everything after it would wait for disk space."""
        if kind in (Kind.LEASE_REVOKE, Kind.LEASE_EXPIRE) and self.state is DiskState.AMPLE:
            return True  # counting the keys of a lease may take long
        for _ in range(2):  # a check that fails has committed, which lowers the bound
            try:
                self._growth.check([(kind, message)], COPIES_OF_VALUE * len(message), PAGES_PER_REQUEST)
            except NoSpaceError:
                continue
            except OSError:
                pass  # the disk has failed: the next WAL write stops this member with the reason
            return True
        return False
