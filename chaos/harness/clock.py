"""A clock that discounts the time in which members were starved of CPU, or stopped from outside the run.

A run on a busy machine must not blame the store for being late, so deadlines are measured on this clock.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

_MAX_DISCOUNT: Final = 0.8
"""The clock never stops entirely, so every deadline eventually expires."""
_NORMAL_GAP_S: Final = 1.5
"""A longer gap between two samples means that this process itself could not run."""


class _Sample(NamedTuple):
    delay_ns: int
    """How long the main thread, which runs the event loop, has waited in the run queue."""
    is_stopped: bool
    """Stopped by a signal that did not come from this run."""


class FairClock:
    """Call `sample` several times a second."""

    def __init__(self) -> None:
        self.waited_s = 0.0
        """Members that wait at the same time count once."""
        self._last_s = self._read_s = monotonic()
        self._stopped_s = 0.0
        self._seen: dict[int, _Sample] = {}

    def now_s(self) -> float:
        return monotonic() - self.waited_s

    def active_s(self) -> float:
        """Seconds in which this process could run. The plan uses this clock; otherwise all faults would start at
        once after the whole run was suspended. Call it at least once a second."""
        now_s = monotonic()
        elapsed_s, self._read_s = now_s - self._read_s, now_s
        if elapsed_s > _NORMAL_GAP_S:
            self._stopped_s += elapsed_s
        return now_s - self._stopped_s

    def sample(self, pids: Iterable[int]) -> None:
        """`pids` are the members that should be running."""
        now_s = monotonic()
        elapsed_s, self._last_s = now_s - self._last_s, now_s
        seen = {pid: found for pid in pids if (found := _sample(pid)) is not None}
        delays = (found.delay_ns - self._seen.get(pid, found).delay_ns for pid, found in seen.items())
        waited_s = max(delays, default=0) / 1e9
        if elapsed_s > _NORMAL_GAP_S or any(found.is_stopped for found in seen.values()):
            waited_s = elapsed_s
        self._seen = seen
        self.waited_s += min(waited_s, _MAX_DISCOUNT * elapsed_s)


def _sample(pid: int) -> _Sample | None:
    """None if the process or the kernel's statistics do not exist."""
    try:
        delay = int(Path(f"/proc/{pid}/schedstat").read_text().split()[1])
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except (OSError, IndexError, ValueError):
        return None
    return _Sample(delay, state == "T")
