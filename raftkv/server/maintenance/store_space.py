"""Checks that the disk has blocks for what entries or requests may write to the store, before anything is written."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.state.apply import Kind, batch_growth
from raftkv.storage.backend import NoSpaceError

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.raft import Entry, RawNode
    from raftkv.server.maintenance.quota import Quota
    from raftkv.state.apply import Growth
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

RETRY_S: Final = 0.5
"""How often a full disk is checked again for entries that wait for space."""


class StoreSpace:
    def __init__(
        self, backend: Backend, quota: Quota, growth: Growth, core: RawNode, clock: Callable[[], float]
    ) -> None:
        self._backend = backend
        self._quota = quota
        self._growth = growth
        self._core = core
        self._clock = clock
        self._retry_at_s = 0.0
        self.lacks_space = False
        """Committed entries wait for disk space."""

    def fits_entries(self, entries: Sequence[Entry]) -> bool:
        if self.lacks_space and self._clock() < self._retry_at_s:
            return False
        value_bytes, pages = batch_growth(entries)
        if self._quota.is_tight:
            pages += self._growth.extra_pages(entries)
        try:
            self._backend.check_batch(value_bytes, pages)
        except NoSpaceError as failure:
            if not self.lacks_space:
                fields = {"applied": self._core.applied, "committed": self._core.committed, "error": str(failure)}
                _log.error("disk full: not applying entries until space is freed", extra={"kv": fields})
            self.lacks_space, self._retry_at_s = True, self._clock() + RETRY_S
            return False
        if self.lacks_space:
            self.lacks_space = False
            _log.info("disk space available again, resuming apply")
        return True

    def fits_request(self, kind: int, message: bytes) -> bool:
        """For a request that may delete many keys, which needs blocks for copies of pages. If it does not fit, it must
        be rejected before it is in the log: everything after it would wait for disk space."""
        if kind in (Kind.LEASE_REVOKE, Kind.LEASE_EXPIRE) and not self._quota.is_tight:
            return True  # counting the keys of a lease may take long
        try:
            self._backend.check_batch(0, self._growth.pages_of_request(kind, message))
        except NoSpaceError:
            return False
        except OSError:
            return True  # the disk has failed: the next WAL write stops this member with the reason
        return True
