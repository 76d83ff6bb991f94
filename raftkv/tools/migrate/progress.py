"""The progress of an import, as text or JSON."""

from __future__ import annotations

import time
from typing import Any, Literal

from raftkv.display.escape import visible_line
from raftkv.display.units import counted, size

Phase = Literal["copy", "follow", "compare"]


class Progress:
    """Updated by the migration, and displayed by the command line."""

    def __init__(self) -> None:
        self.phase: Phase = "copy"
        self.keys = 0
        """Keys copied or compared."""
        self.total = 0
        self.bytes = 0
        self.changes = 0
        """Changes applied since the initial copy."""
        self.lag = 0
        self.lag_s = 0.0
        self.last_error = ""
        """Which side does not respond, and why."""
        self._started = time.monotonic()

    def begin(self, phase: Phase, total: int = 0) -> None:
        self.phase, self.total = phase, total
        self.keys = self.bytes = 0
        self._started = time.monotonic()

    @property
    def rate(self) -> float:
        """Keys per second."""
        return self.keys / max(time.monotonic() - self._started, 0.001)

    @property
    def left_s(self) -> float:
        return max(self.total - self.keys, 0) / self.rate if self.keys else 0.0

    def text(self) -> str:
        if self.last_error:
            return visible_line(f"waiting: {self.last_error}")
        behind = f"{counted(self.lag, 'revision')} ({self.lag_s:.1f} s) behind"
        if self.phase == "follow":
            return f"following: {counted(self.changes, 'change')} copied, {behind}"
        done = f"{self.keys:,} of {self.total:,} keys"
        left = f"{self.rate:,.0f} keys/s, {self.left_s:.0f} s left"
        if self.phase == "copy":
            return f"copying: {done}, {size(self.bytes)}, {left}"
        return f"comparing: {done}, {left}; {behind}"

    def as_json(self) -> dict[str, Any]:
        return {
            "phase": self.phase,
            "keys": self.keys,
            "total": self.total,
            "bytes": self.bytes,
            "keys_per_second": round(self.rate),
            "seconds_left": round(self.left_s, 1),
            "changes": self.changes,
            "lag_revisions": self.lag,
            "lag_seconds": round(self.lag_s, 1),
            "trouble": self.last_error or None,
        }
