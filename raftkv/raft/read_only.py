"""Linearizable reads that wait until their leader has proved that it still leads (ReadIndex, thesis §6.4).

A read notes the commit index. Then a quorum must respond to a message that the leader sent after the read arrived. This
proves that there was no newer leader when the read arrived, so the noted index covers every write committed before it.

Rounds are numbered. Each read opens a new one. Every heartbeat and append carries the newest number, and its response
repeats it. Responses with number n from a quorum confirm all rounds up to n. So a lost heartbeat only costs time, and
appends confirm reads as well.

Leaders only; emptied at every change of role.
"""

from __future__ import annotations

from collections import deque
from dataclasses import dataclass

from .types import Index, NodeId


@dataclass(slots=True, frozen=True)
class PendingRead:
    round: int
    index: Index
    """Commit index when the read arrived. The read may be served once this index is applied."""
    requester: NodeId
    context: bytes


class ReadOnly:
    __slots__ = ("_max_pending", "held", "round", "waiting")

    def __init__(self, max_pending: int) -> None:
        self._max_pending = max_pending
        self.round = 0
        """Newest round of this term. Every term starts at 0 again; responses of older terms are dropped, so their
        rounds cannot be mistaken for ours."""
        self.held: list[tuple[NodeId, bytes]] = []
        """Reads that arrived before the first commit of the term, while our commit index may still be too low."""
        self.waiting: deque[PendingRead] = deque()
        """Reads that wait for their round, oldest first. `held` and `waiting` share one bound; when it is reached, a
        new read is dropped and its requester retries."""

    def reset(self) -> None:
        self.round = 0
        self.held = []
        self.waiting.clear()

    @property
    def full(self) -> bool:
        return len(self.held) + len(self.waiting) >= self._max_pending

    def hold(self, requester: NodeId, context: bytes) -> None:
        self.held.append((requester, context))

    def take_held(self) -> list[tuple[NodeId, bytes]]:
        held, self.held = self.held, []
        return held

    def open_round(self, index: Index, requester: NodeId, context: bytes) -> None:
        self.round += 1
        self.waiting.append(PendingRead(self.round, index, requester, context))

    def take_confirmed(self, round_: int) -> list[PendingRead]:
        """Remove and return the reads of all rounds up to this one, oldest first."""
        confirmed = []
        while self.waiting and self.waiting[0].round <= round_:
            confirmed.append(self.waiting.popleft())
        return confirmed
