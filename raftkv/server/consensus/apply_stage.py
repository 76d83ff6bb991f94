"""Applies committed entries, responds to their clients, and notifies watchers and the parts that follow the state.

What an entry does is decided in `raftkv.state.apply`; when it is applied, in `apply_queue`.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.raft.types import Entry
from raftkv.server.hooks import Hook
from raftkv.state.apply.applier import LongApplied
from raftkv.state.apply.growth import COPIES_OF_VALUE, batch_growth
from raftkv.state.apply.results import Applied
from raftkv.steps import Steps

if TYPE_CHECKING:
    from raftkv.observability.histogram import Histogram
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.counters import Counters
    from raftkv.server.maintenance.quota import Quota
    from raftkv.server.maintenance.watch_catchup import WatchCatchUp
    from raftkv.state.apply.applier import Applier, Policy
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)


class ApplyMetrics:
    def __init__(self, counters: Counters, durations: Histogram, slow_s: float) -> None:
        """`slow_s`: a batch that blocks the event loop for longer is logged."""
        self._counters = counters
        self._durations = durations
        self._slow_s = slow_s

    def on_batch(self, entries: Sequence[Entry], size_bytes: int, took_s: float) -> None:
        self._counters.applied_bytes += size_bytes
        self._durations.observe(took_s)
        if took_s > self._slow_s:
            self._counters.slow_applies += 1
            fields = {
                "took_ms": round(took_s * 1000, 3),
                "entries": len(entries),
                "size_bytes": size_bytes,
                "last_index": entries[-1].index,
            }
            _log.warning("apply batch took too long", extra={"kv": fields})

    def on_long_entry(self, index: int, busy_s: float) -> None:
        self._durations.observe(busy_s)
        _log.info("applied long entry in steps", extra={"kv": {"index": index, "busy_ms": round(busy_s * 1000, 3)}})


class ApplyStage:
    def __init__(
        self,
        raft: RaftNode,
        applier: Applier,
        policy: Policy,
        backend: Backend,
        quota: Quota,
        watchers: WatchCatchUp,
        metrics: ApplyMetrics,
    ) -> None:
        self._raft = raft
        self._applier = applier
        self._policy = policy
        self._backend = backend
        self._quota = quota
        self._watchers = watchers
        self._metrics = metrics
        self.before_apply: Final[Hook[[Sequence[Entry]]]] = Hook()
        self.before_respond: Final[Hook[[]]] = Hook()
        self.members_changed: Final[Hook[[]]] = Hook()
        self.applied: Final[Hook[[int]]] = Hook()
        """With the index of the last applied entry, after clients and watchers were notified."""

    @property
    def index(self) -> int:
        return self._applier.index

    def apply(self, entries: Sequence[Entry]) -> Steps[None] | None:
        """Apply as many of these as the policy allows. If the next one is long, returns the steps that finish it."""
        started_s = perf_counter()
        self.before_apply.emit(entries)
        value_bytes, pages = batch_growth(entries)
        self._backend.reserve_batch(value_bytes, pages)
        progress = self._applier.apply(entries, self._policy)
        if progress.long_entry is None and self.index < entries[-1].index:
            # The next call reserves these again.
            later_bytes, later_pages = batch_growth([each for each in entries if each.index > self.index])
            self._backend.unreserve(later_bytes, later_pages)
            value_bytes -= later_bytes
        self._respond(progress.applied)
        self._watchers.publish(progress.events)
        self._announce()
        self._metrics.on_batch(entries, value_bytes // COPIES_OF_VALUE, perf_counter() - started_s)
        return None if progress.long_entry is None else self._finish(progress.long_entry)

    def _finish(self, long_entry: Steps[LongApplied]) -> Steps[None]:
        busy_s = 0.0
        while True:
            started_s = perf_counter()
            try:
                next(long_entry)
            except StopIteration as end:
                done: LongApplied = end.value
                break
            busy_s += perf_counter() - started_s
            yield
        self._respond([done.applied])
        self._watchers.publish_spans(done.revision, done.spans)
        self._announce()
        self._metrics.on_long_entry(self.index, busy_s + perf_counter() - started_s)

    def _respond(self, applied: list[Applied]) -> None:
        for each in applied:
            if each.change is not None:
                self._raft.core.apply_conf_change(each.change)
                self.members_changed.emit()
        if self._backend.commit_due:
            self._backend.commit()
        self._quota.update()
        self.before_respond.emit()
        for each in applied:
            self._raft.proposals.complete(each.proposer, each.number, each.results)
        if applied:
            self._raft.proposals.retry_lost(self._applier.term)

    def _announce(self) -> None:
        index = self._applier.index
        self._raft.core.set_state_hash(index, self._applier.state_hash)
        self._raft.reads.on_applied(index)
        self.applied.emit(index)
