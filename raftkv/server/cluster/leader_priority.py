"""As leader, transfers leadership to a voter with a higher --leader-priority once that voter has proved stable.

Members learn each other's priority and health from probes. Nothing is stored, and no vote depends on a priority, so any
voter still leads if it must.
"""

from __future__ import annotations

import logging
from collections import deque
from typing import TYPE_CHECKING, Final

from raftkv.server.transport.link import PROBE_INTERVAL_S

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from raftkv.config import Config
    from raftkv.raft import RawNode
    from raftkv.server.transport import Link

_log = logging.getLogger(__name__)

STABLE_ELECTION_TIMEOUTS: Final = 10
MIN_STABLE_S: Final = 3 * PROBE_INTERVAL_S
"""A voter must be healthy and caught up for the longer of these, without interruption."""
MAX_BACKOFF: Final = 32
"""That time doubles with each transfer to the same voter, up to this factor: it failed to take over, or to stay."""
MAX_LAG_TICKS: Final = 3
"""Writes wait while the target catches up, so a transfer starts only when it is this close."""


class LeaderPriority:
    def __init__(self, core: RawNode, links: Iterable[Link], is_pinned: Callable[[], bool], config: Config) -> None:
        """`is_pinned`: see `Leadership.is_pinned`."""
        self._core = core
        self._links = links
        self._is_pinned = is_pinned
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
        preferred = [each for each in self._links if self._is_preferred(each)]
        if not preferred or not self._core.is_leader or self._is_pinned() or any(each.pins for each in self._links):
            self._healthy_since_s.clear()
            return
        status = self._core.status()
        self._backoff = {each: backoff for each, backoff in self._backoff.items() if now < backoff[1]}
        match = {each: status.progress[each].match for each in status.conf_state.voters}
        healthy = [each for each in preferred if match.get(each.peer_id, -1) >= self._committed[0]]
        self._healthy_since_s = {each.peer_id: self._healthy_since_s.get(each.peer_id, now) for each in healthy}
        stable = [each for each in healthy if self._is_stable(each.peer_id, now)]
        if stable and not status.lead_transferee and self._core.can_change_conf:
            target = max(stable, key=lambda each: (each.leader_priority, match[each.peer_id], each.peer_id))
            if match[target.peer_id] >= list(self._committed)[-MAX_LAG_TICKS:][0]:
                self._transfer(target, now)

    def _is_preferred(self, link: Link) -> bool:
        return link.leader_priority > self._priority and link.can_lead

    def _factor(self, voter: int) -> int:
        return self._backoff[voter][0] if voter in self._backoff else 1

    def _is_stable(self, voter: int, now: float) -> bool:
        return now - self._healthy_since_s[voter] >= self._factor(voter) * self._stable_s

    def _transfer(self, target: Link, now: float) -> None:
        voter = target.peer_id
        self._backoff[voter] = (min(2 * self._factor(voter), MAX_BACKOFF), now + 2 * MAX_BACKOFF * self._stable_s)
        self._healthy_since_s.clear()
        fields = {"to": f"{voter:x}", "priority": target.leader_priority, "own_priority": self._priority}
        _log.info("transferring leadership to a member with a higher priority", extra={"kv": fields})
        self._core.transfer_leader(voter)
