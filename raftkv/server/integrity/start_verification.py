"""Verifies the whole store at a start, before anything is applied to it or served from it.

A write that the disk has lost leaves an earlier version of a page, whose records are valid. Only the digest of the
whole table reveals that. Raft needs just the WAL and the small tables that `boot` has verified, so the member votes and
replicates meanwhile. Entries wait: applying them could follow a corrupt page, or derive new records from outdated ones.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from raftkv.display import units
from raftkv.errors import StartError
from raftkv.server.conditions import Condition
from raftkv.server.errors import Stopped, as_corrupt
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.lmdb_file import DATA_NAME
from raftkv.storage.backend.snapshot.verification import Verification
from raftkv.system.systemd import notify

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.server.conditions import Conditions
    from raftkv.server.lifecycle import Lifecycle
    from raftkv.server.maintenance.defragment import Pausable
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

POLL_S: Final = 0.5
LOG_EVERY_S: Final = 5.0


class StartVerification:
    def __init__(
        self,
        backend: Backend,
        pausables: Sequence[Pausable],
        swap_lock: asyncio.Lock,
        conditions: Conditions,
        lifecycle: Lifecycle,
        hand_over: Callable[[], None],
    ) -> None:
        """Pauses `pausables` until `run` has succeeded. `swap_lock`: keeps the store from being replaced. `hand_over`
        is called regularly, to pass leadership to a member that serves."""
        self._backend = backend
        self._pausables = pausables
        self._swap_lock = swap_lock
        self._conditions = conditions
        self._lifecycle = lifecycle
        self._hand_over = hand_over
        for each in pausables:
            each.pause()
        conditions.set(Condition.VERIFYING, True)

    async def run(self) -> None:
        """Raises what shows the corruption, StartError, or the reason why the member has stopped."""
        loop = asyncio.get_running_loop()
        started_s = loop.time()
        async with self._swap_lock:
            try:
                await self._verify()
            except (BackendError, OSError) as failure:
                if as_corrupt(failure) is not None:
                    raise
                raise StartError(
                    f"the store cannot be verified: {failure}",
                    "Remove the cause, or serve it unverified: --feature-gates=InitialCorruptCheck=false",
                ) from failure
            self._conditions.set(Condition.VERIFYING, False)
            for each in self._pausables:
                each.resume()
        fields = {"size_bytes": self._backend.size_bytes, "took_s": round(loop.time() - started_s, 3)}
        _log.info("verified the store", extra={"kv": fields})

    async def _verify(self) -> None:
        loop, stopped = asyncio.get_running_loop(), self._lifecycle.stopped
        # No checkpoint follows while they are paused, so the pages of this one stay.
        verification = Verification(*self._backend.checkpoint_pages(), self._backend.directory / DATA_NAME)
        running = loop.run_in_executor(None, verification.run)
        logged_s = loop.time()
        try:
            while not (await asyncio.wait((running, stopped), timeout=POLL_S, return_when=asyncio.FIRST_COMPLETED))[0]:
                self._hand_over()
                percent = min(100 * verification.done_bytes // self._backend.in_use_bytes, 99)
                progress = f"{percent}% of {units.size(self._backend.in_use_bytes)}"
                self._conditions.set(Condition.VERIFYING, True, f"{Condition.VERIFYING.value}: {progress}")
                if loop.time() - logged_s >= LOG_EVERY_S:
                    logged_s = loop.time()
                    _log.info("verifying the store before serving clients", extra={"kv": {"percent": percent}})
                    notify(f"STATUS=Verifying its store: {progress}")
            if stopped.done():
                raise stopped.result() or Stopped
            running.result()
        finally:
            verification.cancel()
            running.add_done_callback(lambda done: done.exception())  # after a stop it means nothing
