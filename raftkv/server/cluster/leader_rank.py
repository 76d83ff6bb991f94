"""The one rule that ranks candidates for leadership, for every transfer and for early elections.

It uses what members report in probes, which may be a few seconds old. No vote depends on it.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, NamedTuple

if TYPE_CHECKING:
    from collections.abc import Collection

    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links


class Rank(NamedTuple):
    """Compared field by field. The greater one is the better leader."""

    is_healthy: bool
    reach: tuple[int, int]
    """How many voters it could serve, and how many members."""
    priority: int


class Ranking:
    """The ranks at one moment."""

    def __init__(self, own_id: int, links: Links, voters: Collection[int], without: Collection[int] = ()) -> None:
        """`without`: members that are gone, although peers may still report a link to them."""
        self._voters = voters
        self._members = frozenset({own_id, *(each.peer_id for each in links)}).difference(without)
        self._own_reach = self._members & {own_id, *(each.peer_id for each in links if each.is_mutual)}

    def own(self, priority: int, *, is_healthy: bool) -> Rank:
        return Rank(is_healthy, self._count(self._own_reach), priority)

    def of(self, link: Link) -> Rank:
        return Rank(link.can_lead and link.is_mutual, self._count(self._reach(link)), link.leader_priority)

    def would_strand(self, link: Link) -> bool:
        """Whether that peer cannot reach some member that this one reaches."""
        return not self._own_reach <= self._reach(link)

    def _reach(self, link: Link) -> frozenset[int]:
        # Until a peer has reported its links, they count neither for it nor against it.
        return self._own_reach if link.reaches is None else self._members & {link.peer_id, *link.reaches}

    def _count(self, reach: frozenset[int]) -> tuple[int, int]:
        return len(reach.intersection(self._voters)), len(reach)
