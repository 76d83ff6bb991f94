"""Runs long work (see `raftkv/steps.py`) on the event loop, without delaying other work.

Generators run round robin, one step per loop iteration, and sockets are served in between. While there is urgent work,
only every fifth iteration runs a step.
"""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable
from typing import Any, Final

from raftkv.steps import Steps

MAX_SKIPPED: Final = 4
"""Iterations in a row without a step because of urgent work. It slows long work down, but never starves it."""


def _repeat(task: Any) -> Steps[None]:
    while task.step():
        yield


class Scheduler:
    __slots__ = ("_has_urgent_work", "_loop", "_on_failed", "_ready", "_scheduled", "_skipped")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        on_failed: Callable[[Exception], None],
        has_urgent_work: Callable[[], bool] = lambda: False,
    ) -> None:
        self._loop = loop
        self._on_failed = on_failed
        self._has_urgent_work = has_urgent_work
        self._skipped = 0
        self._ready: deque[Steps[None]] = deque()
        """At most one for each open request, and a few of the member itself."""
        self._scheduled = False

    def __len__(self) -> int:
        return len(self._ready)

    def add(self, steps: Steps[None] | Any) -> None:
        """An exception stops the member, so `steps` must catch all that a client can cause."""
        self._ready.append(_repeat(steps) if hasattr(steps, "step") else steps)
        self._schedule()

    def _schedule(self) -> None:
        if not self._scheduled and self._ready:
            self._scheduled = True
            # On some loops call_soon would come back before the sockets are polled; a zero timer does not.
            self._loop.call_later(0, self._run_one)

    def _run_one(self) -> None:
        self._scheduled = False
        if not self._ready:
            return
        if self._skipped < MAX_SKIPPED and self._has_urgent_work():
            self._skipped += 1
            self._schedule()
            return
        self._skipped = 0
        steps = self._ready.popleft()
        try:
            next(steps)
        except StopIteration:
            pass
        except Exception as failure:
            self._on_failed(failure)
            return
        else:
            self._ready.append(steps)
        self._schedule()

    def stop(self) -> None:
        """Close all generators, because the member stops. Their requests are failed elsewhere."""
        while self._ready:
            self._ready.popleft().close()
