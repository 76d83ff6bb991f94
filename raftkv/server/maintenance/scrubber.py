"""Verifies the whole store in the background, so that corruption is found in data that nobody reads."""

from __future__ import annotations

import asyncio
import logging
import math
import time
from contextlib import closing
from typing import TYPE_CHECKING, Final

from raftkv.server.errors import Stopped
from raftkv.server.maintenance.compactor import HELD_RETRY_S
from raftkv.storage.backend import CorruptionError
from raftkv.storage.backend.scrub import Scrub

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.scheduler import Job, Scheduler, Task
    from raftkv.storage.backend import Backend

_log = logging.getLogger(__name__)

STEP_BYTES: Final = 256 << 10
"""About a millisecond."""
REST_FACTOR: Final = 20
MAX_REST_S: Final = 6 * 3600.0
"""A pass is followed by a pause this many times as long, up to a limit, so a large store is not read all the time."""
BUSY_OPERATIONS_PER_S: Final = 100
BUSY_SLOWDOWN: Final = 16
"""At the full rate a pass takes several percent of a core, which a busy member needs for its clients."""
LOGGED_PASS_S: Final = 10.0
"""Shorter passes repeat too often to be worth a log line."""


class Scrubber:
    def __init__(
        self,
        scheduler: Scheduler,
        backend: Backend,
        clock: Callable[[], float],
        interval_s: float,
        bytes_per_s: int,
        count_operations: Callable[[], int],
    ) -> None:
        """`interval_s`: the minimum pause between two passes; 0 means only on demand. `count_operations`: of clients on
        the store, since the start."""
        self._count_operations = count_operations
        self._scheduler = scheduler
        self._backend = backend
        self._clock = clock
        self._interval_s = interval_s
        self._bytes_per_s = bytes_per_s
        self._due_s = 0.0 if interval_s else math.inf
        self._task: Task | None = None
        self._waiting: list[asyncio.Future[None]] = []
        self.passes = 0
        self.records = 0
        self.last_finished_s = 0.0
        """Unix time; 0 if no pass has finished since the start."""
        self.last_duration_s = 0.0

    def on_tick(self, now: float) -> None:
        if self._task is None and now >= self._due_s and self._backend.has_checksums:
            self._task = self._scheduler.start(self._scrub())

    async def run_now(self) -> None:
        """Verifies the store from its beginning, without the rate limit. Returns immediately if it has no checksums.
        Raises CorruptionError, or Stopped."""
        if not self._backend.has_checksums:
            return
        if self._backend.corrupted.done():
            raise self._backend.corrupted.result()
        starts = not self._waiting
        if starts and self._task is not None:
            self._task.cancel()
        finished = asyncio.get_running_loop().create_future()
        self._waiting.append(finished)
        if starts:
            self._task = self._scheduler.start(self._scrub())
        await finished

    def _scrub(self) -> Job:
        started_s = self._clock()
        outcome: Exception | None = Stopped()  # if the scheduler closes the job
        try:
            with closing(Scrub(self._backend)) as scrub:
                yield from self._steps(scrub)
            outcome = None
            if scrub.is_done:
                self._on_pass(self._clock() - started_s, scrub.records)
        except CorruptionError as error:  # the backend has reported it
            outcome, self._due_s = error, math.inf
        finally:
            self._task = None
            self._notify(outcome)

    def _steps(self, scrub: Scrub) -> Job:
        operations, counted_s = self._count_operations(), self._clock()
        # A snapshot of an earlier format may replace the store meanwhile.
        while not scrub.is_done and self._backend.has_checksums:
            if self._backend.is_held:
                yield HELD_RETRY_S
                continue
            before = scrub.records
            cost_bytes = scrub.step(STEP_BYTES)
            self.records += scrub.records - before
            is_busy = self._count_operations() - operations > BUSY_OPERATIONS_PER_S * (self._clock() - counted_s) + 1
            operations, counted_s = self._count_operations(), self._clock()
            yield 0.0 if self._waiting else cost_bytes / self._bytes_per_s * (BUSY_SLOWDOWN if is_busy else 1)

    def _on_pass(self, duration_s: float, records: int) -> None:
        self.passes += 1
        self.last_finished_s, self.last_duration_s = time.time(), duration_s
        if self._interval_s:
            self._due_s = self._clock() + max(self._interval_s, min(REST_FACTOR * duration_s, MAX_REST_S))
        level = logging.INFO if self.passes == 1 or duration_s >= LOGGED_PASS_S else logging.DEBUG
        _log.log(level, "finished scrubbing store", extra={"kv": {"records": records, "took_s": round(duration_s, 3)}})

    def _notify(self, failure: Exception | None) -> None:
        waiting, self._waiting = self._waiting, []
        for finished in waiting:
            if finished.done():
                continue
            if failure is None:
                finished.set_result(None)
            else:
                finished.set_exception(failure)
