"""Records when this member lost and regained each peer, and tells the records of all members in a few sentences."""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb.peer_pb2 import WitnessedEvent
from raftkv.server.timeline.events import LINK
from raftkv.server.timeline.witness import name_of

if TYPE_CHECKING:
    from raftkv.server.timeline.events import Events
    from raftkv.server.transport.links import Links
    from raftkv.state.membership.members import Member, Members

TOGETHER_S: Final = 3.0
"""The records of one fault differ by up to this much: links probe and reconnect each at its own pace."""
_PREDICATES: Final = {
    WitnessedEvent.LOST: ("lost contact with {}", "lost contact with {}"),
    WitnessedEvent.FLAPPING: ("keeps losing contact with {}", "keep losing contact with {}"),
    WitnessedEvent.REGAINED: ("reaches {} again", "reach {} again"),
}
"""For one subject, and for several."""


class Contacts:
    """A peer that was never reached is not lost. A flapping link counts as lost until it is stable again."""

    def __init__(self, events: Events, links: Links, members: Members) -> None:
        self._events = events
        self._links = links
        self._members = members
        self._disconnects: dict[int, int] = {}
        """By peer, as of the last tick."""

    def on_tick(self, now: float) -> None:
        for link in self._links:
            peer = self._members.get(link.peer_id)
            if peer is None:
                continue
            is_flapping = link.fault == "unstable"
            if link.disconnects > self._disconnects.get(peer.id, 0) and not self._events.is_lost(peer.id):
                self._add(peer, WitnessedEvent.FLAPPING if is_flapping else WitnessedEvent.LOST, link.lost_time_s)
            if link.up_since_s is not None and not is_flapping and self._events.is_lost(peer.id):
                self._add(peer, WitnessedEvent.REGAINED, time.time() - (now - link.up_since_s))
        self._disconnects = {link.peer_id: link.disconnects for link in self._links}

    def _add(self, peer: Member, contact: WitnessedEvent.Contact.ValueType, time_s: float) -> None:
        self._events.add_contact(peer.id, contact, time_s, _PREDICATES[contact][0].format(name_of(peer)))


class _Sentence(NamedTuple):
    time_s: float
    contact: WitnessedEvent.Contact.ValueType
    witnesses: frozenset[int]
    peers: frozenset[int]


def sentences(records: Iterable[WitnessedEvent], name: Callable[[int], str]) -> Iterator[WitnessedEvent]:
    """Joins the members that lost or regained one peer together, and then the peers that have the same such members."""
    single = [
        _Sentence(each.time, each.contact, frozenset({each.witness}), frozenset({each.peer}))
        for each in sorted(records, key=lambda each: each.time)
        if each.contact in _PREDICATES  # a later release may know more
    ]
    for each in _joined(_joined(single, lambda each: each.peers), lambda each: each.witnesses):
        predicate = _PREDICATES[each.contact][len(each.witnesses) > 1].format(_listed(map(name, each.peers)))
        yield WitnessedEvent(time=each.time_s, kind=LINK, text=f"{_listed(map(name, each.witnesses))} {predicate}.")


def _joined(parts: list[_Sentence], common: Callable[[_Sentence], Hashable]) -> list[_Sentence]:
    """A sentence has the time of its first part, so it does not move when later ones arrive."""
    joined: list[_Sentence] = []
    latest: dict[Hashable, int] = {}  # -> position in `joined`
    for part in parts:
        subject = part.contact, common(part)
        if subject in latest:
            first = joined[latest[subject]]
            is_repeated = first.witnesses & part.witnesses and first.peers & part.peers
            if part.time_s - first.time_s <= TOGETHER_S and not is_repeated:
                witnesses, peers = first.witnesses | part.witnesses, first.peers | part.peers
                joined[latest[subject]] = first._replace(witnesses=witnesses, peers=peers)
                continue
        latest[subject] = len(joined)
        joined.append(part)
    return joined


def _listed(names: Iterable[str]) -> str:
    *others, last = sorted(names)
    return f"{', '.join(others)} and {last}" if others else last
