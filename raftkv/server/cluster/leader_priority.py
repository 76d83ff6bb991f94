"""As leader, transfers leadership to a voter that outranks this member, once that voter has proved stable.

It does so if it reaches more members, or the same ones with a higher --leader-priority. Each transfer raises the
leader's rank, so leadership comes to rest as soon as the network does.
"""

from __future__ import annotations

from collections import deque
from typing import TYPE_CHECKING, Final

from raftkv.server.cluster.leader_rank import Ranking
from raftkv.server.transport.bulk import PROBE_INTERVAL_S

if TYPE_CHECKING:
    from raftkv.config.model import Config
    from raftkv.raft.rawnode import RawNode
    from raftkv.server.cluster.leadership import Leadership
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links

STABLE_ELECTION_TIMEOUTS: Final = 10
MIN_STABLE_S: Final = 3 * PROBE_INTERVAL_S
"""A voter must outrank the leader and keep up for the longer of these, without interruption."""
MAX_BACKOFF: Final = 32
"""That time doubles with each transfer to the same voter, up to this factor: it failed to take over, or to stay."""


class LeaderPriority:
    def __init__(self, core: RawNode, links: Links, leadership: Leadership, config: Config) -> None:
        self._core = core
        self._links = links
        self._leadership = leadership
        self._priority = config.leader_priority
        self._stable_s = max(STABLE_ELECTION_TIMEOUTS * config.election_timeout_ms / 1000, MIN_STABLE_S)
        self._committed: deque[int] = deque(maxlen=config.election_ticks)
        """The commit index at each tick of the last election timeout."""
        self._healthy_since_s: dict[int, float] = {}
        self._backoff: dict[int, tuple[int, float]] = {}
        """Voter -> the factor for its next wait, and when that is forgotten."""

    @property
    def keeps_up(self) -> bool:
        """This member has applied what was committed an election timeout ago."""
        return not self._committed or self._core.applied >= self._committed[0]

    def on_tick(self, now: float) -> None:
        self._committed.append(self._core.committed)
        if not self._core.is_leader:
            self._healthy_since_s.clear()
            return
        status = self._core.status()
        ranking = Ranking(status.id, self._links, status.conf_state.voters)
        preferred = [each for each in self._links if self._is_preferred(each, ranking)]
        self._backoff = {each: backoff for each, backoff in self._backoff.items() if now < backoff[1]}
        match = {each: status.progress[each].match for each in status.conf_state.voters}
        healthy = [each for each in preferred if match.get(each.peer_id, -1) >= self._committed[0]]
        self._healthy_since_s = {each.peer_id: self._healthy_since_s.get(each.peer_id, now) for each in healthy}
        stable = [each for each in healthy if self._is_stable(each.peer_id, now)]
        if stable and not status.lead_transferee and self._core.can_change_conf:
            target = max(stable, key=lambda each: (ranking.of(each), match[each.peer_id], each.peer_id))
            if self._leadership.is_caught_up(match[target.peer_id]):
                self._transfer(target, ranking, now)

    def _reaches_more(self, link: Link, ranking: Ranking) -> bool:
        return ranking.of(link).reach > ranking.own(self._priority, is_healthy=True).reach

    def _is_preferred(self, link: Link, ranking: Ranking) -> bool:
        if ranking.of(link) <= ranking.own(self._priority, is_healthy=True):
            return False
        is_pinned = self._leadership.is_pinned() or any(each.pins for each in self._links)
        return self._reaches_more(link, ranking) or not (is_pinned or ranking.would_strand(link))

    def _factor(self, voter: int) -> int:
        return self._backoff[voter][0] if voter in self._backoff else 1

    def _is_stable(self, voter: int, now: float) -> bool:
        return now - self._healthy_since_s[voter] >= self._factor(voter) * self._stable_s

    def _transfer(self, target: Link, ranking: Ranking, now: float) -> None:
        voter = target.peer_id
        self._backoff[voter] = (min(2 * self._factor(voter), MAX_BACKOFF), now + 2 * MAX_BACKOFF * self._stable_s)
        self._healthy_since_s.clear()
        why = "that reaches more members" if self._reaches_more(target, ranking) else "with a higher priority"
        self._leadership.start_transfer(f"to a member {why}", (voter,))
