"""With --auto-compaction-on-quota, defragments a nearly full store in which compaction has little left to free.

Small revisions share their pages with live ones, so compacting them leaves holes instead of free pages. Only a
defragmentation tells holes from live data. So it is repeated only when the usable space has halved, or under the alarm
when enough was compacted since.
"""

from __future__ import annotations

import logging
from math import inf
from mmap import PAGESIZE
from time import monotonic
from typing import TYPE_CHECKING, Final

from raftkv.display import units
from raftkv.server.errors import NodeError
from raftkv.server.maintenance.history_space import MIN_STEP, RETRY_S
from raftkv.server.maintenance.quota import AHEAD_BYTES
from raftkv.storage.backend import BackendError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.server.lifecycle import Lifecycle
    from raftkv.server.maintenance.defragment import Defragmenter
    from raftkv.server.maintenance.history_space import Space
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

MAX_FREE: Final = 0.05
MAX_USABLE: Final = 0.25
"""Shares of the quota. Compaction alone keeps a fifth of the usable space free."""
SPARE_BYTES: Final = 4 * AHEAD_BYTES
"""Disk space beside the copy, for what the WAL and the old file reserve while writes continue."""


class QuotaDefragmenter:
    def __init__(
        self,
        backend: Backend,
        store: Store,
        lifecycle: Lifecycle,
        defragmenter: Defragmenter,
        defragment: Callable[[], Awaitable[None]],
    ) -> None:
        self._backend = backend
        self._store = store
        self._lifecycle = lifecycle
        self._defragmenter = defragmenter
        self._defragment = defragment
        self._peak_usable = 1.0
        """Since the last defragmentation."""
        self._removed = -inf
        """How many revisions compaction had removed at the last defragmentation under this alarm."""
        self._next_s = 0.0
        self._max_file_bytes = inf
        self.obstacle = ""
        """Why a defragmentation that is due has not succeeded."""

    def on_counted(self, estimate: Space, measure: Callable[[], Space]) -> None:
        """Starts a defragmentation if one is due by the estimate, and then also by the measured space."""
        self._peak_usable = max(self._peak_usable, estimate.usable)
        if not estimate.missing:
            self._removed = -inf
        if not self._is_due(estimate):
            self.obstacle = ""
        elif monotonic() >= self._next_s and not self._defragmenter.running and self._is_due(space := measure()):
            self._next_s = inf
            self._lifecycle.spawn(self._run(space))

    def _is_due(self, space: Space) -> bool:
        if space.missing:
            max_holes = (self._store.compaction.removed - self._removed) * PAGESIZE / space.quota_bytes
            return not space.to_compact and max_holes > space.missing
        is_shrinking = MIN_STEP < space.usable < min(MAX_USABLE, self._peak_usable / 2)
        return is_shrinking and space.free < MAX_FREE and self._store.compacted_revision > 0

    def on_tick(self, _now: float) -> None:
        """Cancels the copy before writes, which grow the old file meanwhile, leave no disk space for another try."""
        if self._backend.size_bytes > self._max_file_bytes:
            self._defragmenter.cancel()

    async def _run(self, space: Space) -> None:
        started_s, removed = monotonic(), self._store.compaction.removed
        obstacle = await self._try(space)
        if not obstacle:
            self._peak_usable, self._removed = 0.0, removed if space.missing else -inf
        elif obstacle != self.obstacle:
            _log.warning("automatic defragmentation failed", extra={"kv": {"error": obstacle}})
        self.obstacle = obstacle
        self._next_s = monotonic() + max(RETRY_S, monotonic() - started_s) if obstacle else 0.0

    async def _try(self, space: Space) -> str:
        """Defragments. Returns why that has failed, or an empty string."""
        backend = self._backend
        needed_bytes = max(backend.in_use_bytes, space.quota_bytes) + (AHEAD_BYTES if space.missing else SPARE_BYTES)
        if (spare_bytes := backend.disk_free_bytes - needed_bytes) < 0:
            return f"it needs {units.size(needed_bytes)} of free disk space"
        _log.info("defragmenting because compaction cannot free enough space")
        self._max_file_bytes = inf if space.missing else backend.size_bytes + spare_bytes
        try:
            await self._defragment()
        except (NodeError, BackendError, OSError) as failure:
            if backend.size_bytes > self._max_file_bytes:
                return "the disk has no space for both the copy and new writes"
            return str(failure) or type(failure).__name__
        finally:
            self._max_file_bytes = inf
        return ""
