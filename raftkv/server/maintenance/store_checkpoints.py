"""Decides when to take a durable checkpoint of the store, and releases the WAL before it.

A snapshot is pinned on the loop and synced in a thread, and the older pin is released. Then the WAL only needs to reach
back to that checkpoint.

A checkpoint writes each changed page once, however often it changed. With many small keys that is most of the index,
and far more than their WAL. So a checkpoint must pay for itself: it is due when the log that it releases is as large as
the pages that the last one replaced. The constants bound that.
"""

from __future__ import annotations

import asyncio
import logging
from concurrent.futures import ThreadPoolExecutor
from typing import TYPE_CHECKING, Final

from raftkv.observability.metrics.tables import new_histogram
from raftkv.storage.wal.wal import SEGMENT_BYTES
from raftkv.system.remedies import FULL_ERRNOS

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.observability.histogram import Histogram
    from raftkv.server.maintenance.quota import Quota
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.durability.store_checkpoint import Checkpoint
    from raftkv.storage.wal.wal import Wal

_log = logging.getLogger(__name__)

INTERVAL_S: Final = 5.0
"""A checkpoint is due after this long if waiting saves nothing: it costs nothing, or the writes have ended."""
MAX_INTERVAL_S: Final = 25.0
"""The kernel writes changed pages after 30 s in any case."""
APPLIED_S: Final = 2.5
"""This much time spent applying counts as a segment of log: after a crash, replaying takes about as long."""
MAX_SEGMENTS: Final = 2
"""Bounds the WAL, and the time to replay it."""


class Checkpoints:
    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        backend: Backend,
        quota: Quota,
        wal: Wal,
        applied: Histogram,
        log_floor: Callable[[int], int],
        on_failed: Callable[[Exception], None],
    ) -> None:
        """`applied`: how long entries took to apply. `log_floor(durable index)`: entries before the returned index are
        not needed on disk; followers may need more than this member."""
        self._loop = loop
        self._backend = backend
        self._quota = quota
        self._wal = wal
        self._applied = applied
        self._applied_s = applied.total
        """`applied.total` when the last checkpoint started."""
        self._log_floor = log_floor
        self._on_failed = on_failed
        self._threads = ThreadPoolExecutor(1, thread_name_prefix="checkpoint")
        self._checkpoint: Checkpoint | None = None
        """The one being synced."""
        self._syncing: asyncio.Future[None] | None = None
        self._started = 0
        self._paused = False
        self._last_s = loop.time()
        self.durable_s = self._last_s
        """When the last durable checkpoint started, or when there was last nothing to sync (loop time)."""
        self.durations = new_histogram("raftkv_checkpoint_duration_seconds")
        self.lacks_space = False
        """The last one has failed for that reason."""
        self.log_bytes = 0
        """WAL bytes written since the last checkpoint started; updated by the node."""
        self._batches = applied.count
        self._active_s = self._last_s
        """When the number of applied batches was last seen to change (loop time)."""

    def on_tick(self, now: float) -> None:
        if self._applied.count != self._batches:
            self._batches, self._active_s = self._applied.count, now
        if self._paused or self._checkpoint is not None or self._backend.is_partially_applied:
            return
        if not self._is_due(now) and not self._quota.needs_checkpoint:
            return
        self._last_s = now
        self._applied_s = self._applied.total
        self.log_bytes = 0
        checkpoint = self._backend.begin_checkpoint()
        if checkpoint is not None:
            self._checkpoint = checkpoint
            self._started += 1
            self._syncing = self._loop.run_in_executor(self._threads, checkpoint.sync)
            self._syncing.add_done_callback(self._on_synced)
        else:
            self.durable_s = now

    def in_flight(self) -> int | None:
        """A number that identifies the checkpoint in flight, if there is one."""
        return None if self._checkpoint is None else self._started

    def _is_due(self, now: float) -> bool:
        # After a commit the pages are copied again anyway, and waiting would only keep the old ones from being reused.
        cost_bytes = self._backend.replaced_bytes if self._backend.is_last_commit_durable else 0
        waited_s, quiet_s = now - self._last_s, now - self._active_s
        if waited_s >= (MAX_INTERVAL_S if cost_bytes and quiet_s < INTERVAL_S else INTERVAL_S):
            return True
        segments = max(self.log_bytes / SEGMENT_BYTES, (self._applied.total - self._applied_s) / APPLIED_S)
        if segments < 1:  # the WAL is released in whole segments
            return False
        return segments >= min(cost_bytes / SEGMENT_BYTES, MAX_SEGMENTS) or not self._wal.disk_has_space()

    def _on_synced(self, future: asyncio.Future[None]) -> None:
        checkpoint, self._checkpoint = self._checkpoint, None
        assert checkpoint is not None
        self._backend.end_checkpoint(checkpoint)
        failure = future.exception()
        if failure is not None:
            self._note_failure(checkpoint, failure)
            return
        self.durable_s, self.lacks_space = self._last_s, False
        self.durations.observe(self._loop.time() - self._last_s)
        self._wal.release_before(self._log_floor(self._backend.durable_index))

    def _note_failure(self, checkpoint: Checkpoint, failure: BaseException) -> None:
        if checkpoint.trusted:
            # The pages are on disk, but not the file that names them (a full disk). The previous checkpoint is valid.
            self.lacks_space = isinstance(failure, OSError) and failure.errno in FULL_ERRNOS
            if not self.lacks_space:
                _log.warning("checkpoint failed, retrying", extra={"kv": {"error": str(failure)}})
            return
        # The kernel may have dropped the pages that it could not write, so the content of the disk is unknown.
        self._on_failed(failure if isinstance(failure, Exception) else RuntimeError(str(failure)))

    def pause(self) -> None:
        self._paused = True

    async def settled(self) -> None:
        while self._checkpoint is not None:
            assert self._syncing is not None
            await asyncio.wait((self._syncing,))
            await asyncio.sleep(0)  # `_on_synced` is called in the loop iteration after the future is done

    def resume(self) -> None:
        self._paused = False

    async def stop(self) -> None:
        """Wait for the sync in progress, so that the backend can be closed."""
        self.pause()
        await self.settled()
        self._threads.shutdown()
