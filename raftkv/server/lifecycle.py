"""Tracks whether this member is still running, its background tasks, and the reason why it stops."""

from __future__ import annotations

import asyncio
import logging
from collections.abc import Callable, Coroutine
from typing import Any, Final

from raftkv.server.errors import Corrupt, Stopped, StopReason, as_corrupt
from raftkv.server.hooks import Hook

_log = logging.getLogger(__name__)


async def wait_running(stopped: asyncio.Future[Exception | None], timeout_s: float, *ends: asyncio.Future[Any]) -> None:
    """Wait this long, or until one of `ends` is done. If the member has `stopped`, raises the reason."""
    await asyncio.wait((stopped, *ends), timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
    if stopped.done():
        raise stopped.result() or Stopped


class Lifecycle:
    def __init__(
        self, loop: asyncio.AbstractEventLoop, stop_writing: Callable[[], None], fail_waiting: Callable[[], None]
    ) -> None:
        """`stop_writing` is called after a failure. `fail_waiting` is called whenever the member stops, and fails all
        pending requests."""
        self.stopped: asyncio.Future[Exception | None] = loop.create_future()
        """Done when the member must stop: with None after `Node.stop`, with the reason otherwise."""
        self.failed = False
        """Nothing may be written any more."""
        self.corruption: Corrupt | None = None
        """Set if the member stops because its data is corrupt. Then nothing may be read for a client either."""
        self.corrupted: Final[Hook[[]]] = Hook()
        """Emitted when the corruption is found, which may be in the middle of a read or a write."""
        self._loop = loop
        self._stop_writing = stop_writing
        self._fail_waiting = fail_waiting
        self._tasks: set[asyncio.Task[None]] = set()
        """Spawned and not yet done; the loop itself holds only weak references. Bounded by the open requests."""

    def fail(self, failure: Exception) -> None:
        """The disk failed, or the code has a bug: from now on nothing may be acknowledged or written. What is in memory
        is ahead of the disk, or the disk cannot be trusted."""
        if self.failed:
            return
        self.failed = True
        self.corruption = found = as_corrupt(failure)
        if found is None:
            _log.critical("fatal error, stopping member", exc_info=failure, extra={"kv": {"error": str(failure)}})
        else:
            fields = {"part": found.part, "reason": str(found)}
            _log.critical("data is corrupt, no longer serving", extra={"kv": fields})
            self.corrupted.emit()
        self._stop_writing()
        self._fail_waiting()
        if not self.stopped.done():
            self.stopped.set_result(found or failure)

    def end(self, reason: StopReason) -> None:
        """Stop this member although nothing has failed. The message of `reason` says why, and what to do."""
        if isinstance(reason, Corrupt):
            self.fail(reason)  # what it would write may be derived from the corrupt data
        elif not self.stopped.done():
            _log.critical(str(reason), extra={"kv": {"reason": type(reason).__name__}})
            self._fail_waiting()
            self.stopped.set_result(reason)

    def report_if_corrupt(self, error: Exception) -> bool:
        """For code that survives errors of the store: stop this member if the error means corruption."""
        found = as_corrupt(error)
        if found is not None:
            self.fail(found)
        return found is not None

    def on_loop_error(self, loop: asyncio.AbstractEventLoop, context: dict[str, Any]) -> None:
        """The event loop's exception handler. Any callback that reads the store may be the one to find corruption."""
        failure = context.get("exception")
        if not (isinstance(failure, Exception) and self.report_if_corrupt(failure)):
            loop.default_exception_handler(context)

    def spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        """Run a coroutine in the background. It handles its own errors; an unexpected one stops the member, so that
        nothing waits forever for the result."""
        task = self._loop.create_task(work)
        self._tasks.add(task)
        task.add_done_callback(self._on_task_done)
        return task

    def _on_task_done(self, task: asyncio.Task[None]) -> None:
        self._tasks.discard(task)
        failure = None if task.cancelled() else task.exception()
        if isinstance(failure, Exception):
            self.fail(failure)
