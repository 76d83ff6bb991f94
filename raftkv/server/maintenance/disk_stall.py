"""Decides whether the disk of this member is stalled: a write or fsync does not return at all.

A supervisor restarts a member that reports this, so the test is narrow. Only the wait for one operation counts, and it
starts over whenever an operation completes. The reason why entries are not applied is never guessed from their number,
so a slow or full disk, a long entry, a partition and a snapshot installation are no stall.

Waits are counted in ticks, not read from a clock. A process that was suspended has therefore waited for one tick.
"""

from __future__ import annotations

import logging
from collections.abc import Callable
from dataclasses import dataclass
from typing import Final

from raftkv.observability.health.view import DISK_STALLED
from raftkv.server.hooks import Hook

_log = logging.getLogger(__name__)

REQUEST_TIMEOUTS: Final = 2
"""The limit for one operation: 14 s with the default election timeout, and more if that is raised for a slow disk."""
MIN_BYTES_PER_S: Final = 1 << 20
"""A large write gets the extra time that it takes at this speed."""
CHECKPOINT_LIMITS: Final = 40
"""A checkpoint may have gigabytes to write, so it gets this many times the limit."""


@dataclass(slots=True)
class _Wait:
    name: str
    in_flight: Callable[[], int | None]
    limits: int
    operation: int | None = None
    waited_s: float = 0.0
    allowed_s: float = 0.0


class DiskStall:
    def __init__(
        self,
        request_timeout_s: float,
        tick_s: float,
        unwritten_bytes: Callable[[], int],
        transfer_leadership: Callable[[], object],
    ) -> None:
        """`unwritten_bytes`: what the WAL is writing. `transfer_leadership` does nothing on a follower."""
        self.limit_s = REQUEST_TIMEOUTS * request_timeout_s
        self._tick_s = tick_s
        self._unwritten_bytes = unwritten_bytes
        self._transfer_leadership = transfer_leadership
        self._waits: list[_Wait] = []
        self._stalled_since_s = 0.0
        self._next_transfer_s = 0.0
        self.reason = ""
        """Empty unless the disk is stalled. It contains no path, because probes need no login."""
        self.changed: Final[Hook[[bool]]] = Hook()
        """With True when a stall begins, and with False when it ends."""

    def watch(self, name: str, in_flight: Callable[[], int | None], limits: int = 1) -> None:
        """`in_flight` returns a number that identifies the operation in flight, or None if there is none."""
        self._waits.append(_Wait(name, in_flight, limits))

    def on_tick(self, now: float) -> None:
        overdue = [each for each in self._waits if self._is_overdue(each)]
        was_stalled = bool(self.reason)
        if not overdue:
            self.reason = ""
            if was_stalled:
                fields = {"stalled_s": round(now - self._stalled_since_s, 1)}
                _log.info("disk responds again, accepting streams", extra={"kv": fields})
                self.changed.emit(False)
            return
        name, waited_s = overdue[0].name, overdue[0].waited_s
        self.reason = f"{DISK_STALLED}: {name} has not completed for {waited_s:.0f} s"
        if not was_stalled:
            self._stalled_since_s, self._next_transfer_s = now - waited_s, now
            _log.error(
                "disk stalled: failing health probes and ending streams until it responds",
                extra={"kv": {"operation": name, "waited_s": round(waited_s, 1)}},
            )
            self.changed.emit(True)
        # The Raft core steps down by itself only if the WAL is stuck. A transfer blocks writes, so it is retried
        # rarely.
        if now >= self._next_transfer_s:
            self._next_transfer_s = now + self.limit_s
            self._transfer_leadership()

    def _is_overdue(self, wait: _Wait) -> bool:
        operation = wait.in_flight()
        if operation is None or operation != wait.operation:
            wait.operation, wait.waited_s = operation, 0.0
            wait.allowed_s = wait.limits * self.limit_s + self._unwritten_bytes() / MIN_BYTES_PER_S
            return False
        wait.waited_s += self._tick_s
        return wait.waited_s >= wait.allowed_s
