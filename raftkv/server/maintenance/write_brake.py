"""Slows this member's writers while watchers that keep reading fall further behind.

Catching up is background work, so saturating writers would outrun it forever. A batch is delayed in proportion to the
time that the previous one took to apply, so light load does not notice. A watcher that does not read has no effect.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from asyncio import AbstractEventLoop
    from collections.abc import Callable

    from raftkv.observability.histogram import Histogram

MAX_FACTOR: Final = 8.0
MIN_FACTOR: Final = 0.25
RELEASE: Final = 0.9
"""The factor shrinks more slowly than it grows, so that watchers gain ground instead of staying equally far behind."""
MIN_DELAY_S: Final = 0.002
MAX_DELAY_S: Final = 0.2


class WriteBrake:
    def __init__(self, loop: AbstractEventLoop, applied: Histogram, wake: Callable[[], None]) -> None:
        """`applied`: how long entries took to apply. `wake` is called when a delay has ended."""
        self._loop = loop
        self._applied = applied
        self._wake = wake
        self._applied_s = 0.0
        self._factor = 0.0
        self._backlog = self._backlog_before = 0
        """The largest since the last tick, and in the tick before."""
        self._is_waiting = self._has_waited = False
        self.delayed_s = 0.0

    def note_backlog(self, revisions: int) -> None:
        """A watcher that can take events is this far behind."""
        self._backlog = max(self._backlog, revisions)

    def on_tick(self, _now: float) -> None:
        if self._backlog > self._backlog_before > 0:
            self._factor = min(max(2 * self._factor, MIN_FACTOR), MAX_FACTOR)
        else:
            self._factor = RELEASE * self._factor if self._factor >= MIN_FACTOR else 0.0
        self._backlog_before, self._backlog = self._backlog, 0

    def delays_batch(self) -> bool:
        """Call it when a batch could be proposed. No batch is delayed twice."""
        if self._is_waiting:
            return True
        delay_s = min(self._factor * (self._applied.total - self._applied_s), MAX_DELAY_S)
        self._applied_s = self._applied.total
        if self._has_waited or delay_s < MIN_DELAY_S:
            self._has_waited = False
            return False
        self._is_waiting = True
        self.delayed_s += delay_s
        self._loop.call_later(delay_s, self._release)
        return True

    def _release(self) -> None:
        self._is_waiting, self._has_waited = False, True
        self._wake()
