"""Deadlines of many calls: one coarse sweep instead of a timer for each.

Tracks which calls expire in each 10 ms tick. Has no clock: its owner calls `sweep` with the time.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import Final, Protocol

TICK_S: Final = 0.010
"""A call expires at most this much late, never early."""


class Expiring(Protocol):
    def on_deadline(self) -> None: ...


class Deadlines:
    __slots__ = ("_armed", "_buckets", "_request_sweep", "_swept")

    def __init__(self, request_sweep: Callable[[], None]) -> None:
        self._request_sweep = request_sweep
        """Asks the owner to call `sweep` after TICK_S. Not called again before `sweep` has run."""
        self._buckets: dict[int, dict[Expiring, None]] = {}
        """Calls by tick, in order of arrival. An empty bucket is deleted."""
        self._armed = False
        """A sweep was requested and has not run yet."""
        self._swept = 0
        """The last tick whose calls have expired."""

    def add(self, call: Expiring, deadline: float, now: float) -> int:
        """Returns the tick, which `discard` needs."""
        if not self._armed:
            self._armed = True
            self._swept = int(now / TICK_S)
            self._request_sweep()
        tick = max(int(deadline / TICK_S), self._swept) + 1
        bucket = self._buckets.get(tick)
        if bucket is None:
            bucket = self._buckets[tick] = {}
        bucket[call] = None
        return tick

    def discard(self, call: Expiring, tick: int) -> None:
        """The call finished in time. No effect on a call that has expired."""
        bucket = self._buckets.get(tick)
        if bucket is not None:
            bucket.pop(call, None)
            if not bucket:
                del self._buckets[tick]

    def sweep(self, now: float) -> None:
        """Expire all calls that are due, and request the next sweep while others wait."""
        first, due = self._swept + 1, int(now / TICK_S)
        self._swept = due  # set first: an expiring call may add others
        ticks: Sequence[int] = range(first, due + 1)
        if len(ticks) > len(self._buckets):  # millions of ticks, if the process was suspended for a day
            ticks = sorted(tick for tick in self._buckets if tick <= due)
        for tick in ticks:
            bucket = self._buckets.get(tick, {})
            for call in list(bucket):
                if call in bucket:  # an expiring call may cancel others
                    self.discard(call, tick)
                    call.on_deadline()
        self._armed = bool(self._buckets)
        if self._armed:
            self._request_sweep()
