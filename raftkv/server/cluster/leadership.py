"""Transfers leadership: on a client's request (MoveLeader), or before the leader stops or is removed.

The core performs the transfer, and abandons it after an election timeout. This module waits for the result.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.raft import NOBODY, Message, MessageType
from raftkv.server.errors import BadTransferee, NodeError, NotLeader, Stopped, TransferTooSlow

if TYPE_CHECKING:
    from raftkv.raft import RawNode

POLL_S: Final = 0.02
PIN_S: Final = 600.0
"""For this long, priorities do not undo a MoveLeader."""

Moved: TypeAlias = Callable[[Any, "NodeError | None"], None]
"""moved(context, None) when the target has become leader, or moved(context, error)."""


class Leadership:
    def __init__(
        self,
        rawnode: RawNode,
        connected_since: Callable[[int], float | None],
        schedule: Callable[[], None],
        timeout_s: float,
        preference: Callable[[int], int],
    ) -> None:
        """`preference`: see `Links.preference`."""
        self._preference = preference
        self._rawnode = rawnode
        self._connected_since = connected_since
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
        if not self.start_transfer():
            return
        loop = asyncio.get_running_loop()
        until_s = loop.time() + election_timeout_s
        while self._rawnode.is_leader and loop.time() < until_s:
            await asyncio.sleep(POLL_S)

    def abdicate(self) -> list[Message]:
        """For a leader whose Ready loop has stopped, so that the core cannot transfer leadership. Returns the message
        that makes the voter with the longest log campaign now. If it loses, the election timeout applies."""
        status = self._rawnode.status()
        voters, progress = status.conf_state.voters, status.progress
        others = [each for each in voters if each != status.id and self._connected_since(each) is not None]
        if not self._rawnode.is_leader or not others:
            return []
        # `next` includes the appends in flight, which arrive before this message.
        target = max(others, key=lambda each: (progress[each].next, self._preference(each), progress[each].match, each))
        return [Message(MessageType.TIMEOUT_NOW, target, sender=status.id, term=status.term)]

    def start_transfer(self) -> bool:
        """Start a transfer to a voter, preferring one that has all committed entries, then the highest priority, then
        the oldest connection. Returns False if this member is not the leader, or can reach no other voter."""
        status = self._rawnode.status()
        others = [each for each in status.conf_state.voters if each != status.id]
        since = {each: since_s for each in others if (since_s := self._connected_since(each)) is not None}
        if not self._rawnode.is_leader or not since:
            return False
        # A member may be connected but make no progress: its disk is full, or its responses are lost. It could not take
        # over, and meanwhile this leader would reject all writes.
        lags = {each: status.progress[each].match < status.committed for each in since}
        target = min(since, key=lambda each: (lags[each], -self._preference(each), since[each], each))
        self._rawnode.transfer_leader(target)
        self._schedule()
        return True
