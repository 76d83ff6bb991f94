"""Keeps history from filling the quota: compacts it with --auto-compaction-on-quota, and otherwise warns in time.

Both count the history only once the store is large, so other stores pay nothing.
"""

from __future__ import annotations

import logging
from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final

from raftkv.display import units
from raftkv.pb import rpc_pb2
from raftkv.server.errors import NodeError
from raftkv.server.maintenance.quota import DISARM_QUOTA_DIVISOR
from raftkv.state.apply import Kind, Response
from raftkv.state.mvcc import CompactedError, times
from raftkv.state.mvcc.history_sizes import HistorySizes
from raftkv.storage.backend import BackendError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.config import AutoCompaction
    from raftkv.scheduler import Job, Scheduler
    from raftkv.server.callbacks import Propose
    from raftkv.server.maintenance.quota import Quota
    from raftkv.state.apply import Result
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

COUNT_FROM: Final = 0.5
"""The share of the quota that must be in use."""
COUNT_PAUSE_S: Final = 0.005
MAX_HISTORY: Final = 0.8
KEPT_HISTORY: Final = 0.7
"""Both are shares of the space that live data leaves. With shares of the quota, a store that has much live data would
lose all its history at each compaction."""
RECENT_S: Final = 60.0
RECENT_IF_FULL_S: Final = 5.0
"""Watchers and paginated lists, on any member, may still be reading the revisions of this time."""
RETRY_S: Final = 5.0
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
        self._backend = backend
        self.quota_bytes: Final = quota_bytes
        self.sizes: Final = HistorySizes(store, max(quota_bytes // 1000, 1))
        self._is_counting = False
        self._has_caught_up = False

    @property
    def free_bytes(self) -> int:
        return self.quota_bytes - self._backend.in_use_bytes - self._backend.open_bytes

    @property
    def is_nearly_full(self) -> bool:
        return self.free_bytes < self.quota_bytes // DISARM_QUOTA_DIVISOR

    @property
    def is_large(self) -> bool:
        limit_bytes = COUNT_FROM * self.quota_bytes - self._backend.open_bytes
        return self._backend.size_bytes > limit_bytes and self._backend.in_use_bytes > limit_bytes

    def update(self) -> bool:
        """Starts counting the new events. Returns whether a count has finished since the last call."""
        has_caught_up, self._has_caught_up = self._has_caught_up, False
        if not self._is_counting:
            self._is_counting = True
            self._scheduler.add(self._count())
        return has_caught_up

    def _count(self) -> Job:
        while self.sizes.count(self._backend.read()):
            yield COUNT_PAUSE_S
        self._is_counting, self._has_caught_up = False, True


class QuotaCompactor:
    """Runs on every member, since their stores and quotas may differ, and any of them can raise NOSPACE."""

    def __init__(
        self,
        meter: HistoryMeter,
        store: Store,
        quota: Quota,
        has_alarm: Callable[[], bool],
        propose: Propose,
        defragment: Callable[[], object],
    ) -> None:
        self._defragment = defragment
        self._has_defragmented = False
        """Since the alarm was raised."""
        self._meter = meter
        self._store = store
        self._quota = quota
        self._has_alarm = has_alarm
        self._propose = propose
        self._recent: deque[tuple[float, int]] = deque(maxlen=int(RECENT_S) + 2)
        """The time and the current revision, once a second."""
        self._next_s = 0.0
        self.compactions = 0

    def on_tick(self, now: float) -> None:
        meter = self._meter
        if not self._recent or now >= self._recent[-1][0] + 1:
            self._recent.append((now, self._store.current_revision))
        self._has_defragmented = self._has_defragmented and self._has_alarm()
        if not meter.is_large:
            return
        # After a start the count may take a minute, and a full store need not wait for its end.
        is_known = meter.update() or meter.sizes.total_bytes > meter.quota_bytes // 4
        if not is_known or now < self._next_s or self._store.compaction.pending:
            return
        if not self._revision(now):
            self._defragment_if_stuck()
            return
        self._quota.measure()  # the open transaction may have freed enough
        if revision := self._revision(now):
            self._next_s = inf
            fields = {"revision": revision, "history_bytes": meter.sizes.total_bytes, "free_bytes": meter.free_bytes}
            request = rpc_pb2.CompactionRequest(revision=revision).SerializeToString()
            self._propose(Kind.COMPACT, request, self._on_result, fields)

    def _defragment_if_stuck(self) -> None:
        """Small revisions share their pages with live ones, so compacting them may have freed no page."""
        may_help = self._store.compacted_revision > 0 and not self._has_defragmented
        if may_help and self._has_alarm() and not self._quota.is_tight:
            self._quota.measure()
            if not self._quota.has_enough_headroom and not (self._meter.sizes.total_bytes and self._wanted_bytes()):
                self._has_defragmented = True
                self._defragment()

    def _revision(self, now: float) -> int:
        """The revision to compact; 0 for none."""
        sizes, wanted_bytes = self._meter.sizes, self._wanted_bytes()
        if wanted_bytes <= 0:
            return 0
        recent_s = RECENT_IF_FULL_S if self._has_alarm() or self._meter.is_nearly_full else RECENT_S
        settled = max((revision for time_s, revision in self._recent if time_s <= now - recent_s), default=0)
        # If the quota fills within that time, a reader keeps up only by staying in the newer half of the history.
        limit = max(settled, sizes.revision_freeing_at_most(sizes.total_bytes // 2))
        revision = min(sizes.revision_freeing_at_least(wanted_bytes), limit)
        return revision if revision >= sizes.revision_freeing_at_least(1) > self._store.compacted_revision else 0

    def _wanted_bytes(self) -> int:
        """0 also if live data fills the store, so that discarding history would not help."""
        history_bytes, free_bytes = self._meter.sizes.total_bytes, self._meter.free_bytes
        space_bytes, min_bytes = history_bytes + free_bytes, self._meter.quota_bytes // 100
        is_due = history_bytes > MAX_HISTORY * space_bytes and space_bytes > min_bytes
        wanted_bytes = history_bytes - int(KEPT_HISTORY * space_bytes) if is_due else 0
        if self._has_alarm() and (missing_bytes := self._quota.disarm_bytes - free_bytes) >= 0:
            may_suffice = history_bytes + self._meter.sizes.later_bytes > missing_bytes
            return max(wanted_bytes, missing_bytes + min_bytes) if may_suffice else 0
        return wanted_bytes

    def _on_result(self, fields: dict[str, int], result: Result) -> None:
        self._next_s = 0.0
        if isinstance(result, Response):
            self.compactions += 1
            _log.info("compacted the oldest history because the store is near its quota", extra={"kv": fields})
        elif not isinstance(result, CompactedError):  # another member or a client was first
            self._next_s = self._recent[-1][0] + RETRY_S
            failure = {"mode": "quota", "error": str(result) or type(result).__name__, "retry_s": RETRY_S}
            _log.warning("automatic compaction failed", extra={"kv": {**fields, **failure}})


async def defragment_full_store(defragment: Callable[[], Awaitable[None]]) -> None:
    _log.info("defragmenting because compaction cannot free enough space")
    try:
        await defragment()
    except (NodeError, BackendError, OSError) as failure:
        _log.warning("automatic defragmentation failed", extra={"kv": {"error": str(failure)}})


class HistoryForecast:
    """Predicts when history that nothing compacts will have filled the quota."""

    def __init__(
        self,
        meter: HistoryMeter,
        backend: Backend,
        store: Store,
        retention: AutoCompaction | None,
        clock: Callable[[], float],
    ) -> None:
        """`clock`: Unix time."""
        self._meter = meter
        self._backend = backend
        self._store = store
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
        if self._meter.is_nearly_full:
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
        txn, tables = self._backend.read(), self._store.tables
        if (span := times.span_s(txn, tables)) is None:
            return 0.0
        compacted, current = max(self._store.compacted_revision, 1), self._store.current_revision
        if since_s := times.time_of(txn, tables, compacted + 1):
            return max(self._clock() - since_s, 0.0)
        timed = current - times.revision_at(txn, tables, span[0], current)
        return max(self._clock() - span[0], 0.0) * (current - compacted) / max(timed, 1)
