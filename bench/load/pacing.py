"""Sends calls at a fixed rate, without waiting for responses. So every stall of the server is measured."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from time import perf_counter
from typing import Final

MAX_BURST_S: Final = 0.01
"""After a longer delay of the generator, missed calls are skipped, to avoid bursts."""
_TIMER_S: Final = 0.001
"""The resolution of uvloop's timers. A shorter wait would spin."""


class Pacer:
    """Calls `send` `per_s` times a second from `start` to `stop`, with the time at which the call was due."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        per_s: float,
        send: Callable[[float], None],
        max_burst_s: float = MAX_BURST_S,
    ) -> None:
        self._loop: Final = loop
        self._interval_s: Final = 1 / per_s
        self._send: Final = send
        self._max_burst_s: Final = max_burst_s
        self._due_s = 0.0
        """Time of the next call, by perf_counter."""
        self._timer: asyncio.TimerHandle | None = None

    def start(self) -> None:
        self._due_s = perf_counter()
        self._tick()

    def stop(self) -> None:
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None

    def _tick(self) -> None:
        now_s = perf_counter()
        self._due_s = max(self._due_s, now_s - self._max_burst_s)
        while self._due_s <= now_s:
            self._send(self._due_s)
            self._due_s += self._interval_s
        self._timer = self._loop.call_later(max(self._due_s - now_s, _TIMER_S), self._tick)
