"""A member that has just started need not wait a whole election timeout for a leader."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.raft import NOBODY

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.raft import RawNode

FIRST_LINK_S: Final = 5.0
"""A starting member waits this long for a connection to a peer; then it fast-forwards its election timer anyway."""


class FirstElection:
    def __init__(
        self,
        rawnode: RawNode,
        is_only_member: Callable[[], bool],
        started_s: float,
        election_ticks: int,
        *,
        enabled: bool,
        pre_vote: bool,
    ) -> None:
        """`enabled`: --initial-election-tick-advance."""
        self._rawnode = rawnode
        self._is_only_member = is_only_member
        self._started_s = started_s
        self._ticks_to_skip = election_ticks - 2
        self._pre_vote = pre_vote
        self._enabled = enabled
        self._fast_forwarded = False

    def start(self) -> None:
        """The only member of a cluster campaigns immediately: no other could win."""
        if self._enabled and self._is_only_member():
            self._rawnode.campaign()

    def on_peer_connected(self) -> None:
        """On the first connection, fast-forward the election timer: an existing leader would send a heartbeat soon."""
        if not self._fast_forwarded:
            self._fast_forwarded = True
            if self._enabled and self._rawnode.lead == NOBODY and not self._is_only_member():
                for _ in range(self._ticks_to_skip):
                    self._rawnode.tick()

    def on_tick(self, now: float) -> None:
        if not self._pre_vote and self._ticks_to_skip > 0:
            # A campaign would depose the leader, so its heartbeat keeps both ticks, however late the connection is.
            self._ticks_to_skip -= 1
        if not self._fast_forwarded and now - self._started_s >= FIRST_LINK_S:
            self.on_peer_connected()
