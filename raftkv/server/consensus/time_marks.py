"""As leader, adds a timestamp to the log before the first request of each second (state/mvcc/times.py).

One member's clock may be wrong, so the leader uses the median of all members' clocks, which it learns from probes. This
never rejects or delays a request: without a timestamp, revisions count as written slightly earlier.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.raft.errors import ProposalDropped
from raftkv.state.apply.batch import Kind, encode_batch

if TYPE_CHECKING:
    from collections.abc import Callable, Sequence

    from raftkv.raft.rawnode import RawNode
    from raftkv.server.consensus.proposals import Proposals
    from raftkv.state.apply.results import Result

MAX_CLOCK_BEHIND_S: Final = 300.0
"""If the stored times stay ahead of the clock for this long, they are assumed to be wrong rather than the clock."""
NO_PROPOSER: Final = 0
"""For a batch whose results no member waits for."""


class TimeMarks:
    __slots__ = ("_behind", "_clocks_ahead_s", "_due_s", "_newest_s", "_proposals", "_rawnode")

    def __init__(
        self,
        rawnode: RawNode,
        proposals: Proposals,
        newest_s: Callable[[], int | None],
        clocks_ahead_s: Callable[[], Sequence[float | None]],
    ) -> None:
        """`newest_s`: the last time in the store; None before the first. `clocks_ahead_s`: by how much the clock of
        each other member is ahead; None if it is not known."""
        self._rawnode = rawnode
        self._proposals = proposals
        self._newest_s = newest_s
        self._clocks_ahead_s = clocks_ahead_s
        self._due_s = 0.0
        """Monotonic time at which the next second starts. Until then there is nothing to do."""
        self._behind: tuple[int, float] | None = None
        """(term, monotonic time) since when the stored times are ahead of the clock."""

    def before_own(self) -> None:
        """Called before this leader turns its own queue into log entries."""
        if (message := self._mark()) is not None:
            self._proposals.add_first(Kind.LEASE_CHECKPOINT, message, self._on_result, None)

    def before_forwarded(self) -> None:
        """Called before this leader appends entries that a follower has forwarded."""
        if (message := self._mark()) is not None:
            try:
                self._rawnode.propose([encode_batch(NO_PROPOSER, 0, [(Kind.LEASE_CHECKPOINT, message)])])
            except ProposalDropped:
                self._due_s = 0.0

    def _on_result(self, _context: None, result: Result) -> None:
        if isinstance(result, Exception):
            self._due_s = 0.0  # it may not have reached the log, so the next batch retries

    def clocks_s(self) -> list[float]:
        """The members' clocks as far as they are known, as Unix time, ascending."""
        now_s = time.time()
        return sorted([now_s + each for each in (0.0, *self._clocks_ahead_s()) if each is not None])

    def clock_s(self) -> float:
        """Their median."""
        clocks_s = self.clocks_s()
        return clocks_s[(len(clocks_s) - 1) // 2]

    def _mark(self) -> bytes | None:
        """The timestamp request to add to the log, if one is due."""
        if time.monotonic() < self._due_s:
            return None
        newest_s = self._newest_s()
        clock_s = self.clock_s()
        now_s = int(clock_s)
        self._due_s = time.monotonic() + now_s + 1 - clock_s
        term = self._rawnode.term
        if newest_s is None or now_s > newest_s:
            self._behind = None
            return peer_pb2.LeaseCheckpoints(term=term, time_s=now_s).SerializeToString()
        if now_s == newest_s:
            return None
        if self._behind is None or self._behind[0] != term:
            self._behind = term, time.monotonic()
        if time.monotonic() - self._behind[1] < MAX_CLOCK_BEHIND_S:
            return None
        return peer_pb2.LeaseCheckpoints(term=term, time_s=now_s, replaces_later_times=True).SerializeToString()
