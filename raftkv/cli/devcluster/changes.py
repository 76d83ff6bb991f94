"""The changes between consecutive views of a cluster, as lines for `raftkv cluster status --watch`."""

from __future__ import annotations

from collections import deque
from typing import Final

from raftkv.tools.devcluster.view import View

MAX_LINES: Final = 8
"""How many lines to keep; the oldest are dropped."""


class ChangeLog:
    def __init__(self) -> None:
        self.lines: deque[str] = deque(maxlen=MAX_LINES)
        self._last: View | None = None
        self._leaderless_since_s: float | None = None

    def record(self, view: View, clock: str, now_s: float) -> list[str]:
        """Append the changes since the last view to `lines`, and return them. `clock`: the time of day to show."""
        changes = self._changes(view, now_s) if self._last is not None else []
        self._last = view
        if view.leader is not None:
            self._leaderless_since_s = None
        elif self._leaderless_since_s is None:
            self._leaderless_since_s = now_s
        added = [f"{clock}  {each}" for each in changes]
        self.lines += added
        return added

    def _changes(self, view: View, now_s: float) -> list[str]:
        assert self._last is not None
        before = {row.name: row.state for row in self._last.rows}
        changes = [f"{row.name} is {row.state_text}" for row in view.rows if row.state != before.get(row.name)]
        if view.leader == self._last.leader and view.term == self._last.term:
            return changes
        if view.leader is None:
            return [*changes, "no leader"] if self._last.leader is not None else changes
        after = ""
        if self._leaderless_since_s is not None:
            after = f", after {now_s - self._leaderless_since_s:.1f} s without a leader"
        return [*changes, f"{view.leader} is the leader in term {view.term}{after}"]
