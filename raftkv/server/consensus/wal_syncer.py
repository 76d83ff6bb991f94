"""Writes the log to disk without blocking the event loop.

At most one flush is under way; what is staged meanwhile goes with the next one: group commit without a timer. There are
two ways to flush:

- usually the loop writes into the page cache, and the kernel syncs in a thread of its own and makes a descriptor
  readable when it is done. No Python thread takes part, so none competes with the loop for the interpreter;
- in a Python thread: large flushes, those that end a segment, housekeeping, and everything where the kernel has no
  asynchronous fdatasync.

The loop and the thread never use the log at the same time: the loop writes only while the thread has no job. After a
failure, which is reported once, nothing more is flushed.
"""

from __future__ import annotations

import asyncio
import logging
import os
import threading
from collections.abc import Callable
from functools import partial
from queue import SimpleQueue
from time import perf_counter
from typing import TYPE_CHECKING, TypeAlias

from raftkv.storage.wal import UNSUPPORTED, KernelSync

if TYPE_CHECKING:
    from raftkv.storage.wal import SyncResult, Wal

_log = logging.getLogger(__name__)

Job: TypeAlias = Callable[[], Callable[[], None]]
"""Runs in the thread; what it returns is then called on the loop."""


class WalSyncer:
    """`kick()` on the loop; `on_flushed` or `on_failed` comes back on the loop, later."""

    __slots__ = (
        "_jobs",
        "_kernel",
        "_loop",
        "_on_failed",
        "_on_flushed",
        "_reports",
        "_stopped",
        "_syncing",
        "_thread",
        "_thread_jobs",
        "_wal",
        "busy",
        "failed",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        wal: Wal,
        on_flushed: Callable[[SyncResult], None],
        on_failed: Callable[[Exception], None],
        kernel: KernelSync | None,
    ) -> None:
        """`kernel`: None where the kernel has no asynchronous fdatasync."""
        self._loop = loop
        self._wal = wal
        self._on_flushed = on_flushed
        self._on_failed = on_failed
        self._kernel = kernel
        if kernel is not None:
            loop.add_reader(kernel.fileno(), self._on_synced)
        self.busy = False
        """A flush is under way. Set by `kick`, cleared before `on_flushed`; stays set after a failure."""
        self.failed = False
        """A flush has failed. What is on disk is unknown until it is read again."""
        self._stopped = False
        self._syncing: tuple[int, float] | None = None
        """(descriptor, start time) of a sync under way outside the thread."""
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        """For the thread; None ends it. At most two: a step of housekeeping and the flush that came meanwhile."""
        self._reports: SimpleQueue[Callable[[], None]] = SimpleQueue()
        """What the thread's jobs returned, for the loop to call."""
        self._thread_jobs = 0
        """Jobs given to the thread and not yet reported back."""
        self._thread = threading.Thread(target=self._run, name="wal", daemon=True)
        self._thread.start()

    def kick(self) -> None:
        """Flush everything staged so far."""
        assert not self.busy, "one flush at a time"
        self.busy = True
        if self._kernel is not None and not self._thread_jobs:
            try:
                descriptor = self._wal.begin_sync()
            except Exception as failure:
                self._fail(failure)
                return
            if descriptor is not None:
                self._syncing = (descriptor, perf_counter())
                self._sync(descriptor)
                return
        self._submit(self._flush)

    def stop(self) -> bool:
        """Finish the flush under way, then end the thread. Blocks. Afterwards only a failure is reported.

        False: a flush has failed, now or earlier, and nothing may be written to this log.
        """
        self._stopped = True
        # The result has to be collected: after a sync that failed, another one would succeed and prove nothing.
        if self._syncing is not None and self._kernel is not None:
            self._on_synced()
        self._jobs.put(None)
        self._thread.join()
        while not self._reports.empty():
            self._run_report()
        if self._kernel is not None:
            self._loop.remove_reader(self._kernel.fileno())
            self._kernel.close()
        return not self.failed

    # --- in the kernel ------------------------------------------------------------------------------------------------

    def _sync(self, descriptor: int) -> None:
        assert self._kernel is not None
        try:
            self._kernel.submit(descriptor)
        except OSError as error:
            self._fall_back_to_thread(error)

    def _on_synced(self) -> None:
        assert self._kernel is not None
        assert self._syncing is not None
        try:
            self._kernel.finish()
        except OSError as error:
            if error.errno in UNSUPPORTED:
                self._fall_back_to_thread(error)
            else:
                self._end(error)
            return
        self._end(None)

    def _end(self, error: OSError | None) -> None:
        assert self._syncing is not None
        since, self._syncing = self._syncing[1], None
        try:
            result = self._wal.end_sync(perf_counter() - since, error)
        except Exception as failure:
            self._fail(failure)
            return
        self._report(result)

    def _fall_back_to_thread(self, reason: OSError) -> None:
        """This file system, or a sandbox, does not allow it: sync this flush and all later ones in the thread."""
        assert self._kernel is not None
        _log.info("kernel async fdatasync unavailable, using a thread", extra={"kv": {"reason": str(reason)}})
        self._loop.remove_reader(self._kernel.fileno())
        self._kernel.close()
        self._kernel = None
        self._submit(self._sync_in_thread)

    def _sync_in_thread(self) -> Callable[[], None]:
        assert self._syncing is not None
        try:
            os.fdatasync(self._syncing[0])
        except OSError as error:
            return partial(self._end, error)
        return partial(self._end, None)

    # --- in the thread ------------------------------------------------------------------------------------------------

    def _submit(self, job: Job) -> None:
        self._thread_jobs += 1
        self._jobs.put(job)

    def _run(self) -> None:
        while (job := self._jobs.get()) is not None:
            try:
                report = job()
            except Exception as failure:  # the loop must know: nothing more can be acknowledged
                report = partial(self._fail, failure)
            self._reports.put(report)
            try:
                self._loop.call_soon_threadsafe(self._run_report)
            except RuntimeError:  # the loop is closed, because the member has stopped
                return

    def _flush(self) -> Callable[[], None]:
        return partial(self._report, self._wal.sync())

    def _maintain(self) -> Callable[[], None]:
        self._wal.maintain()
        return self.maintain_log

    def _run_report(self) -> None:
        """Called on the loop once for each report. `stop` may have taken it already."""
        if not self._reports.empty():
            self._thread_jobs -= 1
            self._reports.get()()

    def _fail(self, failure: Exception) -> None:
        self.failed = True
        self._on_failed(failure)

    # --- after every flush --------------------------------------------------------------------------------------------

    def _report(self, result: SyncResult) -> None:
        self.busy = False
        if not self._stopped:
            self._on_flushed(result)
            self.maintain_log()

    def maintain_log(self) -> None:
        """Start one short step of housekeeping if no flush is under way. The next flush waits for it."""
        if not (self.busy or self._thread_jobs or self._stopped) and self._wal.maintenance_due:
            self._submit(self._maintain)
