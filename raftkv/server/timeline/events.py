"""The events that a member knows, and how those of all members merge into one list.

To add a kind of event, call `Events.add` where it happens. The API and the console show any kind.

A member keeps the first copy of a record that it gets, with the time by its own clock. So the time holds when the
witness is gone, or its clock is corrected.
"""

from __future__ import annotations

import time
from collections import Counter
from copy import copy
from typing import TYPE_CHECKING, Final

from raftkv.pb.peer_pb2 import WitnessedEvent
from raftkv.server.hooks import Hook

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_PER_KIND: Final = 20
"""Each kind and each link has its own limit, so that frequent backups do not displace the last election."""
MAX_SERIES: Final = 200
"""Enough for nine members. Those of removed members would otherwise add up."""
MAX_TEXT_CHARS: Final = 300
LINK: Final = "link"
_NEVER_LOST: Final = WitnessedEvent(contact=WitnessedEvent.REGAINED)


class Events:
    def __init__(self, own_id: int, own_name: str) -> None:
        self._own_id = own_id
        self._own_name = own_name
        self._count = 0
        self._series: dict[tuple[int, str, int], list[WitnessedEvent]] = {}
        """By witness, kind and peer; the oldest first."""
        self.added: Final[Hook[[WitnessedEvent]]] = Hook()
        """With each event that this member has witnessed itself."""

    def add(self, kind: str, predicate: str, key: str = "") -> None:
        """Record something about this member. Its name is the subject: `add("start", "started")`."""
        self._record(WitnessedEvent(time=time.time(), kind=kind, key=key), f"{self._own_name} {predicate}")

    def add_applied(self, kind: str, text: str, key: str, indexes: tuple[int, int]) -> None:
        """Record what one of the Raft entries between these indexes did. Another member may do so too."""
        event = WitnessedEvent(time=time.time(), kind=kind, key=key, first_index=indexes[0], last_index=indexes[1])
        self._record(event, text)

    def add_contact(
        self, peer_id: int, contact: WitnessedEvent.Contact.ValueType, time_s: float, predicate: str
    ) -> None:
        # The last record is the state of the link. Any in the future date from before the clock was set back.
        series = self._series.get((self._own_id, LINK, peer_id), [])
        while series and series[-1].time > time.time() + 1:
            series.pop()
        if series:
            time_s = max(time_s, series[-1].time + 0.001)
        event = WitnessedEvent(time=time_s, kind=LINK, contact=contact, peer=peer_id)
        self._record(event, f"{self._own_name} {predicate}")

    def last_contact(self, peer_id: int) -> WitnessedEvent:
        """What this member, or an earlier process of it, last recorded of that peer. No record means no loss."""
        series = self._series.get((self._own_id, LINK, peer_id))
        return series[-1] if series else _NEVER_LOST

    def _record(self, event: WitnessedEvent, text: str) -> None:
        self._count += 1
        event.witness, event.time = self._own_id, round(event.time, 3)
        event.key = event.key or f"{self._own_id:x} {event.time} {self._count}"
        event.text = f"{text[:MAX_TEXT_CHARS]}{'…' if len(text) > MAX_TEXT_CHARS else ''}."
        self.keep([event])
        self.added.emit(event)

    def keep(self, events: Iterable[WitnessedEvent]) -> None:
        for event in events:
            series = self._series.setdefault((event.witness, event.kind, event.peer), [])
            if identity_of(event) not in map(identity_of, series):
                series.append(copy(event))  # a part of a message keeps all of it in memory
                series.sort(key=lambda each: each.time)
                del series[:-MAX_PER_KIND]
            if len(self._series) > MAX_SERIES:
                del self._series[min(self._series, key=lambda name: self._series[name][-1].time)]

    def all(self) -> list[WitnessedEvent]:
        return [each for series in self._series.values() for each in series]


def identity_of(event: WitnessedEvent) -> tuple[int, str, int]:
    """The same for all copies of a record, whose times are by different clocks."""
    return event.witness, event.key, event.last_index


def merged(witnessed: Iterable[WitnessedEvent]) -> list[WitnessedEvent]:
    """Each event once, the newest first, as its earliest witness has recorded it: a member that lags sees it late.
    At most MAX_PER_KIND of each kind."""
    events: list[WitnessedEvent] = []
    latest: dict[str, tuple[int, int]] = {}  # key -> (last Raft index, position in `events`)
    for each in sorted(witnessed, key=lambda each: each.last_index):
        index, at = latest.get(each.key, (-1, 0))
        if not each.key or each.first_index > index:
            latest[each.key] = each.last_index, len(events)
            events.append(each)
        elif each.time < events[at].time:
            events[at] = each
    newest: list[WitnessedEvent] = []
    counts: Counter[str] = Counter()
    for each in sorted(events, key=lambda each: each.time)[::-1]:
        counts[each.kind] += 1
        if counts[each.kind] <= MAX_PER_KIND:
            newest.append(each)
    return newest
