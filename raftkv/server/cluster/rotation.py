"""Decides whether this member is *out of rotation*: whether it closes its client ports, so that clients use the others.

It is while it cannot apply entries and a majority of the voters can, and afterwards until it has caught up. Without
such a majority no member would serve its clients better, so it keeps them. That includes a member that is partitioned,
which cannot know.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport.links import Links

_log = logging.getLogger(__name__)

CATCHING_UP: Final = "this member is catching up"


class Rotation:
    def __init__(self, raft: RaftNode, links: Links) -> None:
        self._raft = raft
        self._links = links
        self._is_behind = False
        """This member could not apply entries, and has not caught up since."""
        self.why_out = ""
        """Why this member is out of rotation. Empty while it is not."""

    def update(self, obstacle: str) -> None:
        """`obstacle`: why this member cannot apply entries; empty if it can."""
        self._is_behind = bool(obstacle) or (self._is_behind and not self._has_caught_up())
        was_out = bool(self.why_out)
        is_out = self._is_behind and self._can_others_serve()
        reason = obstacle or CATCHING_UP
        self.why_out = f"{reason}, so it has closed its client ports" if is_out else ""
        if is_out and not was_out:
            _log.warning(
                "closing the client ports, so that clients use the other members", extra={"kv": {"reason": reason}}
            )
        elif was_out and not is_out:
            _log.info("reopening the client ports")

    def _has_caught_up(self) -> bool:
        """Compares with the leader's log, since the local commit index never exceeds the entries that have arrived."""
        core = self._raft.core
        leader = self._links.get(core.lead)
        return core.is_leader or (leader is not None and core.applied >= leader.last_index)

    def _can_others_serve(self) -> bool:
        voters = self._raft.voters()
        assert self._is_behind, "otherwise this member would count too"
        return 2 * sum(link.can_apply for link in self._links if link.peer_id in voters) > len(voters)
