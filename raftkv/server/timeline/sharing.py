"""Gives events to the peers, so that they last as long as any member runs."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.pb import peer_pb2
from raftkv.server.transport.protocol import SHARE_EVENTS

if TYPE_CHECKING:
    from collections.abc import Iterable

    from raftkv.server.timeline.events import Events
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.links import Links


class Sharing:
    """A peer gets all events on each new connection, and then those that this member witnesses. No call is repeated:
    one that is lost was lost with its connection."""

    def __init__(self, events: Events, links: Links) -> None:
        self._events = events
        self._links = links
        self._connected_since_s: dict[int, float | None] = {}
        """By peer, as of the last tick."""

    def on_tick(self, _now: float) -> None:
        ready = self._ready_links()
        for link in ready:
            if link.connected_since_s != self._connected_since_s.get(link.peer_id):
                _send(link, self._events.all())
        self._connected_since_s = {link.peer_id: link.connected_since_s for link in ready}

    def on_added(self, event: peer_pb2.WitnessedEvent) -> None:
        """Does not wait for a tick, because this process may be about to end."""
        for link in self._ready_links():
            _send(link, [event])

    def _ready_links(self) -> list[Link]:
        """Only a probe on this connection tells what the peer's clock says now."""
        return [link for link in self._links if link.is_connected and link.says_it_leads is not None]


def _send(link: Link, events: Iterable[peer_pb2.WitnessedEvent]) -> None:
    request = peer_pb2.ShareEventsRequest(events=events)
    for each in request.events:
        each.time += round(link.clock_ahead_s or 0)  # in whole seconds, so that clocks that agree change nothing
    link.notify(SHARE_EVENTS, request.SerializeToString())
