"""Writes and fsyncs the WAL without blocking the event loop.

At most one sync is in flight; whatever is staged meanwhile goes into the next one: group commit without a timer. A sync
runs in one of two places:

- usually the loop writes to the page cache, and the kernel fsyncs asynchronously and signals completion on a
  descriptor. No Python thread is involved, so none competes with the loop for the GIL;
- in a Python thread: large writes, those that complete a segment, WAL maintenance, and everything if the kernel has no
  asynchronous fdatasync.

The loop and the thread never use the WAL concurrently: the loop writes only while the thread has no job. After a
failure, which is reported once, nothing more is written.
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

from raftkv.storage.wal.kernel_sync import UNSUPPORTED, KernelSync

if TYPE_CHECKING:
    from raftkv.storage.wal.wal import SyncResult, Wal

_log = logging.getLogger(__name__)

Job: TypeAlias = Callable[[], Callable[[], None]]
"""Runs in the thread; what it returns is then called on the loop."""


class WalSyncer:
    """Call `kick()` on the event loop; `on_synced` or `on_failed` is called there later."""

    __slots__ = (
        "_completed",
        "_jobs",
        "_kernel",
        "_loop",
        "_on_failed",
        "_on_synced",
        "_reports",
        "_stopped",
        "_syncing",
        "_thread",
        "_thread_jobs",
        "_wal",
        "busy",
        "failed",
        "thread_only",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        wal: Wal,
        on_synced: Callable[[SyncResult], None],
        on_failed: Callable[[Exception], None],
        kernel: KernelSync | None,
    ) -> None:
        """`kernel`: None where the kernel has no asynchronous fdatasync."""
        self._loop = loop
        self._wal = wal
        self._on_synced = on_synced
        self._on_failed = on_failed
        self._kernel = kernel
        if kernel is not None:
            loop.add_reader(kernel.fileno(), self._on_kernel_done)
        self.busy = False
        """A sync is in flight. Set by `kick`, cleared before `on_synced`; stays set after a failure."""
        self.failed = False
        """A sync has failed. The state on disk is unknown until it is read again."""
        self.thread_only = False
        """The loop does not write by itself."""
        self._stopped = False
        self._completed = 0
        """The number of syncs and maintenance steps that have ended."""
        self._syncing: tuple[int, float] | None = None
        """(descriptor, start time) of a sync in progress outside the thread."""
        self._jobs: SimpleQueue[Job | None] = SimpleQueue()
        """For the thread; None stops it. At most two: a maintenance step and the sync that was requested meanwhile."""
        self._reports: SimpleQueue[Callable[[], None]] = SimpleQueue()
        """What the thread's jobs returned, for the loop to call."""
        self._thread_jobs = 0
        """Jobs given to the thread and not yet reported back."""
        self._thread = threading.Thread(target=self._run, name="wal", daemon=True)
        self._thread.start()

    def in_flight(self) -> int | None:
        """A number that identifies the sync or maintenance step in flight, if there is one."""
        return self._completed if self.busy or self._thread_jobs else None

    def kick(self) -> None:
        """Write and fsync everything staged so far."""
        assert not self.busy, "one sync at a time"
        self.busy = True
        if self._kernel is not None and not self._thread_jobs and not self.thread_only:
            try:
                descriptor = self._wal.begin_sync()
            except Exception as failure:
                self._fail(failure)
                return
            if descriptor is not None:
                self._syncing = (descriptor, perf_counter())
                self._sync(descriptor)
                return
        self._submit(self._write_and_sync)

    def stop(self) -> bool:
        """Finish the sync in flight, then stop the thread. Blocks. Afterwards only a failure is reported.

        Returns False if a sync has failed, now or earlier: nothing more may be written to this WAL.
        """
        self._stopped = True
        # The result has to be collected: after a sync that failed, another one would succeed and prove nothing.
        if self._syncing is not None and self._kernel is not None:
            self._on_kernel_done()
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

    def _on_kernel_done(self) -> None:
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
        """The file system or a sandbox does not support it: run this sync and all later ones in the thread."""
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

    def _write_and_sync(self) -> Callable[[], None]:
        return partial(self._report, self._wal.sync())

    def _maintain(self) -> Callable[[], None]:
        self._wal.maintain()
        return self.maintain_log

    def _run_report(self) -> None:
        """Called on the loop once for each report. `stop` may have taken it already."""
        if not self._reports.empty():
            self._thread_jobs -= 1
            self._completed += 1
            self._reports.get()()

    def _fail(self, failure: Exception) -> None:
        self.failed = True
        self._on_failed(failure)

    # --- after every sync ---------------------------------------------------------------------------------------------

    def _report(self, result: SyncResult) -> None:
        self.busy = False
        self._completed += 1
        if not self._stopped:
            self._on_synced(result)
            self.maintain_log()

    def maintain_log(self) -> None:
        """Start one short step of WAL maintenance if no sync is in flight. The next sync waits for it."""
        if not (self.busy or self._thread_jobs or self._stopped) and self._wal.maintenance_due:
            self._submit(self._maintain)
