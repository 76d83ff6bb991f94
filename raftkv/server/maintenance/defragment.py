"""Defragmentation: rewrites the store without its free pages, while reads continue.

Writers are paused, not rejected: proposals accumulate in their bounded queue and are applied afterwards. The order is:
pause, wait for the checkpoint in progress, copy in a thread, swap on the loop, hand out the new table handles, resume.
A crash at any point leaves either the old store or the new one; the backend ensures that.
"""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Sequence
from time import perf_counter
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.observability.metrics import new_histogram
from raftkv.server.errors import NodeError

if TYPE_CHECKING:
    from raftkv.storage.backend import Backend, Defragmentation, Tables

_log = logging.getLogger(__name__)

WAIT_FOR_READERS_S: Final = 5.0
"""How long the swap waits for long reads to finish, with writers paused, before it gives up."""
RETRY_S: Final = 0.02


class Pausable(Protocol):
    """A part that commits to the store or holds a read transaction on it."""

    def pause(self) -> None: ...

    async def settled(self) -> None:
        """Returns when it has no work in progress."""

    def resume(self) -> None: ...


class Rebindable(Protocol):
    def rebind(self, tables: Tables) -> None:
        """The store was reopened, so the old table handles are invalid."""


class DefragmentRejected(NodeError):
    """A defragmentation is in progress already, long reads kept the old store open, or the member is stopping."""


class Defragmenter:
    def __init__(
        self,
        backend: Backend,
        pausables: Sequence[Pausable],
        rebindables: Sequence[Rebindable],
        on_failed: Callable[[Exception], None],
        swap_lock: asyncio.Lock,
    ) -> None:
        """`swap_lock`: held while the open store is replaced. Two concurrent swaps would resume each other's
        writers."""
        self._backend = backend
        self._swap_lock = swap_lock
        self._on_failed = on_failed
        self._pausables = pausables
        self._rebindables = rebindables
        self._running = False
        self._halted = False
        self._job: Defragmentation | None = None
        """The copy that is being written."""
        self.durations = new_histogram("etcd_disk_backend_defrag_duration_seconds")

    @property
    def running(self) -> bool:
        return self._running

    async def run(self) -> None:
        """Raises DefragmentRejected, NoSpaceError, BackendError or OSError; the store is then as it was."""
        if self._running:
            raise DefragmentRejected("defragmentation is already in progress")
        if self._swap_lock.locked():
            raise DefragmentRejected("a snapshot is being installed, so the store needs no defragmentation")
        self._running = True
        started_s = perf_counter()
        await self._swap_lock.acquire()
        before_bytes = self._backend.size_bytes
        for each in self._pausables:
            each.pause()
        try:
            for each in self._pausables:
                await each.settled()
            await self._copy_and_swap()
        finally:
            self._running = False
            if not self._halted:
                for each in self._pausables:
                    each.resume()
            self._swap_lock.release()
        self.durations.observe(perf_counter() - started_s)
        _log.info(
            "finished defragmentation",
            extra={"kv": {"size_bytes_before": before_bytes, "size_bytes": self._backend.size_bytes}},
        )

    def halt(self) -> None:
        """The member is stopping, or has failed: whatever is paused stays paused, and the store stays as it is."""
        self._halted = True
        if self._job is not None:
            self._job.cancel()

    async def settled(self) -> None:
        """Returns when no defragmentation is in progress. Its thread reads the store."""
        while self._running:
            await asyncio.sleep(RETRY_S)

    async def _copy_and_swap(self) -> None:
        self._reject_if_halted()
        job = self._job = self._backend.begin_defragment()
        try:
            await asyncio.get_running_loop().run_in_executor(None, job.run)
            await self._wait_for_readers()
            self._reject_if_halted()
        except BaseException:
            self._backend.abandon_defragment(job)
            raise
        finally:
            self._job = None
        try:
            self._backend.finish_defragment(job)
        except Exception as failure:
            # The old store is closed and the new one is not open. The next start finishes this.
            self._on_failed(failure)
            raise
        for each in self._rebindables:
            each.rebind(self._backend.tables)

    def _reject_if_halted(self) -> None:
        if self._halted:
            raise DefragmentRejected("this member is stopping")

    async def _wait_for_readers(self) -> None:
        """Wait until no read uses the old store. Snapshot transfers continue without it."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + WAIT_FOR_READERS_S
        while self._backend.blocking_pin_count and not self._halted:
            if loop.time() >= deadline_s:
                raise DefragmentRejected("long reads are using the store; retry when they have finished")
            await asyncio.sleep(RETRY_S)
