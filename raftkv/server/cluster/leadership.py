"""Starts every transfer of leadership, and chooses its target unless a client has (MoveLeader).

The core performs the transfer, and abandons it after an election timeout. This module waits for the result.
"""

from __future__ import annotations

import asyncio
import logging
from collections import deque
from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.raft.types import NOBODY, Message, MessageType
from raftkv.server.cluster.leader_rank import Ranking
from raftkv.server.errors import BadTransferee, NodeError, NotLeader, Stopped, TransferTooSlow

if TYPE_CHECKING:
    from raftkv.raft.rawnode import RawNode
    from raftkv.server.transport.links import Links

_log = logging.getLogger(__name__)

POLL_S: Final = 0.02
PIN_S: Final = 600.0
"""For this long, priorities do not undo a MoveLeader."""
MAX_LAG_TICKS: Final = 3
"""Writes wait while the target catches up. One that has what was committed this long ago counts as caught up."""

Moved: TypeAlias = Callable[[Any, "NodeError | None"], None]
"""moved(context, None) when the target has become leader, or moved(context, error)."""


class Leadership:
    def __init__(self, rawnode: RawNode, links: Links, schedule: Callable[[], None], timeout_s: float) -> None:
        self._rawnode = rawnode
        self._links = links
        self._committed: deque[int] = deque(maxlen=MAX_LAG_TICKS)
        """The commit index at each of the last ticks."""
        self._schedule = schedule
        self._timeout_s = timeout_s
        self._moves: list[tuple[float, int, Moved, Any]] = []
        """(deadline, target, callback, its context); bounded by the open requests."""
        self._pinned = NOBODY
        """The target of the last successful MoveLeader, while it leads and until `_pinned_until_s`."""
        self._pinned_until_s = 0.0

    def is_pinned(self) -> bool:
        """Whether an operator recently chose the current leader, with a request to this member."""
        return self._pinned != NOBODY

    def move(self, target: int, now: float, moved: Moved, context: Any) -> None:
        status = self._rawnode.status()
        if not self._rawnode.is_leader:
            moved(context, NotLeader())
        elif target == status.id:
            self._pinned, self._pinned_until_s = target, now + PIN_S
            moved(context, None)  # it is already the leader
        elif target == NOBODY or target not in status.conf_state.voters:
            moved(context, BadTransferee())
        else:
            self._rawnode.transfer_leader(target)
            self._schedule()
            self._pinned_until_s = now + PIN_S
            self._moves.append((now + self._timeout_s, target, moved, context))

    def on_leader(self, leader_id: int) -> None:
        arrived = [each for each in self._moves if each[1] == leader_id]
        self._moves = [each for each in self._moves if each[1] != leader_id]
        if arrived or leader_id != self._pinned:
            self._pinned = leader_id if arrived else NOBODY
        for _, _, moved, context in arrived:
            moved(context, None)

    def on_tick(self, now: float) -> None:
        self._committed.append(self._rawnode.committed)
        if now >= self._pinned_until_s:
            self._pinned = NOBODY
        late = [each for each in self._moves if now >= each[0]]
        if late:
            self._moves = [each for each in self._moves if now < each[0]]
            for _, _, moved, context in late:
                moved(context, TransferTooSlow())

    def fail_all(self) -> None:
        moves, self._moves = self._moves, []
        for _, _, moved, context in moves:
            moved(context, Stopped())

    async def transfer_before_stop(self, election_timeout_s: float) -> None:
        """Transfer leadership, and wait until the transfer is done or the core abandons it."""
        if self.start_transfer("before stopping") == NOBODY:
            return
        loop = asyncio.get_running_loop()
        until_s = loop.time() + election_timeout_s
        while self._rawnode.is_leader and loop.time() < until_s:
            await asyncio.sleep(POLL_S)

    def abdicate(self) -> list[Message]:
        """For a leader whose Ready loop has stopped, so that the core cannot transfer leadership. Returns the message
        that makes the voter with the longest log campaign now. If it loses, the election timeout applies."""
        status, candidates = self._rawnode.status(), self._candidates()
        if not candidates:
            return []
        # `next` includes the appends in flight, which arrive before this message.
        target = max(candidates, key=lambda each: status.progress[each].next)
        return [Message(MessageType.TIMEOUT_NOW, target, sender=status.id, term=status.term)]

    def start_transfer(self, reason: str, among: Collection[int] | None = None) -> int:
        """Start a transfer to the best voter, and return it. NOBODY: this member does not lead, or reaches none.
        `reason` completes the log message."""
        target = next((each for each in self._candidates() if among is None or each in among), NOBODY)
        if target != NOBODY:
            _log.info(f"transferring leadership {reason}", extra={"kv": {"to": f"{target:x}"}})
            self._rawnode.transfer_leader(target)
            self._schedule()
        return target

    def hand_over(self, reason: str) -> None:
        """Start a transfer if a voter offers to take over, and none is in flight."""
        if not self._rawnode.status().lead_transferee:
            self.start_transfer(reason, [each.peer_id for each in self._links if each.can_lead])

    def is_caught_up(self, match: int) -> bool:
        """Whether a voter whose log matches up to this index can take over without a noticeable pause."""
        return match >= (self._committed[0] if self._committed else self._rawnode.committed)

    def _candidates(self) -> list[int]:
        """As leader: the connected voters, best first."""
        if not self._rawnode.is_leader:
            return []
        status = self._rawnode.status()
        voters = status.conf_state.voters
        ranking = Ranking(status.id, self._links, voters)
        order = {}
        for link in self._links:
            if link.peer_id in voters and (since_s := self._links.connected_since(link.peer_id)) is not None:
                # A member may be connected but make no progress: its disk is full, or its responses are lost. It could
                # not take over, and meanwhile this leader would accept no writes.
                match = min(status.progress[link.peer_id].match, status.committed)
                order[link.peer_id] = (self.is_caught_up(match), ranking.of(link), match, -since_s)
        return sorted(order, key=order.__getitem__, reverse=True)
