"""Automatic compaction: decides which revision is old enough, and proposes to compact it.

A plan samples the current revision at regular intervals and says what may be compacted. On the leader `AutoCompactor`
proposes it. Followers take samples too, so that a new leader knows the earlier revisions. For the time before the
process started, the revisions' own timestamps take the place of samples.
"""

from __future__ import annotations

import logging
import math
from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final, TypeAlias

from raftkv.pb import rpc_pb2
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response, Result
from raftkv.state.mvcc import times
from raftkv.state.mvcc.errors import CompactedError

if TYPE_CHECKING:
    from raftkv.config.model import AutoCompaction
    from raftkv.server.callbacks import Propose
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

HOUR_S: Final = 3600.0
SAMPLES_PER_COMPACTION: Final = 10
"""Periodic mode samples this often between two compactions."""
SPARE_STEPS: Final = 3
"""One because a revision may be newer than its timestamp, and two for a clock that went wrong and was corrected."""
REVISION_INTERVAL_S: Final = 300.0
"""Revision mode samples this often."""
FULL_INTERVAL_S: Final = 5.0
"""Under a NOSPACE alarm, what has expired is compacted this often."""


class Periodic:
    """Keeps the history of the last `period_s` seconds.

    It counts samples instead of comparing times, so a late sample keeps more history and never less.
    """

    def __init__(self, period_s: float, revision_aged: Callable[[float], int]) -> None:
        self._period_s = period_s
        self._revision_aged = revision_aged
        self._oldest = 0
        """The last sample that has expired."""
        self.mode = "periodic"
        self.first_sample_s = 0.0
        """From the start to the first sample."""
        self.interval_s = min(period_s, HOUR_S) / SAMPLES_PER_COMPACTION
        kept = math.ceil(max(period_s / HOUR_S, 1) * SAMPLES_PER_COMPACTION)
        self._samples: deque[int] = deque(maxlen=kept)
        """Revisions at the last samples, oldest first. When it is full, the oldest is a period old at the
        next sample, which drops it."""
        self._since_compaction = SAMPLES_PER_COMPACTION
        """Samples since the last compaction. Once there are SAMPLES_PER_COMPACTION, the next one is due."""

    def sample(self, revision: int) -> int:
        """Record the current revision; returns what may be compacted now, 0 or less for nothing."""
        samples = self._samples
        self._since_compaction += 1
        if len(samples) == samples.maxlen:
            self._oldest = samples[0]
        samples.append(revision)
        return self.expired(revision) if self._since_compaction >= SAMPLES_PER_COMPACTION else 0

    def expired(self, revision: int) -> int:
        """The same without recording it, and whether or not a compaction is due."""
        return self._oldest or self._revision_aged(self._period_s)

    def on_compacted(self) -> None:
        self._since_compaction = 0


class LastRevisions:
    """Keeps the last `revisions` revisions. It has the methods of `Periodic`."""

    def __init__(self, revisions: int) -> None:
        self.mode = "revision"
        self.first_sample_s = self.interval_s = REVISION_INTERVAL_S
        self._kept = revisions

    def sample(self, revision: int) -> int:
        return self.expired(revision)

    def expired(self, revision: int) -> int:
        return revision - self._kept

    def on_compacted(self) -> None: ...


Plan: TypeAlias = Periodic | LastRevisions


def revision_by_age(backend: Backend, store: Store, age_s: float) -> int:
    """Returns a revision that is at least this old by the stored timestamps. 0 if there is none, or it is compacted.

    A gap between two timestamps may be a clock that was set. So this reads no clock, but goes back from the newest
    revision in steps of a tenth of the age, and any gap is only one step.
    """
    txn, tables, revision = backend.read(), store.tables, store.current_revision
    span = times.span_s(txn, tables)
    for _ in range(SAMPLES_PER_COMPACTION + SPARE_STEPS):
        second = times.time_of(txn, tables, revision) - math.ceil(age_s / SAMPLES_PER_COMPACTION)
        if span is None or second < span[0]:
            return 0
        revision = times.revision_at(txn, tables, second, store.current_revision)
    return revision if revision > store.compacted_revision else 0


def make_plan(settings: AutoCompaction, revision_aged: Callable[[float], int]) -> Plan:
    return Periodic(settings.period_s, revision_aged) if settings.period_s else LastRevisions(settings.revisions)


class AutoCompactor:
    def __init__(
        self,
        plan: Plan,
        store: Store,
        is_leader: Callable[[], bool],
        is_full: Callable[[], bool],
        propose: Propose,
    ) -> None:
        self._is_full = is_full
        self._next_full_s = 0.0
        self._plan = plan
        self._store = store
        self._is_leader = is_leader
        self._propose = propose
        self._next_sample_s: float | None = None
        """None before the first tick."""
        self._in_flight = False
        """A compaction was proposed and has no result yet."""
        self._compacted = 0
        """The last compacted revision; it is not proposed again while nothing is written."""

    def on_tick(self, now: float) -> None:
        """Call it more often than samples are due; `now` in seconds of a monotonic clock."""
        if self._next_sample_s is None:
            self._next_sample_s = now + self._plan.first_sample_s
        if now >= self._next_sample_s:
            self._next_sample_s = now + self._plan.interval_s
            self._compact(self._plan.sample(self._store.current_revision))
        elif now >= self._next_full_s and self._is_leader() and self._is_full() and not self._store.compaction.pending:
            self._next_full_s = now + FULL_INTERVAL_S
            self._compact(self._plan.expired(self._store.current_revision))

    def _compact(self, revision: int) -> None:
        if revision <= 0 or revision == self._compacted or self._in_flight or not self._is_leader():
            return
        self._in_flight = True
        message = rpc_pb2.CompactionRequest(revision=revision).SerializeToString()
        self._propose(Kind.COMPACT, message, self._on_result, revision)

    def _on_result(self, revision: int, result: Result) -> None:
        self._in_flight = False
        fields = {"mode": self._plan.mode, "revision": revision}
        # CompactedError: a client has compacted further meanwhile, which is just as good.
        if isinstance(result, Response | CompactedError):
            self._compacted = revision
            self._plan.on_compacted()
            _log.info("completed automatic compaction", extra={"kv": fields})
        else:
            # Still due: the next sample retries.
            fields |= {"error": str(result) or type(result).__name__, "retry_s": self._plan.interval_s}
            _log.warning("automatic compaction failed", extra={"kv": fields})
