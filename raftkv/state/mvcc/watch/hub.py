"""The watch hub: every watcher of this member, and how far each has got.

A watcher is in one of three states. *Synced*: `publish` delivers each revision as soon as it is applied. *Catching up*:
it reads past events, together with others (catchup.py). *Parked*: its sink is full, and it waits for `sink_ready`.
Publishing never waits for a watcher. One that cannot take a revision now reads it later from the `events` table. So a
slow watcher costs no memory but its own record, and no event is lost or sent twice.

The hub moves watchers between these states. It does no I/O, reads no clock, and knows nothing of requests and
responses; these belong to the sink (api/grpc/watch.py). Everything runs on the event loop, and each call runs to
completion.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Sequence
from itertools import islice
from operator import attrgetter
from typing import Final, NamedTuple

from raftkv.state.mvcc.errors import MvccError
from raftkv.state.mvcc.long_writer import Span
from raftkv.state.mvcc.watch.catchup import MATCHES_PER_EVENT, Catchup, CatchupScan, History
from raftkv.state.mvcc.watch.events import NODELETE, NOPUT, WITH_PREV, RevisionEvents, SharedEvent
from raftkv.state.mvcc.watch.range_index import watch_interval
from raftkv.state.mvcc.watch.watchers import Fanout, Group, Sink, Stream, Watcher, WatcherSet, fan_out, merged
from raftkv.state.mvcc.writer import Change
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import Tables

_FILTER_BITS: Final = {0: NOPUT, 1: NODELETE}
"""WatchCreateRequest.FilterType -> variant bit. Other numbers are ignored."""

LIVE_PREV_BYTES: Final = 8 << 20
"""Maximum bytes of previous values that one `publish` reads: about 30 ms. A short request may delete gigabytes. Its
watchers read them in steps, by `catch_up`."""
LIVE_DELIVERIES: Final = 20_000
"""After this many events for watchers, one `publish` leaves its later revisions to `catch_up`. That sends one response
to each watcher for all of them."""
RESUMED_PER_STEP: Final = 1000
"""Parked watchers of one stream that resume at a time."""


class WatchStartError(MvccError):
    """The start revision is negative."""


class WatchStatistics(NamedTuple):
    streams: int
    watchers: int
    slow: int
    """Watchers that are not synced, for any reason."""
    events_sent: int
    """Events delivered since the start, counted once for each watcher."""
    backlog_revisions: int
    """How many revisions the slowest scan is behind. Parked watchers do not count: they wait for their own client."""


class WatchHub:
    """All watchers. `history` is the Store; `catch_up` reads `tables.events`."""

    def __init__(self, history: History, tables: Tables) -> None:
        self._history = history
        self._catchup = Catchup(history, tables.events)
        self._live = WatcherSet()
        self._streams: dict[Sink, Stream] = {}
        self._resuming: dict[Stream, None] = {}
        """Streams that are ready, and still have parked watchers."""
        self._watchers = 0
        self._events_sent = 0
        self._revision = history.current_revision
        self._prev_bytes_left = 0
        """How many bytes of previous values this `publish` may still read."""

    @property
    def revision(self) -> int:
        """The newest published revision; at the start, that of the store. Synced watchers were offered all events up to
        it."""
        return self._revision

    def statistics(self) -> WatchStatistics:
        # Of each stream only the watcher that has been parked longest, since it may have very many.
        positions = [next(iter(each.parked)).next_revision for each in self._streams.values() if each.parked]
        if (scanned := self._catchup.oldest_position()) is not None:
            positions.append(scanned)
        return WatchStatistics(
            streams=len(self._streams),
            watchers=self._watchers,
            slow=self._watchers - len(self._live),
            events_sent=self._events_sent,
            backlog_revisions=max(0, self._revision + 1 - min(positions)) if positions else 0,
        )

    def streams(self) -> list[Stream]:
        """All open streams. Some may close before the caller inspects them; then they have no watchers."""
        return list(self._streams.values())

    def revisions_behind(self, watcher: Watcher) -> int:
        """How many revisions the watcher has yet to receive."""
        if watcher.synced:
            return 0
        scanned = self._catchup.position_of(watcher)
        return max(0, self._revision + 1 - max(scanned, watcher.next_revision))

    # --- registration ---------------------------------------------------------------------------------------

    def watch(
        self,
        sink: Sink,
        watch_id: int,
        key: bytes,
        range_end: bytes,
        start_revision: int = 0,
        filters: Iterable[int] = (),
        prev_kv: bool = False,
    ) -> Watcher:
        """Registers a watcher. Nothing is delivered before this returns.

        `start_revision` 0 means the revision after the newest. `catch_up` serves watchers that start in the past, and
        cancels them if their start is compacted. `filters`: FilterType numbers. Raises WatchStartError, then
        WatchRangeEmptyError.
        """
        if start_revision < 0:
            raise WatchStartError(f"start revision {start_revision} is negative")
        interval = watch_interval(key, range_end)
        variant = WITH_PREV if prev_kv else 0
        for number in set(filters):  # a request can repeat them a million times
            variant |= _FILTER_BITS.get(number, 0)
        stream = self._streams.get(sink)
        if stream is None:
            stream = self._streams[sink] = Stream(sink)
        watcher = Watcher(stream, watch_id, interval, variant, start_revision, self._revision)
        stream.watchers[watcher] = None
        self._watchers += 1
        if watcher.next_revision > self._revision:
            watcher.synced = True
            self._live.add(watcher)
        else:
            self._catchup.admit(watcher)
        return watcher

    def cancel(self, watcher: Watcher) -> None:
        """Removes a watcher; it gets no more events. Does nothing if a compaction has cancelled it before."""
        stream = watcher.stream
        if watcher in stream.watchers:
            self._deregister(watcher)
            if not stream.watchers and not stream.blocked:
                del self._streams[stream.sink]

    def sink_closed(self, sink: Sink) -> None:
        """The stream was closed: removes all its watchers."""
        stream = self._streams.pop(sink, None)
        if stream is not None:
            for watcher in list(stream.watchers):
                self._deregister(watcher)

    def sink_blocked(self, sink: Sink) -> None:
        """The sink gets no deliveries until `sink_ready`, as if it had rejected one."""
        stream = self._streams.get(sink)
        if stream is not None:
            stream.blocked = True

    def sink_ready(self, sink: Sink) -> None:
        """The sink can accept deliveries again. `catch_up` delivers what it rejected."""
        stream = self._streams.get(sink)
        if stream is None or not stream.blocked:
            return
        stream.blocked = False
        self._resume(stream)
        if not stream.watchers:
            del self._streams[sink]

    def _resume(self, stream: Stream) -> None:
        self._resuming.pop(stream, None)
        if stream.blocked:
            return
        for watcher in list(islice(stream.parked, RESUMED_PER_STEP)):
            del stream.parked[watcher]
            self._catchup.admit(watcher)
        if stream.parked:
            self._resuming[stream] = None

    # --- events ---------------------------------------------------------------------------------------------

    def publish(self, batch: Sequence[RevisionEvents], txn: ReadTxn) -> bool:
        """Offers the changes of an apply batch to all synced watchers: one delivery for each watcher and revision.

        Call it after the batch is applied, so that a watcher that cannot take it now finds it in the `events` table.
        `txn` sees the batch. Previous values are read from it if a watcher wants them; it is not kept. True: `catch_up`
        has something to do.
        """
        if batch:
            assert batch[0][0] > self._revision, "a revision is published once"
            self._revision = batch[-1][0]
            self._prev_bytes_left = LIVE_PREV_BYTES
            max_sent = self._events_sent + LIVE_DELIVERIES
            for revision, events in batch if self._live else ():
                if self._events_sent < max_sent:
                    self._publish_revision(revision, events, txn)
                else:
                    self._postpone(revision, events)
        return bool(self._catchup)

    def publish_spans(self, revision: int, spans: Sequence[Span]) -> None:
        """The store is now at `revision`, after more changes than fit in memory. All changed keys are in one of
        `spans`. Watchers that may want some of them read them from the `events` table."""
        if revision == self._revision:
            return
        published, self._revision = self._revision, revision
        firsts, lasts = _disjoint(spans)
        for watcher in list(self._live):
            low, high = watcher.interval
            at = bisect_left(lasts, low)
            if at < len(lasts) and (high is None or firsts[at] < high):
                self._fall_behind(watcher, published + 1)

    def _publish_revision(self, revision: int, events: Sequence[Change], txn: ReadTxn) -> None:
        match = self._live.match
        hits: dict[Group, list[SharedEvent]] = {}
        matches = 0
        for key, event, prev in events:
            groups = match(key)
            if groups:
                if matches > LIVE_DELIVERIES:
                    self._postpone(revision, events)
                    return
                matches += len(groups)
                shared = SharedEvent(revision, event, None)
                if prev is not None and any(group.wants_prev for group in groups):
                    shared.prev_kv = self._history.encoded_kv(txn, prev)
                    self._prev_bytes_left -= len(shared.prev_kv)
                    if self._prev_bytes_left < 0:
                        self._postpone(revision, events)
                        return
                for group in groups:
                    if group in hits:
                        hits[group].append(shared)
                    else:
                        hits[group] = [shared]
        if hits:
            self._park_rejected(fan_out(revision, hits))

    def _postpone(self, revision: int, events: Sequence[Change]) -> None:
        """Delivers nothing of this revision: the watchers of these events catch up."""
        for key, _, _ in events:
            for group in self._live.match(key):  # those of earlier keys have left the set
                for watcher in [watcher for bucket in group.buckets.values() for watcher in bucket]:
                    self._fall_behind(watcher, revision)

    def catch_up(self, txn: ReadTxn, budget: int) -> bool:
        """Serves watchers that catch up. Reads about `budget` events, or fewer large ones, and more only to finish a
        revision.

        `txn` sees at least everything published; it is not kept. True: there is more to do now. False: nothing to do
        until a watcher is added or falls behind, or a sink becomes ready.
        """
        catchup = self._catchup
        if self._resuming:
            self._resume(next(iter(self._resuming)))
        while budget > 0:
            scan = catchup.next_scan()
            if scan is None:
                break
            for watcher in catchup.remove_compacted(scan):
                self._cancel_compacted(watcher)
            if scan.watcher_set:
                budget -= self._step(txn, scan, budget)
        return bool(catchup or self._resuming)

    def _step(self, txn: ReadTxn, scan: CatchupScan, budget: int) -> int:
        """Does one step of a scan. Returns the budget that it used."""
        part, events_sent = self._catchup.read_step(txn, scan, self._revision, budget), self._events_sent
        # Not the newest revision: etcd's gRPC proxy and many clients resume after the one in the header, and would
        # skip the events of later steps.
        complete = part.next_position - 1
        self._park_rejected(fan_out(complete, part.hits) if part.long is None else part.long.fan_out(complete))
        scan.position = part.next_position
        if scan.position > self._revision:
            for watcher in scan.watcher_set:
                watcher.synced = True
            self._live = merged(scan.watcher_set, self._live)
            self._catchup.retire()
        else:
            self._catchup.requeue()
        return part.cost + min(self._events_sent - events_sent, len(scan.watcher_set)) // MATCHES_PER_EVENT

    def _park_rejected(self, outcome: Fanout) -> None:
        """Parks the watchers whose sinks are full. They resume from that revision after `sink_ready`."""
        self._events_sent += outcome.events_sent
        for watcher, revision in outcome.rejected:
            assert watcher.watcher_set is not None
            watcher.watcher_set.remove(watcher)
            watcher.next_revision = revision
            watcher.synced = False
            watcher.stream.parked[watcher] = None

    # --- progress -------------------------------------------------------------------------------------------

    def synced(self, sink: Sink) -> int | None:
        """The revision up to which all watchers of the stream have received their events, for a progress response. None
        if one of them is unsynced, or there are none. Send the response after what was delivered."""
        stream = self._streams.get(sink)
        if stream is None or not stream.watchers:
            return None
        # As `watcher_synced`, without a call for each of perhaps 100,000 watchers.
        if not all(map(attrgetter("synced"), stream.watchers)):
            return None
        return self._revision if max(map(attrgetter("start_revision"), stream.watchers)) <= self._revision else None

    def watcher_synced(self, watcher: Watcher) -> int | None:
        """The revision up to which one watcher has received its events; None if it is unsynced."""
        return self._revision if watcher.synced and watcher.start_revision <= self._revision else None

    # --- store replacement ----------------------------------------------------------------------------------

    def resync_all(self) -> None:
        """Call after a snapshot was installed. The revisions that were skipped were not published, so every watcher
        reads them from the store. It is cancelled if they are compacted."""
        published, self._revision = self._revision, self._history.current_revision
        assert self._revision >= published, "an installed store is never older"
        for watcher in list(self._live):
            self._fall_behind(watcher, published + 1)

    # --- transitions ----------------------------------------------------------------------------------------

    def _fall_behind(self, watcher: Watcher, revision: int) -> None:
        """Makes a synced watcher catch up from this revision, unless it only wants later ones."""
        wanted = max(watcher.next_revision, revision)
        if wanted <= self._revision:
            self._live.remove(watcher)
            watcher.next_revision = wanted
            watcher.synced = False
            self._catchup.admit(watcher)

    def _deregister(self, watcher: Watcher) -> None:
        stream = watcher.stream
        del stream.watchers[watcher]
        self._watchers -= 1
        watcher.synced = False
        if watcher.watcher_set is not None:
            watcher.watcher_set.remove(watcher)
        else:
            stream.parked.pop(watcher, None)
            self._catchup.discard(watcher)

    def _cancel_compacted(self, watcher: Watcher) -> None:
        sink = watcher.stream.sink
        self.cancel(watcher)
        sink.cancelled(watcher, self._history.compacted_revision)


def _disjoint(spans: Iterable[Span]) -> tuple[list[bytes], list[bytes]]:
    """The first and the last keys of these intervals, ascending, where overlapping ones are joined."""
    firsts: list[bytes] = []
    lasts: list[bytes] = []
    for first, last in sorted(spans):
        if lasts and first <= lasts[-1]:
            lasts[-1] = max(lasts[-1], last)
        else:
            firsts.append(first)
            lasts.append(last)
    return firsts, lasts
