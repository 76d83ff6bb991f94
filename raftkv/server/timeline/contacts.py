"""Records when this member lost and regained each peer, and tells the records of all members in a few sentences."""

from __future__ import annotations

import time
from collections.abc import Callable, Hashable, Iterable, Iterator
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.pb.peer_pb2 import WitnessedEvent
from raftkv.server.timeline.events import LINK
from raftkv.server.timeline.witness import name_of
from raftkv.server.transport.bulk import PROBE_INTERVAL_S

if TYPE_CHECKING:
    from raftkv.server.timeline.events import Events
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links
    from raftkv.server.transport.service import PeerService
    from raftkv.state.membership.members import Member, Members

SILENT_S: Final = 2.5 * PROBE_INTERVAL_S
"""Two probes are missing. This is less than the timeout for a report, so by then the peers say that it is silent."""
_PAUSE_S: Final = 1.5 * PROBE_INTERVAL_S
"""After a shorter gap between ticks, a working peer cannot seem silent."""
TOGETHER_S: Final = 1.5 * PROBE_INTERVAL_S
"""The records of one fault differ by up to this much: each link probes at its own pace."""
_PREDICATES: Final = {
    WitnessedEvent.LOST: ("lost contact with {}", "lost contact with {}"),
    WitnessedEvent.FLAPPING: ("keeps losing contact with {}", "keep losing contact with {}"),
    WitnessedEvent.REGAINED: ("reaches {} again", "reach {} again"),
}
"""For one subject, and for several."""


class Contacts:
    """A peer that was never reached is not lost. A flapping link stays so until it is stable again, up or down."""

    def __init__(self, events: Events, links: Links, service: PeerService, members: Members, now: float) -> None:
        self._events = events
        self._links = links
        self._service = service
        self._members = members
        self._disconnects: dict[int, int] = {}
        """By peer, as of the last tick."""
        self._ticked_s = self._awake_since_s = now
        """A member that was paused cannot tell who was silent meanwhile."""

    def is_silent(self, link: Link, now: float) -> bool:
        """Whether the peer's connections to this member are open, but nothing arrives on them."""
        since_s = now - SILENT_S - link.median_rtt_s
        has_listened = self._awake_since_s <= since_s and now - self._ticked_s < _PAUSE_S
        is_open = self._service.hears_from(link.peer_id)
        return has_listened and is_open and not self._service.has_heard_since(link.peer_id, since_s)

    def on_tick(self, now: float) -> None:
        if now - self._ticked_s >= _PAUSE_S:
            self._awake_since_s = now
        self._ticked_s = now
        for link in self._links:
            if (peer := self._members.get(link.peer_id)) and (news := self._news(link, now)):
                self._add(peer, *news)
        self._disconnects = {link.peer_id: link.disconnects for link in self._links}

    def _news(self, link: Link, now: float) -> tuple[WitnessedEvent.Contact.ValueType, float] | None:
        """What has happened since the last record, and its Unix time."""
        last, to_unix_s = self._events.last_contact(link.peer_id), time.time() - now
        is_flapping, lost_time_s = link.fault == "unstable", max(link.lost_time_s, self._awake_since_s + to_unix_s)
        if last.contact == WitnessedEvent.REGAINED:
            if link.disconnects > self._disconnects.get(link.peer_id, 0):
                return WitnessedEvent.FLAPPING if is_flapping else WitnessedEvent.LOST, lost_time_s
            if link.up and self.is_silent(link, now):
                return WitnessedEvent.LOST, time.time() - SILENT_S - link.median_rtt_s
        elif is_flapping:
            return None
        elif link.up_since_s is None:
            if last.contact == WitnessedEvent.FLAPPING and link.disconnects:
                return WitnessedEvent.LOST, lost_time_s
        elif self._service.has_heard_since(link.peer_id, now - PROBE_INTERVAL_S):
            up_time_s = link.up_since_s + to_unix_s
            return WitnessedEvent.REGAINED, up_time_s if up_time_s > last.time else time.time()
        return None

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
    """A sentence has the time of its first part."""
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
