"""Keeps history from filling the quota: compacts it with --auto-compaction-on-quota, and otherwise warns in time.

Both count the history only once the store is large, so other stores pay nothing.
"""

from __future__ import annotations

import logging
from collections import deque
from math import inf
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.display import units
from raftkv.pb import rpc_pb2
from raftkv.server.maintenance.quota import DISARM_QUOTA_DIVISOR
from raftkv.state.apply import Kind, Response
from raftkv.state.mvcc import CompactedError, times
from raftkv.state.mvcc.history_sizes import HistorySizes

if TYPE_CHECKING:
    from collections.abc import Callable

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
"""Both are shares of the usable space. With shares of the quota, a store that has much live data would lose all its
history at each compaction."""
MIN_STEP: Final = 0.01
"""The smallest share of the quota that is worth freeing."""
MAX_UNDERESTIMATE: Final = 2
"""The size of history is estimated without its index, which is as large again for long keys with small values."""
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


class Space(NamedTuple):
    """How the quota is used, in shares of it.

    With live data of 0.5, history of 0.42 and 0.08 free, 0.5 is usable. History may take 0.4 of that and is cut back to
    0.35, so 0.07 are compacted. With live data of 0.85 under the alarm, it is the 0.1 that are missing, and 0.01 more.
    """

    quota_bytes: int
    history: float
    free: float
    missing: float = 0.0
    """What must still be freed to disarm the NOSPACE alarm."""

    @property
    def usable(self) -> float:
        return self.history + self.free

    @property
    def to_compact(self) -> float:
        """How much history to discard. None of it if live data fills the store, because that would not help."""
        excess = self.history - KEPT_HISTORY * self.usable
        if self.missing:
            return max(excess, self.missing + MIN_STEP) if MAX_UNDERESTIMATE * self.history > self.missing else 0.0
        return excess if self.history > MAX_HISTORY * self.usable and self.usable > MIN_STEP else 0.0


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
        on_counted: Callable[[Space, Callable[[], Space]], None],
    ) -> None:
        """`on_counted` is `QuotaDefragmenter.on_counted`. It is called between compactions."""
        self._on_counted = on_counted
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
        meter, store = self._meter, self._store
        if not self._recent or now >= self._recent[-1][0] + 1:
            self._recent.append((now, store.current_revision))
        # The tombstones of the newest revision can be compacted only after another write, so they must not prevent it.
        is_all_compacted = store.compacted_revision == store.current_revision
        self._quota.exempt_bytes = meter.sizes.newest_tombstone_bytes if is_all_compacted else 0
        if not meter.is_large:
            return
        # After a start the count may take a minute, and a full store need not wait for its end.
        is_known = meter.update() or meter.sizes.total_bytes > meter.quota_bytes // 4
        if not is_known or now < self._next_s or store.compaction.pending:
            return
        estimate = self._estimate()
        self._on_counted(estimate, self._measure)
        if self._revision(estimate, now) and (revision := self._revision(self._measure(), now)):
            self._next_s = inf
            fields = {"revision": revision, "history_bytes": meter.sizes.total_bytes, "free_bytes": meter.free_bytes}
            request = rpc_pb2.CompactionRequest(revision=revision).SerializeToString()
            self._propose(Kind.COMPACT, request, self._on_result, fields)

    def _measure(self) -> Space:
        """Returns the real space. That takes a commit, so it only confirms what `_estimate` calls for."""
        self._quota.measure()
        return self._estimate()

    def _estimate(self) -> Space:
        """Returns the space with too little free: the open transaction counts high, and what it frees not at all."""
        quota_bytes, free_bytes = self._meter.quota_bytes, self._meter.free_bytes + self._quota.exempt_bytes
        missing_bytes = max(self._quota.disarm_bytes + 1 - free_bytes, 0) if self._has_alarm() else 0
        sizes = self._meter.sizes
        history_bytes = sizes.total_bytes and sizes.total_bytes + sizes.newest_tombstone_bytes
        return Space(quota_bytes, history_bytes / quota_bytes, free_bytes / quota_bytes, missing_bytes / quota_bytes)

    def _revision(self, space: Space, now: float) -> int:
        """Returns the revision that frees `Space.to_compact`, or an older one that spares readers. 0 for none.

        If 500 frees enough, but 300 was current a minute ago and the newer half of the history starts at 400: 400.
        """
        sizes = self._meter.sizes
        if not (wanted_bytes := int(space.to_compact * space.quota_bytes)):
            return 0
        recent_s = RECENT_IF_FULL_S if self._has_alarm() or self._meter.is_nearly_full else RECENT_S
        settled = max((revision for time_s, revision in self._recent if time_s <= now - recent_s), default=0)
        # If the quota fills within that time, a reader keeps up only by staying in the newer half of the history.
        older_half = sizes.revision_freeing_at_most(sizes.total_bytes // 2)
        revision = min(sizes.revision_freeing_at_least(wanted_bytes), max(settled, older_half))
        frees_anything = revision >= sizes.revision_freeing_at_least(1) > self._store.compacted_revision
        return revision if frees_anything else 0

    def _on_result(self, fields: dict[str, int], result: Result) -> None:
        self._next_s = 0.0
        if isinstance(result, Response):
            self.compactions += 1
            _log.info("compacted the oldest history because the store is near its quota", extra={"kv": fields})
        elif not isinstance(result, CompactedError):  # another member or a client was first
            self._next_s = self._recent[-1][0] + RETRY_S
            failure = {"mode": "quota", "error": str(result) or type(result).__name__, "retry_s": RETRY_S}
            _log.warning("automatic compaction failed", extra={"kv": {**fields, **failure}})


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
