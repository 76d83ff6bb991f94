"""Finds out whether this member has committed other entries than the majority.

Raft rules that out, unless a member has forgotten what it acknowledged, as after the rollback of a virtual machine. The
minority may then have the only copy of acknowledged writes, so it must not be repaired. A state hash cannot tell this
from a faulty disk, and the logs may have dropped the entries. So the members' lineages are compared.
"""

from __future__ import annotations

import asyncio
import logging
from typing import TYPE_CHECKING, Final

from raftkv.server.errors import Diverged
from raftkv.server.integrity.hash_vote import fetch_state_hashes, report_diverged
from raftkv.state.apply.lineage import Lineage

if TYPE_CHECKING:
    from collections.abc import Callable, Iterable

    from raftkv.server.consensus.raft_node import RaftNode
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links
    from raftkv.state.apply.applier import Applier

_log = logging.getLogger(__name__)

MIN_INTERVAL_S: Final = 1.0
"""Between two comparisons. A leader repeats a conflicting append with every heartbeat."""


class Histories:
    def __init__(self, raft: RaftNode, applier: Applier, links: Links, record_conflict: Callable[[int], str]) -> None:
        """`record_conflict(index)` keeps this member from starting again, and returns the text for the operator."""
        self._raft = raft
        self._applier = applier
        self._links = links
        self._record_conflict = record_conflict
        self._is_comparing = False

    def suspect(self) -> None:
        """A peer may have committed other entries. The one that contradicts the majority stops."""
        if not self._is_comparing and not self._raft.lifecycle.stopped.done():
            self._is_comparing = True
            self._raft.lifecycle.spawn(self._decide())

    async def _decide(self) -> None:
        conflicts, voters = await self.conflicts(self._links), self._raft.voters()
        if sum(each in conflicts for each in voters) > len(voters) // 2:
            await self.stop(min(conflicts.values()))
        elif conflicts:
            fields = {"members": [f"{each:x}" for each in conflicts], "index": min(conflicts.values())}
            _log.error(
                "peers have committed other entries than this member. Start any member that is down, so that a "
                "majority can decide",
                extra={"kv": fields},
            )
            # Only followers notice a conflict, so a leader has to be told.
            links = [link for link in self._links if link.peer_id in conflicts]
            await asyncio.gather(*(report_diverged([each], each.peer_id, conflicts[each.peer_id]) for each in links))
        await asyncio.wait((self._raft.lifecycle.stopped,), timeout=MIN_INTERVAL_S)
        self._is_comparing = False

    async def conflicts(self, links: Iterable[Link]) -> dict[int, int]:
        """Peer -> an index at which it has applied another entry. Only to explain a difference in logs or hashes."""
        peers = list(links)
        found = await asyncio.gather(*map(self._ask, peers))
        return {peer.peer_id: at for peer, at in zip(peers, found, strict=True) if at}

    async def _ask(self, link: Link) -> int:
        if (theirs := await fetch_state_hashes(link)) is None:
            return 0
        position = (theirs.applied_index, theirs.applied_term)
        return self._conflict(Lineage(inherited=theirs.lineage), position, is_suspected=True)

    def _conflict(self, lineage: Lineage, position: tuple[int, int], *, is_suspected: bool) -> int:
        applier = self._applier
        return applier.lineage.conflict((applier.index, applier.term), lineage, position, is_suspected=is_suspected)

    def stop_if_contradicted(self, lineage: Lineage, position: tuple[int, int]) -> bool:
        """By the store in a leader's snapshot, which has applied the entry at that (index, term)."""
        if index := self._conflict(lineage, position, is_suspected=False):
            self._raft.lifecycle.spawn(self.stop(index))
        return bool(index)

    async def stop(self, index: int) -> None:
        """The majority has committed another entry at this index. The peers raise the CORRUPT alarm."""
        text = self._record_conflict(index)
        await report_diverged(self._links, self._raft.member_id, index)
        self._raft.lifecycle.end(Diverged(text))
