"""How long the members could not run because something else used the processor, or had stopped them.

A run on a busy machine must not blame the store for being late. So limits like "within 20 s" are measured on a clock
that goes slower in such times.
"""

from __future__ import annotations

from collections.abc import Iterable
from pathlib import Path
from time import monotonic
from typing import Final, NamedTuple

_MOST: Final = 0.8
"""The clock never stands still, so that every limit ends."""
_NORMAL_GAP_S: Final = 1.5
"""Longer between two samples: this process itself could not run."""


class _Seen(NamedTuple):
    delay_ns: int
    """How long the main thread, which has the event loop, was ready to run but did not."""
    is_stopped: bool
    """By a signal that did not come from this run."""


class FairClock:
    """`sample` several times a second."""

    def __init__(self) -> None:
        self.waited_s = 0.0
        """Members that wait at the same time count once."""
        self._last_s = self._looked_s = monotonic()
        self._stopped_s = 0.0
        self._seen: dict[int, _Seen] = {}

    def now_s(self) -> float:
        return monotonic() - self.waited_s

    def playing_s(self) -> float:
        """Seconds in which this process could run. The plan goes by them, or all faults would come at once after the
        whole run was stopped for a while. Look at it at least every second."""
        now_s = monotonic()
        passed_s, self._looked_s = now_s - self._looked_s, now_s
        if passed_s > _NORMAL_GAP_S:
            self._stopped_s += passed_s
        return now_s - self._stopped_s

    def sample(self, pids: Iterable[int]) -> None:
        """`pids`: of the members that should be running."""
        now_s = monotonic()
        passed_s, self._last_s = now_s - self._last_s, now_s
        seen = {pid: found for pid in pids if (found := _look(pid)) is not None}
        delays = (found.delay_ns - self._seen.get(pid, found).delay_ns for pid, found in seen.items())
        waited_s = max(delays, default=0) / 1e9
        if passed_s > _NORMAL_GAP_S or any(found.is_stopped for found in seen.values()):
            waited_s = passed_s
        self._seen = seen
        self.waited_s += min(waited_s, _MOST * passed_s)


def _look(pid: int) -> _Seen | None:
    """None if the process or the kernel's statistics do not exist."""
    try:
        delay = int(Path(f"/proc/{pid}/schedstat").read_text().split()[1])
        state = Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0]
    except (OSError, IndexError, ValueError):
        return None
    return _Seen(delay, state == "T")
