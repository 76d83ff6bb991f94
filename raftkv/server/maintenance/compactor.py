"""Deletes compacted revisions in the background.

A compaction makes old revisions unreadable immediately; this module deletes them in steps between apply batches. Each
step is part of the open transaction. After a crash it resumes where it was. The revision is hashed before anything is
deleted (`compaction_hashes`). The store tracks what to delete and the progress so far.
"""

from __future__ import annotations

import logging
import time
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from raftkv.observability.metrics.tables import new_histogram
from raftkv.scheduler import Signal
from raftkv.server.maintenance.compaction_hashes import CompactionHashes
from raftkv.state.mvcc.compaction import PAGES_PER_EVENT
from raftkv.storage.backend.errors import NoSpaceError

if TYPE_CHECKING:
    from raftkv.scheduler import Job, Scheduler
    from raftkv.server.maintenance.quota import Quota
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

RETRY_S: Final = 1.0
HELD_RETRY_S: Final = 0.01
"""Retry interval while a long entry holds the write transaction (`Backend.hold`), or a checkpoint is needed."""
READER_RETRY_S: Final = 0.1
IDLE_REQUESTS: Final = 2
"""Per batch."""
STEP_EVENTS: Final = 125
"""Events of a batch that one step deletes. A put takes several loop iterations, and waits for a step in each."""
HASH_STEPS_PER_PAUSE: Final = 4


class Compactor:
    def __init__(
        self, scheduler: Scheduler, backend: Backend, quota: Quota, store: Store, batch_events: int, pause_s: float
    ) -> None:
        self._backend = backend
        self._quota = quota
        self._paused = False
        self._resumed = Signal()
        self._scheduler = scheduler
        self._store = store
        self._batch_events = batch_events
        self.hashes = CompactionHashes(backend, store)
        self._pause_s = pause_s
        self._requests = 0
        self._working = False
        self._waiting: list[Callable[[], None]] = []
        """Called when nothing is left to delete. Bounded by the open Compact requests."""
        self.may_delete: Callable[[bool], bool] = lambda _cannot_wait: True
        """Asked before each step, for a reader of old revisions. It must agree if the deletion cannot wait."""
        self.lacks_space = ""
        """The error, while the next step waits for disk space."""
        self.last_s = 0
        """Unix time at which the last compaction started; 0: none yet."""
        self.steps_ms = new_histogram("etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds")
        self.totals_ms = new_histogram("etcd_debugging_mvcc_db_compaction_total_duration_milliseconds")

    def wake(self) -> None:
        """Called after each apply batch, and at startup. Starts deleting if a compaction is pending."""
        if self._store.compaction.pending and not self._working:
            self._working = True
            self.last_s = int(time.time())
            self._scheduler.add(self._compact())

    def when_finished(self, callback: Callable[[], None]) -> None:
        """Call back when nothing is left to delete, possibly synchronously."""
        self.wake()
        if self._working:
            self._waiting.append(callback)
        else:
            callback()

    def pause(self) -> None:
        self._paused = True

    async def settled(self) -> None:
        """A step is never interrupted, so there is nothing to wait for."""

    def resume(self) -> None:
        self._paused = False
        self._resumed.notify()

    def _wait_for_store(self) -> Job:
        """Must come before each step that touches the store."""
        while self._paused or self._backend.is_held:
            yield self._resumed if self._paused else HELD_RETRY_S

    def _compact(self) -> Job:
        started_s = time.perf_counter()
        left, batch_s = self._batch_events, 0.0
        while True:
            yield from self._wait_for_store()
            for _ in self.hashes.steps():  # in each round, because a newer compaction may have arrived
                yield 0.0 if self._waiting else self._pause_s / HASH_STEPS_PER_PAUSE
                yield from self._wait_for_store()
            if self._quota.needs_checkpoint:  # scattered revisions each rewrite a page, faster than a disk syncs them
                yield HELD_RETRY_S
                continue
            if not self.may_delete(bool(self._waiting) or not self._quota.has_enough_headroom):
                yield READER_RETRY_S
                continue
            events = min(left, STEP_EVENTS)
            try:
                batch_s += self._delete(events)
            except NoSpaceError as failure:
                # Deleting needs a few new pages. It can wait until the disk has them.
                self.lacks_space = str(failure)
                yield RETRY_S
                continue
            self.lacks_space = ""
            if not self._store.compaction.pending:
                break
            left -= events
            if left:
                yield 0.0
            else:
                yield self._pause_after(batch_s)
                left, batch_s = self._batch_events, 0.0
        took_ms = (time.perf_counter() - started_s) * 1000
        self.totals_ms.observe(took_ms)
        fields = {"revision": self._store.compacted_revision, "took_ms": round(took_ms, 3)}
        _log.info("finished scheduled compaction", extra={"kv": fields})
        self._working = False
        waiting, self._waiting = self._waiting, []
        for callback in waiting:
            callback()

    def _pause_after(self, took_s: float) -> float:
        """The pause is for clients. While there are hardly any, it counts from the start of the batch."""
        before, self._requests = self._requests, self._store.puts + self._store.deletions + self._store.ranges
        return self._pause_s if self._requests - before > IDLE_REQUESTS else max(self._pause_s - took_s, 0.0)

    def _delete(self, events: int) -> float:
        """Runs one step. Returns how long it took."""
        began_s, compaction = time.perf_counter(), self._store.compaction
        self._backend.reserve_batch(0, PAGES_PER_EVENT * events, deletes_events=True)
        try:
            compaction.remove_batch(self._backend.begin_write(), events)
        except Exception as failure:
            self._backend.poison(failure)
            raise
        if self._backend.commit_due or not compaction.pending:
            self._backend.commit()  # only then do the freed pages show in `dbSizeInUse`
        took_s = time.perf_counter() - began_s
        self.steps_ms.observe(took_s * 1000)
        return took_s
