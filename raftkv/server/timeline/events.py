"""The events that this member has witnessed, and how those of all members merge into one list.

To add a kind of event, call `Events.add` where it happens. The API and the console show any kind.
"""

from __future__ import annotations

import time
from collections import Counter, deque
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2

if TYPE_CHECKING:
    from collections.abc import Iterable

MAX_PER_KIND: Final = 20
"""Each kind has its own limit, so that frequent backups do not displace the last election."""
MAX_TEXT_CHARS: Final = 300


class Events:
    def __init__(self, own_name: str) -> None:
        self._own_name = own_name
        self._by_kind: dict[str, deque[peer_pb2.WitnessedEvent]] = {}

    def add(self, kind: str, predicate: str) -> None:
        """Record something that only this member knows. Its name is the subject: `add("start", "started")`."""
        self.add_shared(kind, f"{self._own_name} {predicate}", "")

    def add_shared(self, kind: str, text: str, key: str, indexes: tuple[int, int] = (0, 0)) -> None:
        """Record something that other members see too, and record under the same `key`.

        `indexes`: if it can happen repeatedly, the first and last Raft index of the entries that may have caused it.
        """
        if len(text) > MAX_TEXT_CHARS:
            text = f"{text[:MAX_TEXT_CHARS]}…"
        event = peer_pb2.WitnessedEvent(time=round(time.time(), 3), kind=kind, text=f"{text}.", key=key)
        event.first_index, event.last_index = indexes
        self._by_kind.setdefault(kind, deque(maxlen=MAX_PER_KIND)).append(event)

    def all(self) -> list[peer_pb2.WitnessedEvent]:
        return [each for events in self._by_kind.values() for each in events]


def merged(witnessed: Iterable[peer_pb2.WitnessedEvent]) -> list[peer_pb2.WitnessedEvent]:
    """Each event once, the newest first, as its earliest witness has recorded it: a member that lags sees it late.
    At most MAX_PER_KIND of each kind."""
    events: list[peer_pb2.WitnessedEvent] = []
    latest: dict[str, tuple[int, int]] = {}  # key -> (last Raft index, position in `events`)
    for each in sorted(witnessed, key=lambda each: each.last_index):
        index, at = latest.get(each.key, (-1, 0))
        if not each.key or each.first_index > index:
            latest[each.key] = each.last_index, len(events)
            events.append(each)
        elif each.time < events[at].time:
            events[at] = each
    newest: list[peer_pb2.WitnessedEvent] = []
    counts: Counter[str] = Counter()
    for each in sorted(events, key=lambda each: each.time)[::-1]:
        counts[each.kind] += 1
        if counts[each.kind] <= MAX_PER_KIND:
            newest.append(each)
    return newest
