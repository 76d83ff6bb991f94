"""Computes this member's content hash as of an agreed log entry, in the background, and keeps the last results."""

from __future__ import annotations

import logging
from contextlib import closing
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.server.hooks import Hook
from raftkv.state.apply.content_hash import hash_content
from raftkv.storage.backend.errors import TooManyPinsError

if TYPE_CHECKING:
    from raftkv.observability.histogram import Histogram
    from raftkv.scheduler import Job, Scheduler, Task
    from raftkv.server.consensus.apply_queue import ApplyQueue
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

KEPT: Final = 4
PAUSE_S: Final = 0.03
"""Between steps of about 3 ms, so that hashing takes a tenth of the event loop."""


class ContentHashes:
    def __init__(
        self, scheduler: Scheduler, backend: Backend, store: Store, apply_queue: ApplyQueue, durations: Histogram
    ) -> None:
        self._durations = durations
        self._scheduler = scheduler
        self._backend = backend
        self._store = store
        self._apply_queue = apply_queue
        self._results: dict[int, int] = {}
        """Index -> hash."""
        self._index = 0
        """The entry for which a hash is awaited or being computed. 0: none."""
        self._is_urgent = False
        self._task: Task | None = None
        self._compacted = 0
        """The compact revision at which that task began."""
        self.hashed: Final[Hook[[int]]] = Hook()
        """With the index for which `at` now has a hash."""

    def at(self, index: int) -> int | None:
        return self._results.get(index)

    def is_pending(self, index: int) -> bool:
        return index == self._index != 0

    @property
    def is_hashing(self) -> bool:
        return self._task is not None

    @property
    def awaits_entry(self) -> bool:
        return self._index != 0 and self._task is None

    def request(self, index: int, *, is_urgent: bool) -> None:
        """Hash the content as soon as entry `index` is applied. If it is applied already, this member takes no part.

        `is_urgent`: a starting member waits for the hash, so it is computed without pauses, and replaces one that is in
        progress. Other requests do not, or a slow member would never finish."""
        if index > self._apply_queue.applied and (is_urgent or not self.is_hashing):
            self._cancel()
            self._index = self._apply_queue.end_batch_at = index
            self._is_urgent = is_urgent

    def on_applied(self, index: int) -> None:
        if self.awaits_entry and index >= self._index:
            if index == self._index:
                task = self._scheduler.start(self._hash(index))
                self._task = None if task.is_done else task
            else:
                self._cancel()

    def may_delete(self, cannot_wait: bool) -> bool:
        """Whether compacted revisions may be deleted now. A hash that still has to read them goes first, or a large
        store that is compacted every five minutes would never be compared. If the deletion cannot wait, it ends."""
        if not self.is_hashing or self._store.compacted_revision == self._compacted:
            return True
        if cannot_wait:
            _log.warning("comparison of the members is postponed for a compaction that cannot wait")
            self._cancel()
        return cannot_wait

    def on_store_replaced(self) -> None:
        self._cancel()
        self._results.clear()

    def _cancel(self) -> None:
        task, self._task, self._index = self._task, None, 0
        if task is not None:
            task.cancel()

    def _hash(self, index: int) -> Job:
        self._compacted, started_s = self._store.compacted_revision, perf_counter()
        with closing(hash_content(self._backend, self._store)) as steps:
            try:
                while True:
                    is_pinned = next(steps)
                    yield None if is_pinned or self._is_urgent else PAUSE_S
            except StopIteration as end:
                self._results[index] = end.value
                self._durations.observe(perf_counter() - started_s)
            except TooManyPinsError:
                pass
        self._task, self._index = None, 0
        if index in self._results:
            if len(self._results) > KEPT:
                del self._results[min(self._results)]
            self.hashed.emit(index)
