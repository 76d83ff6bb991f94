"""Defragmentation: rewrites the store without its free pages, while reads and writes continue.

The store is copied, and the copy catches up in rounds. Then writers are paused for a last round and the swap. They
are paused, not rejected: proposals accumulate in their bounded queue and are applied afterwards. A crash at any point
leaves either the old store or the new one; the backend ensures that.
"""

from __future__ import annotations

import asyncio
import logging
import math
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from time import perf_counter
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.observability.metrics.tables import new_histogram
from raftkv.server.errors import NodeError

if TYPE_CHECKING:
    from raftkv.scheduler import Job, Scheduler
    from raftkv.steps import Steps
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.snapshot.defragmentation import Defragmentation

_log = logging.getLogger(__name__)

WAIT_FOR_READERS_S: Final = 5.0
"""How long the swap waits for a moment without long reads, such as hashes, before it gives up. Writes continue."""
RETRY_S: Final = 0.02
PAUSED_READER_POLLS: Final = 3
"""Writers stay paused for this many times RETRY_S if a long read has started during the last round."""

SMALL_STORE_BYTES: Final = 1 << 20
"""Up to this size in use, copying takes less time than starting a child process."""
LONG_ROUND_S: Final = 1.0
"""After a round in a child process that took less time, the next ones run on the event loop."""
SHORT_ROUND_S: Final = 0.02
"""After a round that took less time, little enough is left to pause the writers."""
MAX_ROUNDS: Final = 10

MIN_SLICE_S: Final = 0.002
MAX_SLICE_S: Final = 0.02
SLICE_FACTOR: Final = 4
"""On the event loop, a round runs this many times as long as the other work between its slices. Catching up with a
write can cost more than the write, so a smaller share would fall behind on a busy member."""


class Pausable(Protocol):
    """A part that commits to the store or holds a read transaction on it."""

    def pause(self) -> None: ...

    async def settled(self) -> None:
        """Returns when it has no work in progress."""

    def resume(self) -> None: ...


class DefragmentRejected(NodeError):
    """A snapshot is being installed, long reads kept the old store open, or the member is stopping."""


class Defragmenter:
    def __init__(
        self,
        backend: Backend,
        scheduler: Scheduler,
        writers: Sequence[Pausable],
        checkpoints: Pausable,
        on_failed: Callable[[Exception], None],
        swap_lock: asyncio.Lock,
    ) -> None:
        """`swap_lock`: held while the open store is replaced. Two concurrent swaps would resume each other's
        writers."""
        self._backend = backend
        self._swap_lock = swap_lock
        self._on_failed = on_failed
        self._scheduler = scheduler
        self._writers = writers
        self._checkpoints = checkpoints
        self.running = False
        self._halted = False
        self._job: Defragmentation | None = None
        """The copy that is being written."""
        self.packed_bytes = 0
        """What the last defragmentation made of the store as it was at its start."""
        self.durations = new_histogram("etcd_disk_backend_defrag_duration_seconds")

    async def run(self) -> None:
        """Raises DefragmentRejected, NoSpaceError, BackendError or OSError; the store is then as it was."""
        await self.settled()  # concurrent calls take turns, as in etcd
        if self._swap_lock.locked():
            raise DefragmentRejected("a snapshot is being installed, so the store needs no defragmentation")
        self.running = True
        started_s = perf_counter()
        await self._swap_lock.acquire()
        before_bytes = self._backend.size_bytes
        try:
            await self._copy_and_swap()
        finally:
            self.running = False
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
        while self.running:
            await asyncio.sleep(RETRY_S)

    async def _copy_and_swap(self) -> None:
        self._reject_if_halted()
        job = self._job = self._backend.begin_defragment()
        try:
            await asyncio.get_running_loop().run_in_executor(None, job.verify)
            if self._backend.in_use_bytes > SMALL_STORE_BYTES:
                await self._copy_in_child(job)
            await self._catch_up(job)
            # A checkpoint may take seconds, so wait for it before the writers are paused.
            with self._paused((self._checkpoints,)):
                await self._checkpoints.settled()
                deadline_s = perf_counter() + WAIT_FOR_READERS_S
                while not await self._try_swap(job):
                    if perf_counter() >= deadline_s:
                        raise DefragmentRejected("long reads are using the store; retry when they have finished")
                    await asyncio.sleep(RETRY_S)
        finally:
            if self._job is not None:
                self._job = None
                self._backend.abandon_defragment(job)

    async def _try_swap(self, job: Defragmentation) -> bool:
        """False if long reads use the old store. Ranges and snapshot transfers do not count."""
        await self._catch_up(job)
        if self._backend.blocking_pin_count:
            return False
        with self._paused(self._writers):
            for each in self._writers:
                await each.settled()
            await self._run_round(job)
            is_unused = await self._wait_for_readers()
            self._reject_if_halted()
            if is_unused:
                self._swap(job)
            return is_unused

    async def _wait_for_readers(self) -> bool:
        """Whether no long read is left."""
        for _ in range(PAUSED_READER_POLLS):
            if self._backend.blocking_pin_count:
                await asyncio.sleep(RETRY_S)
        return not self._backend.blocking_pin_count

    def _swap(self, job: Defragmentation) -> None:
        self._job = None
        self.packed_bytes = job.packed_bytes
        try:
            self._backend.finish_defragment(job)
        except Exception as failure:
            # The old store is closed and the new one is not open. The next start finishes this.
            self._on_failed(failure)
            raise

    @contextmanager
    def _paused(self, parts: Sequence[Pausable]) -> Iterator[None]:
        for each in parts:
            each.pause()
        try:
            yield
        finally:
            if not self._halted:
                for each in parts:
                    each.resume()

    def _reject_if_halted(self) -> None:
        if self._halted:
            raise DefragmentRejected("this member is stopping")

    # --- rounds -------------------------------------------------------------------------------------------------------

    async def _copy_in_child(self, job: Defragmentation) -> None:
        """Run rounds while they are long and halve each time. Starting a process is too slow for the rest."""
        previous_s = math.inf
        while LONG_ROUND_S < (took_s := await self._run_round(job, in_child=True)) < previous_s / 2:
            previous_s = took_s

    async def _catch_up(self, job: Defragmentation) -> None:
        """Run rounds until one is short, or until they stop getting shorter because the writers are too fast."""
        previous_s = math.inf
        for _ in range(MAX_ROUNDS):
            took_s = await self._run_round(job)
            if not SHORT_ROUND_S < took_s < previous_s:
                return
            previous_s = took_s

    async def _run_round(self, job: Defragmentation, *, in_child: bool = False) -> float:
        """Bring the copy up to the state of the store at this call. Returns how long that took."""
        self._reject_if_halted()
        if job.done and not self._backend.advance_defragment(job):
            return 0.0
        loop, started_s = asyncio.get_running_loop(), perf_counter()
        if in_child:
            await loop.run_in_executor(None, job.run)
        else:
            await self._run_on_loop(job.steps())
            await loop.run_in_executor(None, job.sync)
        self._reject_if_halted()
        return perf_counter() - started_s

    async def _run_on_loop(self, steps: Steps[None]) -> None:
        ended: asyncio.Future[Exception | None] = asyncio.get_running_loop().create_future()
        task = self._scheduler.start(_in_slices(steps, ended))
        try:
            failure = await ended
        finally:
            task.cancel()
        if failure is not None:
            raise failure


def _in_slices(steps: Steps[None], ended: asyncio.Future[Exception | None]) -> Job:
    """`ended` gets what `steps` raises, which must not stop the member."""
    outcome: Exception | None = DefragmentRejected("this member is stopping")  # if the scheduler closes the job
    try:
        with closing(steps):
            until_s = perf_counter() + MIN_SLICE_S
            for _ in steps:
                if (paused_s := perf_counter()) >= until_s:
                    yield 0.0
                    now_s = perf_counter()
                    until_s = now_s + min(max(SLICE_FACTOR * (now_s - paused_s), MIN_SLICE_S), MAX_SLICE_S)
        outcome = None
    except Exception as failure:
        outcome = failure
    finally:
        if not ended.done():
            ended.set_result(outcome)
