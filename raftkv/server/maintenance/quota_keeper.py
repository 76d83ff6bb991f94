"""--auto-compaction-on-quota: compacts, then defragments, and allows NOSPACE only if that has not helped.

Usually it is enough to compact the oldest history. But small revisions share their pages with live ones, so compacting
them only fragments the store, which may still reach its quota. That begins a *shortage*, in which writes continue in
the *margin* above the quota. Like an alarm, it ends when a tenth of the quota is free. Each member decides alone, since
stores and quotas may differ. Slow fragmentation is removed before a shortage, while there is still history to keep.

With live data of 80 % of the quota, fragmentation of 15 % and history of 5 %, a tenth is missing. Compacting the 5 %
frees no page, but the defragmented store takes 80 %, which ends the shortage. With live data of 93 % it does not. Then
there is no margin, so NOSPACE comes at the quota, and the store is defragmented again only if enough was compacted to
end that alarm. History that is too small to help is kept.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from enum import Enum, auto
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.display import units
from raftkv.pb import rpc_pb2
from raftkv.server.errors import NodeError
from raftkv.server.maintenance.disk_space import AHEAD_BYTES
from raftkv.server.maintenance.history_space import COUNT_PAUSE_S, HistoryMeter
from raftkv.server.maintenance.quota import Allowance, Quota
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response, Result
from raftkv.state.mvcc.errors import CompactedError
from raftkv.storage.backend.errors import BackendError, NoSpaceError

if TYPE_CHECKING:
    from collections.abc import Awaitable, Callable

    from raftkv.server.callbacks import Propose
    from raftkv.server.lifecycle import Lifecycle
    from raftkv.server.maintenance.defragment import Defragmenter

_log = logging.getLogger(__name__)

MAX_HISTORY: Final = 0.8
KEPT_HISTORY: Final = 0.7
"""Both are shares of the *usable* space, which is history and free space together. With shares of the quota, much live
data would leave no history."""
MAX_UNDERESTIMATE: Final = 2
"""The size of history is estimated without its index, which is as large again for long keys with small values."""
RECENT_S: Final = 60.0
RECENT_IF_FULL_S: Final = 5.0
"""Watchers and paginated lists, on any member, may still be reading the revisions of this time."""
RETRY_S: Final = 5.0
WRITES_DISK_BYTES: Final = 4 * AHEAD_BYTES
"""Disk space for what the WAL and the old file reserve while writes continue during a defragmentation."""


class Step(Enum):
    WAIT = auto()
    COMPACT = auto()
    BEGIN_SHORTAGE = auto()
    END_SHORTAGE = auto()
    DEFRAGMENT = auto()


class Facts(NamedTuple):
    quota_bytes: int
    history_bytes: int
    free_bytes: int
    missing_bytes: int
    """What must still be freed to end a shortage or an alarm."""
    has_alarm: bool = False
    has_halved: bool = False
    """The usable space is half of the most that it has been since the last defragmentation."""
    is_short: bool = False
    """A shortage has begun."""
    has_old_history: bool = False
    """In a shortage: some history predates it, or an alarm keeps new history from being written."""
    tombstone_bytes: int = 0
    """The tombstones of the newest revision. They become history with the next write."""
    max_fragmented_bytes: int | None = None
    """The most that another defragmentation could free. None until one has failed to end this shortage."""


def next_step(facts: Facts) -> Step:
    """Decides what to do for the store's space."""
    usable_bytes = facts.history_bytes + facts.free_bytes
    can_free_enough = MAX_UNDERESTIMATE * (facts.history_bytes + facts.tombstone_bytes) >= facts.missing_bytes
    can_avert_alarm = not facts.has_alarm and usable_bytes > facts.quota_bytes // 100
    compaction_helps = can_free_enough or can_avert_alarm
    is_crowded = compaction_helps and facts.history_bytes > MAX_HISTORY * usable_bytes
    if facts.is_short:
        if facts.missing_bytes and facts.has_old_history and compaction_helps:
            return Step.COMPACT
        if facts.history_bytes >= facts.missing_bytes:  # only what was written meanwhile is in the way, if anything
            return Step.END_SHORTAGE
        if facts.max_fragmented_bytes is None or (facts.has_alarm and facts.max_fragmented_bytes > facts.missing_bytes):
            return Step.DEFRAGMENT
    elif facts.free_bytes <= 0 or (facts.has_alarm and facts.missing_bytes):
        return Step.BEGIN_SHORTAGE
    elif facts.has_halved and facts.free_bytes < facts.missing_bytes and facts.history_bytes and not is_crowded:
        return Step.DEFRAGMENT  # under a twentieth is free, and fragmentation would squeeze the history to nothing
    return Step.COMPACT if is_crowded else Step.WAIT


class _Shortage(NamedTuple):
    revision: int
    """The revision at which the shortage began. If later history were compacted first, a steady writer would put off
    the defragmentation for ever."""
    removed: int | None = None
    """How many revisions compaction had removed before the last defragmentation, if that was not enough."""
    max_keys: int = 0
    """With fewer live keys of average size than this, that defragmentation would have been enough."""


class QuotaKeeper:
    def __init__(
        self,
        meter: HistoryMeter,
        quota: Quota,
        lifecycle: Lifecycle,
        defragmenter: Defragmenter,
        defragment: Callable[[], Awaitable[None]],
        propose: Propose,
        has_alarm: Callable[[], bool],
    ) -> None:
        self._meter = meter
        self._quota = quota
        self._lifecycle = lifecycle
        self._defragmenter = defragmenter
        self._defragment = defragment
        self._propose = propose
        self._has_alarm = has_alarm
        self._recent: deque[tuple[float, int]] = deque(maxlen=int(RECENT_S) + 2)
        """The time and the current revision, once a second."""
        self._shortage: _Shortage | None = None
        self._is_busy = False
        self._peak_bytes = meter.quota_bytes
        """The most usable space since the last defragmentation."""
        self._retry_at_s: dict[Step, float] = {}
        self.obstacle: str | None = None
        """Why a defragmentation that is due has failed."""
        self._lacked_space = False
        self.compactions = 0

    @property
    def lacks_space(self) -> bool:
        """Whether the disk is the `obstacle`."""
        return self._lacked_space and self.obstacle is not None

    def allowance(self, *, has_leader: bool) -> Allowance:
        """Writes get the margin while something is left to try before NOSPACE, and the disk holds both a
        defragmentation and those writes."""
        backend, is_running = self._meter.backend, self._defragmenter.running
        free_bytes = backend.disk_free_bytes
        has_failed = self.obstacle is not None or (self._shortage is not None and self._shortage.removed is not None)
        needed_bytes = WRITES_DISK_BYTES // 2 if is_running else backend.in_use_bytes + WRITES_DISK_BYTES
        return Allowance(
            self._exempt_bytes,
            has_margin=not has_failed and not self._has_alarm() and free_bytes >= needed_bytes,
            may_wait=has_leader,
            # The old file cannot reuse pages meanwhile. If it filled the disk, another try might lack disk space.
            is_suspended=self._is_busy and is_running and free_bytes < WRITES_DISK_BYTES,
        )

    @property
    def _exempt_bytes(self) -> int:
        """The tombstones of the newest revision can be compacted only after another write, so they must allow one."""
        store = self._meter.store
        return self._meter.sizes.newest_tombstone_bytes if store.compacted_revision == store.current_revision else 0

    def on_tick(self, now: float) -> None:
        meter, store = self._meter, self._meter.store
        if not self._recent or now >= self._recent[-1][0] + 1:
            self._recent.append((now, store.current_revision))
        if self._shortage and store.live_keys < self._shortage.max_keys:
            self._shortage = None
        if self.obstacle and next_step(self._facts()) is Step.WAIT:
            self.obstacle = None
        if meter.is_large or self._shortage:
            meter.update()
            is_changing = self._is_busy or store.compaction.pending or self._defragmenter.running
            if not is_changing and self._step(now) is not Step.WAIT:
                self._quota.measure()  # that takes a commit, so it only confirms what the estimate calls for
                self._take(self._step(now), now)

    def _facts(self) -> Facts:
        """Until a commit, too little is free: the open transaction counts high, and what it frees not at all."""
        meter, sizes, shortage = self._meter, self._meter.sizes, self._shortage
        free_bytes = meter.free_bytes + self._exempt_bytes
        missing_bytes = max(self._quota.disarm_bytes + 1 - free_bytes, 0)
        usable_bytes = sizes.total_bytes + free_bytes
        self._peak_bytes = max(self._peak_bytes, usable_bytes)
        has_halved = self._peak_bytes > max(2 * usable_bytes, self._quota.disarm_bytes)
        facts = Facts(meter.quota_bytes, sizes.total_bytes, free_bytes, missing_bytes, self._has_alarm(), has_halved)
        facts = facts._replace(tombstone_bytes=sizes.newest_tombstone_bytes)
        if shortage is None:
            return facts
        if shortage.removed is not None:
            removed = meter.store.compaction.removed - shortage.removed
            facts = facts._replace(max_fragmented_bytes=removed * meter.backend.page_size)
        is_old = facts.has_alarm or sizes.revision_freeing_at_least(1) <= shortage.revision
        return facts._replace(is_short=True, has_old_history=is_old and sizes.total_bytes > 0)

    def _step(self, now: float) -> Step:
        step = next_step(self._facts())
        must_wait = now < self._retry_at_s.get(step, 0.0) or (step is Step.COMPACT and not self._revision(now))
        return Step.WAIT if must_wait else step

    def _take(self, step: Step, now: float) -> None:
        assert not self._is_busy, "one compaction or defragmentation at a time"
        meter = self._meter
        self._is_busy = step in (Step.COMPACT, Step.DEFRAGMENT)
        if step is Step.BEGIN_SHORTAGE:
            self._shortage = _Shortage(meter.store.current_revision)
        elif step is Step.END_SHORTAGE:
            self._shortage = None
        elif step is Step.DEFRAGMENT:
            self._lifecycle.spawn(self._try_defragmentation())
        elif step is Step.COMPACT:
            revision = self._revision(now)
            assert revision > meter.store.compacted_revision, "`_step` has found history to free"
            fields = {"revision": revision, "history_bytes": meter.sizes.total_bytes, "free_bytes": meter.free_bytes}
            request = rpc_pb2.CompactionRequest(revision=revision).SerializeToString()
            self._propose(Kind.COMPACT, request, self._on_compacted, fields)

    def _revision(self, now: float) -> int:
        """Returns the revision that frees enough, or an older one that spares readers. 0 for none.

        If 500 frees enough, but 300 was current a minute ago and the newer half of the history starts at 400: 400.
        """
        sizes, facts = self._meter.sizes, self._facts()
        excess_bytes = int(facts.history_bytes - KEPT_HISTORY * (facts.history_bytes + facts.free_bytes))
        wanted_bytes = max(excess_bytes, facts.missing_bytes if facts.has_old_history else 0)
        recent_s = RECENT_IF_FULL_S if facts.missing_bytes else RECENT_S
        settled = max((revision for time_s, revision in self._recent if time_s <= now - recent_s), default=0)
        # If the quota fills within that time, a reader keeps up only by staying in the newer half of the history.
        older_half = sizes.revision_freeing_at_most(sizes.total_bytes // 2)
        revision = min(sizes.revision_freeing_at_least(wanted_bytes), max(settled, older_half))
        frees_anything = revision >= sizes.revision_freeing_at_least(1) > self._meter.store.compacted_revision
        return revision if frees_anything else 0

    def _on_compacted(self, fields: dict[str, int], result: Result) -> None:
        self._is_busy = False
        if isinstance(result, Response):
            self.compactions += 1
            _log.info("compacted the oldest history because the store is near its quota", extra={"kv": fields})
        elif not isinstance(result, CompactedError):  # another member or a client was first
            self._retry_at_s[Step.COMPACT] = self._recent[-1][0] + RETRY_S
            failure = {"mode": "quota", "error": str(result) or type(result).__name__, "retry_s": RETRY_S}
            _log.warning("automatic compaction failed", extra={"kv": {**fields, **failure}})

    async def _try_defragmentation(self) -> None:
        """Defragments, and ends the shortage if live data leaves enough space, whatever is written meanwhile."""
        meter, backend, store = self._meter, self._meter.backend, self._meter.store
        while store.compaction.pending or meter.sizes.count(backend.read(), backend.page_size):
            await asyncio.sleep(COUNT_PAUSE_S)  # uncounted history would pass for live data
        started_s = self._recent[-1][0]
        failed = _Shortage(store.current_revision, store.compaction.removed)
        keys = store.live_keys
        history_bytes = MAX_UNDERESTIMATE * meter.sizes.total_bytes + self._exempt_bytes
        try:
            if next_step(self._facts()) is not Step.DEFRAGMENT:
                return
            needed_bytes = backend.in_use_bytes + (AHEAD_BYTES if self._shortage else WRITES_DISK_BYTES)
            if backend.disk_free_bytes < needed_bytes:
                raise NoSpaceError(f"it needs {units.size(needed_bytes)} of free disk space")
            _log.info("defragmenting because compaction cannot free enough space")
            await self._defragment()
            packed_bytes, max_bytes = self._defragmenter.packed_bytes, meter.quota_bytes - self._quota.disarm_bytes
            if self._shortage is None or (packed_bytes - history_bytes < max_bytes and not self._has_alarm()):
                self._shortage = None
            else:
                self._shortage = failed._replace(max_keys=keys * max_bytes // max(packed_bytes, max_bytes))
            self._peak_bytes = 0
            self.obstacle = None
        except (NodeError, BackendError, OSError) as failure:
            if self.obstacle is None:
                _log.warning("automatic defragmentation failed", extra={"kv": {"error": str(failure)}})
            self.obstacle = str(failure) or type(failure).__name__
            self._lacked_space = isinstance(failure, NoSpaceError)
            self._retry_at_s[Step.DEFRAGMENT] = self._recent[-1][0] + max(RETRY_S, self._recent[-1][0] - started_s)
        finally:
            self._is_busy = False
