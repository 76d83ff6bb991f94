"""Starts an election before the election timeout when the leader's process is evidently gone.

The evidence is that the leader's stream to this member has closed, and that since then either

- its port has refused a connection, or a proxy has closed one unanswered, and it has not connected again, or
- it has been reached over a new connection, and says that it does not lead: it was restarted.

Each voter gives up its leader only on its own evidence, and a pre-vote needs a majority of them. Safety does not depend
on any of this. See docs/internals/design.md.
"""

from __future__ import annotations

import logging
from dataclasses import dataclass
from typing import TYPE_CHECKING, Final

from raftkv.raft.types import NOBODY
from raftkv.server.cluster.leader_rank import Ranking

if TYPE_CHECKING:
    import asyncio
    from collections.abc import Callable

    from raftkv.config.model import Config
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links

_log = logging.getLogger(__name__)

CHECKS_PER_HEARTBEAT: Final = 10
GRACE_HEARTBEATS: Final = 1.5
GRACE_ROUND_TRIPS: Final = 4
"""A live leader redials at its next tick, and needs these round trips for TCP, TLS, HTTP/2 and its stream."""
TURN_HEARTBEATS: Final = 0.5
TURN_ROUND_TRIPS: Final = 2
"""A voter's turn is long enough for its pre-vote, an fsync, and the delivery of its vote requests."""


@dataclass(slots=True)
class _Suspicion:
    leader: int
    since_s: float
    term: int
    """As of the last check."""
    redial_s: float
    turn_s: float = 0.0
    """The length of each voter's turn. 0 until this member has given up the leader."""
    campaign_s: float = 0.0
    """When this member's next turn begins."""


class Failover:
    def __init__(
        self,
        raft: RaftNode,
        links: Links,
        hears_from: Callable[[int], bool],
        can_lead: Callable[[], bool],
        config: Config,
    ) -> None:
        """`hears_from`: whether that member has a stream of messages open to this one. `can_lead`: what this member
        tells its peers."""
        self._can_lead = can_lead
        self._raft = raft
        self._core = raft.core
        self._links = links
        self._hears_from = hears_from
        self._priority = config.leader_priority
        self._heartbeat_s = config.heartbeat_interval_ms / 1000
        self._election_timeout_s = config.election_timeout_ms / 1000
        self._suspicion: _Suspicion | None = None
        self._timer: asyncio.TimerHandle | None = None

    def on_disconnected(self, member_id: int) -> None:
        """The last stream from that member has closed."""
        if member_id == self._core.lead and self._raft.member_id in self._raft.voters():
            now = self._raft.loop.time()
            self._suspicion = _Suspicion(member_id, now, self._core.term, redial_s=now)
            self._check_after(0.0)

    def stop(self) -> None:
        self._suspicion = None
        if self._timer is not None:
            self._timer.cancel()

    def _check_after(self, delay_s: float) -> None:
        if self._timer is not None:
            self._timer.cancel()
        self._timer = self._raft.loop.call_later(delay_s, self._check)

    def _check(self) -> None:
        suspicion, now = self._suspicion, self._raft.loop.time()
        link = None if suspicion is None else self._links.get(suspicion.leader)
        if suspicion is None or link is None or self._is_over(suspicion, now):
            self._suspicion = None
            return
        self._check_after(self._heartbeat_s / CHECKS_PER_HEARTBEAT)
        if link.up:
            link.ask_for_leader()
        elif link.refused_s < suspicion.since_s and now >= suspicion.redial_s:
            # The first attempt is immediate, because a container's address vanishes soon after its process.
            suspicion.redial_s = now + (now - suspicion.since_s)
            link.connect_now()
        if self._is_gone(link, suspicion.since_s, now) and self._has_kept_quorum(suspicion):
            try:
                self._take_turns(suspicion, now)
            except Exception as failure:
                self._raft.lifecycle.fail(failure)

    def _is_over(self, suspicion: _Suspicion, now: float) -> bool:
        """There is a leader again, or the election timer takes over."""
        core = self._core
        if self._raft.lifecycle.stopped.done() or now - suspicion.since_s >= self._election_timeout_s:
            return True
        return core.lead != NOBODY and (bool(suspicion.turn_s) or core.term != suspicion.term)

    def _is_gone(self, leader: Link, since_s: float, now: float) -> bool:
        if leader.up_since_s is not None:
            return leader.up_since_s >= since_s and leader.says_it_leads is False
        grace_s = GRACE_HEARTBEATS * self._heartbeat_s + GRACE_ROUND_TRIPS * leader.min_rtt_s
        return leader.refused_s >= since_s and now - since_s >= grace_s and not self._hears_from(leader.peer_id)

    def _has_kept_quorum(self, suspicion: _Suspicion) -> bool:
        """If the other connections broke too, the network has failed and not the leader. They may well come back before
        the leader's."""
        kept = [each for each in self._survivors(suspicion) if (each.up_since_s or 0.0) < suspicion.since_s]
        return 1 + len(kept) > len(self._raft.voters()) // 2

    def _survivors(self, suspicion: _Suspicion) -> list[Link]:
        """The links to the other voters that are still there."""
        voters = self._raft.voters()
        return [each for each in self._links if each.up and each.peer_id != suspicion.leader and each.peer_id in voters]

    def _take_turns(self, suspicion: _Suspicion, now: float) -> None:
        """The voters campaign one after the other, by rank and then by id, until one has won. A turn passes without
        effect if the voter's log is too short, or the others lack the evidence so far."""
        core, others = self._core, self._survivors(suspicion)
        ranking = Ranking(self._raft.member_id, self._links, self._raft.voters(), without=(suspicion.leader,))
        own = (ranking.own(self._priority, is_healthy=self._can_lead()), -self._raft.member_id)
        rank = sum((ranking.of(each), -each.peer_id) > own for each in others)
        if not suspicion.turn_s:
            _log.warning(
                "leader is gone, starting an election early", extra={"kv": {"leader": f"{suspicion.leader:x}"}}
            )
            rtt_s = max((each.min_rtt_s for each in others), default=0.0)
            suspicion.turn_s = TURN_HEARTBEATS * self._heartbeat_s + TURN_ROUND_TRIPS * rtt_s
            # The first voter waits too, because the others reach this point a little earlier or later.
            suspicion.campaign_s = now + (rank + 0.25) * suspicion.turn_s
            core.forget_leader()
            self._raft.wake()
        if core.term != suspicion.term:
            # An election is in progress. Its votes may be split, or wait for slow disks, so each gets more time.
            suspicion.term = core.term
            suspicion.turn_s *= 2
            suspicion.campaign_s = now + (rank + 2) * suspicion.turn_s
        elif core.status().saves_in_flight:
            suspicion.campaign_s += 2 * self._heartbeat_s / CHECKS_PER_HEARTBEAT  # the next disk may take as long again
        elif now >= suspicion.campaign_s:
            suspicion.campaign_s = now + (1 + len(others)) * suspicion.turn_s
            core.pre_campaign()
            self._raft.wake()
