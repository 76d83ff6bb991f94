"""Watchers grouped by what they want, and the delivery of events to them.

A WatcherSet holds the watchers that are at the same revision. All synced watchers are in one; each scan through past
events has its own. A Stream has the watchers of one client stream. The hub tracks revisions.
"""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from typing import Protocol

from raftkv.state.mvcc.watch.events import WITH_PREV, EventBatch, SharedEvent, encode_events, make_batch
from raftkv.state.mvcc.watch.range_index import Interval, RangeIndex


class Sink(Protocol):
    """Receives the deliveries for one watch stream. The hub calls it, so it must not call the hub, block, or raise."""

    def deliver(self, watcher: Watcher, batch: EventBatch) -> bool:
        """Queues one response. False: the queue is full, and the batch was *not* taken.

        After False the sink gets nothing more until `WatchHub.sink_ready`. Then the rejected events are read from the
        store and delivered again. An empty queue must take a batch of any size, or its watcher would never continue.
        """
        ...

    def cancelled(self, watcher: Watcher, compact_revision: int) -> None:
        """The events that the watcher needs next are compacted, and it was removed. The sink cannot reject this. It
        comes at most once for each watcher, so the queue stays bounded."""
        ...


class Stream:
    """All watchers of one sink."""

    __slots__ = ("blocked", "parked", "sink", "watchers")

    def __init__(self, sink: Sink) -> None:
        self.sink = sink
        self.watchers: dict[Watcher, None] = {}
        self.blocked = False
        """The sink rejected a delivery, and `sink_ready` was not called since."""
        self.parked: dict[Watcher, None] = {}
        """Watchers that wait until the sink is ready. After that, until it is their turn to resume."""


class Watcher:
    """One watch. `WatchHub.watch` creates it."""

    __slots__ = (
        "interval",
        "next_revision",
        "start_revision",
        "stream",
        "synced",
        "variant",
        "watch_id",
        "watcher_set",
    )

    def __init__(
        self,
        stream: Stream,
        watch_id: int,
        interval: Interval,
        variant: int,
        start_revision: int,
        newest: int,
    ) -> None:
        self.stream = stream
        self.watch_id = watch_id
        """Chosen by the client or the sink, and unique in its stream."""
        self.interval = interval
        self.variant = variant
        """NOPUT | NODELETE | WITH_PREV."""
        self.start_revision = start_revision
        """As in the request. 0: from the next revision on. No progress is reported before it is reached."""
        self.next_revision = start_revision or newest + 1
        """Nothing below this revision is delivered. Updated only when the watcher leaves its set. In a set, the set's
        position gives its progress, and this only matters to watchers that joined before their start."""
        self.watcher_set: WatcherSet | None = None
        """The set that it is in; None while it waits (parked, or for a scan)."""
        self.synced = False
        """It has received all its events so far, and gets the next one live."""


class Group:
    """The watchers of a set with the same interval."""

    __slots__ = ("buckets", "wants_prev")

    def __init__(self) -> None:
        self.buckets: dict[int, dict[Watcher, None]] = {}
        """variant -> watchers, oldest first. No bucket is empty."""
        self.wants_prev = False


class WatcherSet:
    """Watchers that are at the same revision. `match` finds them by key."""

    __slots__ = ("_count", "_groups", "match")

    def __init__(self) -> None:
        self._groups: RangeIndex[Group] = RangeIndex()
        self._count = 0
        self.match = self._groups.match
        """match(key): the groups whose interval contains the key."""

    def __len__(self) -> int:
        return self._count

    def __iter__(self) -> Iterator[Watcher]:
        """All watchers. The order is deterministic. Do not change the set meanwhile."""
        for group in self._groups.items():
            for bucket in group.buckets.values():
                yield from bucket

    def add(self, watcher: Watcher) -> None:
        assert watcher.watcher_set is None, "a watcher is in at most one set"
        group = self._groups.get(watcher.interval)
        if group is None:
            group = Group()
            self._groups.add(watcher.interval, group)
        group.buckets.setdefault(watcher.variant, {})[watcher] = None
        group.wants_prev = group.wants_prev or bool(watcher.variant & WITH_PREV)
        watcher.watcher_set = self
        self._count += 1

    def remove(self, watcher: Watcher) -> None:
        assert watcher.watcher_set is self, "the watcher is not in this set"
        watcher.watcher_set = None
        self._count -= 1
        group = self._groups.get(watcher.interval)
        assert group is not None
        bucket = group.buckets[watcher.variant]
        del bucket[watcher]
        if bucket:
            return
        del group.buckets[watcher.variant]
        group.wants_prev = any(variant & WITH_PREV for variant in group.buckets)
        if not group.buckets:
            self._groups.remove(watcher.interval)


def merged(one: WatcherSet, other: WatcherSet) -> WatcherSet:
    """A set with the watchers of both, neither of which may be used afterwards. Moves those of the smaller one: after a
    restart, a hundred thousand watchers may catch up together."""
    if len(one) > len(other):
        one, other = other, one
    for watcher in list(one):
        one.remove(watcher)
        other.add(watcher)
    return other


class Fanout:
    """The result of a delivery to many watchers."""

    __slots__ = ("events_sent", "rejected")

    def __init__(self) -> None:
        self.events_sent = 0
        self.rejected: list[tuple[Watcher, int]] = []
        """Watchers whose sink was full, with the revision from which each must continue."""


def fan_out(header_revision: int, hits: Mapping[Group, list[SharedEvent]]) -> Fanout:
    """Delivers each group's events, one batch for each watcher. Events are in order of revision and sub revision."""
    outcome = Fanout()
    rejected = outcome.rejected
    for group, events in hits.items():
        for variant, bucket in group.buckets.items():
            shared = make_batch(header_revision, events, variant)
            if shared is None:
                continue
            first_revision, size = shared.first_revision, len(shared.entries)
            for watcher in bucket:
                if watcher.next_revision > first_revision:
                    late = _late_batch(header_revision, events, watcher)
                    if late is not None:
                        _offer(watcher, late, outcome)
                    continue
                stream = watcher.stream
                if stream.blocked or not stream.sink.deliver(watcher, shared):
                    stream.blocked = True
                    rejected.append((watcher, first_revision))
                else:
                    outcome.events_sent += size
    return outcome


class LongRevision:
    """The events of a revision that is read in several steps. Encoded step by step, so that the delivery is quick."""

    __slots__ = ("_entries", "resume", "revision")

    def __init__(self, revision: int) -> None:
        self.revision = revision
        self.resume = b""
        """Where reading continues, a key of `events`."""
        self._entries: dict[Group, dict[int, list[bytes]]] = {}
        """group -> variant -> entries."""

    def add(self, hits: Mapping[Group, list[SharedEvent]]) -> None:
        """Adds the events of one step."""
        for group, events in hits.items():
            by_variant = self._entries.setdefault(group, {})
            for variant in group.buckets:
                by_variant.setdefault(variant, []).extend(encode_events(events, variant))

    def fan_out(self, header_revision: int) -> Fanout:
        """Delivers all of them, one batch for each watcher."""
        outcome = Fanout()
        for group, by_variant in self._entries.items():
            for variant, bucket in group.buckets.items():
                entries = by_variant.get(variant)
                if entries:
                    batch = EventBatch(header_revision, self.revision, self.revision, entries)
                    for watcher in bucket:
                        if watcher.next_revision <= self.revision:  # others joined meanwhile, for later revisions
                            _offer(watcher, batch, outcome)
        return outcome


def _late_batch(header_revision: int, events: list[SharedEvent], watcher: Watcher) -> EventBatch | None:
    """A separate batch for a watcher that wants only the later ones of these revisions."""
    wanted = [event for event in events if event.revision >= watcher.next_revision]
    return make_batch(header_revision, wanted, watcher.variant) if wanted else None


def _offer(watcher: Watcher, batch: EventBatch, outcome: Fanout) -> None:
    stream = watcher.stream
    if stream.blocked or not stream.sink.deliver(watcher, batch):
        stream.blocked = True
        outcome.rejected.append((watcher, batch.first_revision))
    else:
        outcome.events_sent += len(batch.entries)
