"""Verifies the whole store in the background, so that corruption is found in data that nobody reads.

A pass first compares the device with the page cache, in a thread. Where they differ, the cache may hold the only good
copy, so that is verified and written back. The comparison also loads cold pages, so that the event loop does not wait
for the disk when it then verifies the records.
"""

from __future__ import annotations

import asyncio
import errno
import logging
import math
import time
from contextlib import closing
from typing import TYPE_CHECKING, Any, Final

from raftkv.server.errors import Stopped
from raftkv.server.maintenance.compactor import HELD_RETRY_S
from raftkv.storage.backend.device import PAGE_BYTES, find_bad_pages
from raftkv.storage.backend.errors import CorruptionError
from raftkv.storage.backend.scrub import Scrub

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from raftkv.scheduler import Job, Scheduler, Task
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

STEP_BYTES: Final = 256 << 10
"""About a millisecond."""
POLL_S: Final = 0.005
MAX_BAD_PAGES: Final = 4096
"""Held in memory until they are rewritten. The next pass finds any further ones."""
REST_FACTOR: Final = 10
MAX_REST_S: Final = 6 * 3600.0
"""A pass is followed by a pause this many times as long, up to a limit, so a large store is not read all the time."""
BUSY_OPERATIONS_PER_S: Final = 100
BUSY_SLOWDOWN: Final = 16
"""At the full rate a pass takes several percent of a core, which a busy member needs for its clients."""
MAX_SLOW_S: Final = 6 * 3600.0
"""After this long a pass returns to the full rate. It would never end if clients wrote faster than it reads."""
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
        run_in_thread: Callable[..., asyncio.Future[Any]] | None = None,
    ) -> None:
        """`interval_s`: the minimum pause between two passes; 0 means only on demand. `count_operations`: of clients on
        the store, since the start. Without `run_in_thread` the device is not read."""
        self._run_in_thread = run_in_thread
        self._counted = (0, 0.0)
        """(operations, time) at the last step."""
        self._slow_until_s = 0.0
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
        self.bad_pages = 0
        self.last_bad_page_s = 0.0
        """Unix time; 0 if none was found since the start."""
        self.last_finished_s = 0.0
        """Unix time; 0 if no pass has finished since the start."""
        self.last_duration_s = 0.0

    def on_tick(self, now: float) -> None:
        if self._task is None and now >= self._due_s:
            self._task = self._scheduler.start(self._scrub())

    async def run_now(self) -> None:
        """Verifies the store from its beginning, without the rate limit, and not on the device. Raises
        CorruptionError, or Stopped."""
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
            self._counted, self._slow_until_s = (self._count_operations(), started_s), started_s + MAX_SLOW_S
            device_agrees = bool(self._waiting) or (yield from self._check_device())
            with closing(Scrub(self._backend)) as scrub:
                yield from self._steps(scrub)
            outcome = None
            if device_agrees:
                self._on_pass(self._clock() - started_s, scrub.records)
            else:
                self._due_s = self._clock() + self._interval_s
        except CorruptionError as error:  # the backend has reported it
            outcome, self._due_s = error, math.inf
        finally:
            self._task = None
            self._notify(outcome)

    def _steps(self, scrub: Scrub, *, is_urgent: bool = False) -> Generator[float, None, None]:
        while not scrub.is_done:
            if self._backend.is_held:
                yield HELD_RETRY_S
                continue
            before = scrub.records
            cost_bytes = scrub.step(STEP_BYTES)
            self.records += scrub.records - before
            yield 0.0 if self._waiting or is_urgent else self._pause_s(cost_bytes)

    def _pause_s(self, cost_bytes: int) -> float:
        (before, before_s), self._counted = self._counted, (self._count_operations(), self._clock())
        is_busy = self._counted[0] - before > BUSY_OPERATIONS_PER_S * (self._counted[1] - before_s) + 1
        return cost_bytes / self._bytes_per_s * (BUSY_SLOWDOWN if is_busy and before_s < self._slow_until_s else 1)

    def _check_device(self) -> Generator[float, None, bool]:
        """False if the device differed from the cache, or could not be compared. Raises CorruptionError."""
        if self._run_in_thread is None:
            return True
        bad: dict[int, bytes] = {}
        try:
            for start in range(0, self._backend.size_bytes, STEP_BYTES):
                bad |= yield from self._compare(
                    start, min(STEP_BYTES, max(self._backend.size_bytes - start, PAGE_BYTES))
                )
                if len(bad) >= MAX_BAD_PAGES:
                    break
                yield 0.0 if bad else self._pause_s(STEP_BYTES)  # the good copies may be evicted at any time
            if bad:
                yield from self._rewrite(bad)
        except OSError as error:
            if error.errno == errno.EINVAL:
                _log.info("the file system has no direct I/O, so the scrubber reads only through the page cache")
                self._run_in_thread = None
                return True
            _log.warning("cannot compare the store with the disk, retrying", extra={"kv": {"error": str(error)}})
            return False
        return not bad

    def _compare(self, start: int, size: int) -> Generator[float, None, dict[int, bytes]]:
        assert self._run_in_thread is not None
        reading = self._run_in_thread(find_bad_pages, self._backend.duplicate_descriptor(), start, size)
        reading.add_done_callback(lambda done: done.cancelled() or done.exception())  # the pass may be cancelled
        while not reading.done():
            yield POLL_S
        return dict(reading.result())

    def _rewrite(self, bad: dict[int, bytes]) -> Generator[float, None, None]:
        self.bad_pages += len(bad)
        self.last_bad_page_s = time.time()
        # The memory may be what is wrong.
        with closing(Scrub(self._backend)) as scrub:
            yield from self._steps(scrub, is_urgent=True)
        failed = 0
        for offset, page in bad.items():
            self._backend.rewrite(offset, page)
            failed += len((yield from self._compare(offset, PAGE_BYTES)))
        fields = {"pages": failed or len(bad), "first_offset": min(bad)}
        if failed:
            _log.error(
                "the store is corrupt on the disk and cannot be rewritten, but is intact in memory. Before any "
                "restart, run raftkv snapshot save, then replace the disk",
                extra={"kv": fields},
            )
        else:
            _log.warning("rewrote corrupt pages of the store from memory; check the disk", extra={"kv": fields})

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
