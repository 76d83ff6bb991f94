"""Decides whether this member takes itself out of its clients' rotation.

It does while it cannot apply entries and a majority of the voters can, and afterwards until it has caught up. Without
such a majority no member would serve its clients better, so it keeps them. That includes a member that is partitioned,
which cannot know.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport import Links

_log = logging.getLogger(__name__)

CATCHING_UP: Final = "this member is catching up"


class Rotation:
    def __init__(self, raft: RaftNode, links: Links) -> None:
        self._raft = raft
        self._links = links
        self._is_behind = False
        """It could not apply entries, and has not caught up since."""
        self.why_out = ""
        """Empty while it is in rotation."""

    def update(self, obstacle: str) -> None:
        """`obstacle`: why this member cannot apply entries; empty if it can."""
        self._is_behind = bool(obstacle) or (self._is_behind and not self._has_caught_up())
        was_out = bool(self.why_out)
        is_out = self._is_behind and self._can_others_serve()
        self.why_out = f"{obstacle or CATCHING_UP}, so it sends its clients to the others" if is_out else ""
        if is_out and not was_out:
            _log.warning("sending clients to the other members", extra={"kv": {"reason": obstacle or CATCHING_UP}})
        elif was_out and not is_out:
            _log.info("accepting clients again")

    def _has_caught_up(self) -> bool:
        """Its own commit index cannot tell: it never exceeds the entries that have arrived."""
        core = self._raft.core
        leader = self._links.get(core.lead)
        return core.is_leader or (leader is not None and core.applied >= leader.last_index)

    def _can_others_serve(self) -> bool:
        voters = self._raft.voters()
        return 2 * sum(link.can_apply for link in self._links if link.peer_id in voters) > len(voters)
