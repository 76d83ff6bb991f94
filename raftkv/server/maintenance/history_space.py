"""Measures the history, and warns in time if nothing compacts it. Only a large store is counted: others pay nothing."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.display import units
from raftkv.server.maintenance.quota import DISARM_QUOTA_DIVISOR
from raftkv.state.mvcc import times
from raftkv.state.mvcc.history_sizes import HistorySizes

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.config.model import AutoCompaction
    from raftkv.scheduler import Job, Scheduler
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

COUNT_FROM: Final = 0.5
"""The share of the quota that must be in use."""
COUNT_PAUSE_S: Final = 0.005
NEVER: Final = -1.0
WARN_INTERVAL_S: Final = 3600.0
REGULAR_S: Final = 2 * 3600.0
"""If the compact revision is younger, a client such as Kubernetes looks after the history."""
DAILY_S: Final = 2 * 86400.0
"""If it is younger than this, a daily job may, provided that the space lasts until then."""


class HistoryMeter:
    """The space that history takes, and what is left of the quota."""

    def __init__(self, scheduler: Scheduler, backend: Backend, store: Store, quota_bytes: int) -> None:
        self._scheduler = scheduler
        self.backend: Final = backend
        self.store: Final = store
        self.quota_bytes: Final = quota_bytes
        self.sizes: Final = HistorySizes(store, max(quota_bytes // 1000, 1))
        self._is_counting = False
        self._has_caught_up = False

    @property
    def free_bytes(self) -> int:
        return self.quota_bytes - self.backend.in_use_bytes - self.backend.open_bytes

    @property
    def is_large(self) -> bool:
        limit_bytes = COUNT_FROM * self.quota_bytes - self.backend.open_bytes
        return self.backend.size_bytes > limit_bytes and self.backend.in_use_bytes > limit_bytes

    def update(self) -> bool:
        """Starts counting the new events. Returns whether a count has finished since the last call."""
        has_caught_up, self._has_caught_up = self._has_caught_up, False
        if not self._is_counting:
            self._is_counting = True
            self._scheduler.add(self._count())
        return has_caught_up

    def _count(self) -> Job:
        while self.sizes.count(self.backend.read(), self.backend.page_size):
            yield COUNT_PAUSE_S
        self._is_counting, self._has_caught_up = False, True


class HistoryForecast:
    """Predicts when history that nothing compacts will have filled the quota."""

    def __init__(self, meter: HistoryMeter, retention: AutoCompaction | None, clock: Callable[[], float]) -> None:
        """`clock`: Unix time."""
        self._meter = meter
        self._store = meter.store
        self._retention = retention
        self._clock = clock
        self._next_s = self._next_warning_s = 0.0
        self.full_in_s = NEVER

    def on_tick(self, now: float) -> None:
        if now < self._next_s:
            return
        self._next_s, meter = now + 1, self._meter
        if not meter.is_large or self._is_compacted_in_time(1.0):
            self.full_in_s = NEVER
        elif meter.update():
            history_bytes = meter.sizes.total_bytes
            growth = max(meter.free_bytes, 0) / max(history_bytes, 1)
            is_harmless = history_bytes < meter.quota_bytes // 10 or self._is_compacted_in_time(1 + growth)
            self.full_in_s = NEVER if is_harmless else growth * self._age_s()
        if self.full_in_s != NEVER and now >= self._next_warning_s:
            self._next_warning_s = now + WARN_INTERVAL_S
            fields = {
                "history": units.size(meter.sizes.total_bytes),
                "quota": units.size(meter.quota_bytes),
                "full_in": units.rough_duration(self.full_in_s),
            }
            _log.warning(
                "history is filling the store, which rejects puts once it is full. To prevent that, set "
                "--auto-compaction-on-quota",
                extra={"kv": fields},
            )

    def _is_compacted_in_time(self, factor: float) -> bool:
        """Whether a compaction is to be expected before the history has grown by this factor."""
        if self._meter.free_bytes < self._meter.quota_bytes // DISARM_QUOTA_DIVISOR:
            return False
        retention, compacted, age_s = self._retention, self._store.compacted_revision, self._age_s()
        if compacted > 0 and (age_s < REGULAR_S or age_s < DAILY_S < factor * age_s):
            return True
        if retention is None:
            return False
        if retention.period_s:
            return retention.period_s <= factor * age_s
        return retention.revisions <= factor * (self._store.current_revision - compacted)

    def _age_s(self) -> float:
        """How old the oldest readable revision is. Those without a time, as from etcd, count at today's rate."""
        txn, tables = self._meter.backend.read(), self._store.tables
        if (span := times.span_s(txn, tables)) is None:
            return 0.0
        compacted, current = max(self._store.compacted_revision, 1), self._store.current_revision
        if since_s := times.time_of(txn, tables, compacted + 1):
            return max(self._clock() - since_s, 0.0)
        timed = current - times.revision_at(txn, tables, span[0], current)
        return max(self._clock() - span[0], 0.0) * (current - compacted) / max(timed, 1)
