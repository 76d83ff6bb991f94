"""A member that has just started need not wait a whole election timeout for a leader."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.raft.types import NOBODY

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.server.consensus.raft_node import RaftNode

FIRST_LINK_S: Final = 5.0
"""A starting member waits this long for a connection to a peer; then it fast-forwards its election timer anyway."""


class FirstElection:
    def __init__(self, raft: RaftNode, config: Config) -> None:
        self._rawnode = raft.core
        self._is_only_member = raft.is_only_member
        self._started_s = raft.loop.time()
        self._ticks_to_skip = config.election_ticks - 2
        self._pre_vote = config.pre_vote
        self._enabled = config.initial_election_tick_advance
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
