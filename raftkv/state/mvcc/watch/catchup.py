"""Reads past events for unsynced watchers.

One *scan* reads the `events` table for all its watchers together, so a thousand watchers that need the same history
cost one pass. Scans run round-robin in small steps, so that one from revision 1 does not delay another that is nearly
done. A scan that gets close to the one ahead of it continues until both are at the same revision; then they merge. No
watcher ever moves backwards.

The hub, not this module, deals with synced watchers and full sinks. `txn` is passed in and never kept.
"""

from __future__ import annotations

from collections import deque
from typing import Final, NamedTuple, Protocol, TypeAlias

from raftkv.state.mvcc.codec import is_creation, locate_key
from raftkv.state.mvcc.compression import decompress_event, head
from raftkv.state.mvcc.watch.events import SharedEvent
from raftkv.state.mvcc.watch.watchers import Group, LongRevision, Watcher, WatcherSet, merged
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import pack_revision
from raftkv.storage.backend.table import Events

REVISIONS_PER_STEP: Final = 1000
"""Maximum revisions in one step, and so in one response. Also how far ahead of a scan a watcher may be to join it."""
BYTES_PER_STEP: Final = 1 << 20
"""A step ends after this many bytes. A revision is delivered atomically, so a scan holds this much plus one revision in
memory."""
EVENT_BYTES: Final = 2048
"""This many bytes count as one event in the budget."""
MATCHES_PER_EVENT: Final = 16
"""An event counts once more for this many ranges that contain it, because it is encoded for each of them."""
LONG_REVISION: Final = 500
"""Up to this many small events of one revision are read in one step, whatever the budget."""
MAX_SCANS: Final = 16
"""Maximum concurrent scans. Watchers that would need another one wait until a scan finishes. Then they start together,
from the oldest revision that any of them needs. So no watcher waits forever, and any number of watchers needs only a
few scans."""


class History(Protocol):
    """The part of the Store that watches use."""

    @property
    def current_revision(self) -> int: ...

    @property
    def compacted_revision(self) -> int:
        """-1 if never compacted."""
        ...

    def encoded_kv(self, txn: ReadTxn, revision: bytes) -> bytes:
        """`12 len KeyValue` of the put with this key in `events`."""
        ...

    def encoded_kv_at(self, txn: ReadTxn, key: bytes, revision: int) -> bytes | None:
        """`12 len KeyValue` of the key at `revision`; None if it did not exist. `revision` must not be compacted."""
        ...


Hits: TypeAlias = dict[Group, list[SharedEvent]]


class CatchupScan:
    __slots__ = ("long", "position", "watcher_set")

    def __init__(self, position: int) -> None:
        self.position = position
        """The scan continues from this revision. All earlier ones were offered to its watchers."""
        self.long: LongRevision | None = None
        """The revision at `position`, while it is too long for one step."""
        self.watcher_set = WatcherSet()


class StepResult(NamedTuple):
    """The result of one step of a scan."""

    hits: Hits
    next_position: int
    cost: int
    """The budget that it used."""
    long: LongRevision | None = None
    """A long revision that is complete now; `hits` is empty then."""


class Catchup:
    """All scans, and the watchers that wait for one."""

    __slots__ = ("_events", "_history", "_scans", "_waiting")

    def __init__(self, history: History, events: Events) -> None:
        self._history = history
        self._events = events
        self._scans: deque[CatchupScan] = deque()
        """In round-robin order, at most MAX_SCANS."""
        self._waiting: dict[Watcher, None] = {}
        """Watchers that wait because there are MAX_SCANS already."""

    def __bool__(self) -> bool:
        return bool(self._scans)

    def oldest_position(self) -> int | None:
        return min((scan.position for scan in self._scans), default=None)

    def position_of(self, watcher: Watcher) -> int:
        """The position of the scan that serves the watcher; 0 if it waits."""
        return next((scan.position for scan in self._scans if scan.watcher_set is watcher.watcher_set), 0)

    def admit(self, watcher: Watcher) -> None:
        """Serves the watcher from its `next_revision` on: by a scan that is close below it, by a new one, or later."""
        wanted = watcher.next_revision
        for scan in self._scans:
            if scan.position + (scan.long is not None) <= wanted <= scan.position + REVISIONS_PER_STEP:
                scan.watcher_set.add(watcher)
                return
        if len(self._scans) < MAX_SCANS:
            self._start(wanted).watcher_set.add(watcher)
        else:
            self._waiting[watcher] = None

    def discard(self, watcher: Watcher) -> None:
        """Removes a watcher that waits for a scan."""
        self._waiting.pop(watcher, None)

    def next_scan(self) -> CatchupScan | None:
        """The next scan to run. It stays first until `requeue` or `retire`."""
        while self._scans and not self._scans[0].watcher_set:
            self.retire()
        return self._scans[0] if self._scans else None

    def requeue(self) -> None:
        """Call after a step of the first scan. If it reached the position of another scan, the two merge. If it is
        close behind one, it runs again next: at equal speeds they would never meet."""
        scan = self._scans.popleft()
        close_behind = False
        for other in self._scans:
            ahead = other.position - scan.position
            if ahead == 0 and scan.long is None and other.long is None:
                other.watcher_set = merged(scan.watcher_set, other.watcher_set)
                return
            close_behind = close_behind or 0 < ahead <= REVISIONS_PER_STEP
        if close_behind:
            self._scans.appendleft(scan)
        else:
            self._scans.append(scan)

    def retire(self) -> None:
        """Removes the first scan, which is done."""
        self._scans.popleft()
        self._start_waiting()

    def remove_compacted(self, scan: CatchupScan) -> list[Watcher]:
        """Removes and returns the watchers that need compacted revisions. The scan continues after those revisions."""
        compacted = self._history.compacted_revision
        if scan.position >= compacted:
            return []
        lost = [watcher for watcher in scan.watcher_set if watcher.next_revision < compacted]
        for watcher in lost:
            scan.watcher_set.remove(watcher)
        scan.position, scan.long = compacted, None
        return lost

    def read_step(self, txn: ReadTxn, scan: CatchupScan, newest: int, budget: int) -> StepResult:
        """Reads events from the scan's position up to `newest`, one step at most, for the groups that want them."""
        long = scan.long
        if long is None:
            start = pack_revision(scan.position, 0)
            beyond = min([newest + 1, *(other.position for other in self._scans if other.position > scan.position)])
        else:
            start, beyond = long.resume, scan.position + 1
        hits: Hits = {}
        match = scan.watcher_set.match
        revisions = scanned = size_bytes = reading = 0
        for revision_key, stored in self._events.since(txn, start, self._history.compacted_revision, newest):
            revision = int.from_bytes(revision_key[:8], "big")
            is_full = size_bytes >= BYTES_PER_STEP or scanned >= budget
            if revision != reading:
                if revision >= beyond:
                    break
                if revisions and (revisions == REVISIONS_PER_STEP or is_full):
                    return StepResult(hits, revision, scanned + size_bytes // EVENT_BYTES)
                reading = revision
                revisions += 1
            elif size_bytes >= BYTES_PER_STEP or scanned >= max(budget, LONG_REVISION):
                cost = scanned + size_bytes // EVENT_BYTES
                return self._stop_within(scan, revision, revision_key, hits, cost)
            scanned += 1
            size_bytes += len(stored)
            event = head(stored)
            begin, end = locate_key(event)
            key = event[begin:end]
            groups = match(key)
            if groups:
                scanned += len(groups) // MATCHES_PER_EVENT
                shared = SharedEvent(revision, decompress_event(stored), None)
                size_bytes += len(shared.event) - len(stored)
                if any(group.wants_prev for group in groups):
                    shared.prev_kv = self._prev_kv(txn, key, revision, is_creation(event, end))
                    size_bytes += len(shared.prev_kv or b"")
                for group in groups:
                    hits.setdefault(group, []).append(shared)
        cost = scanned + size_bytes // EVENT_BYTES
        if long is None:
            return StepResult(hits, beyond, cost)
        long.add(hits)
        scan.long = None
        return StepResult({}, beyond, cost, long)

    @staticmethod
    def _stop_within(scan: CatchupScan, revision: int, revision_key: bytes, hits: Hits, cost: int) -> StepResult:
        """Ends a step within a long revision. A revision is one delivery, but it may be read in several steps. If the
        step has earlier revisions, they are delivered first, and the long one is read again from its start."""
        if revision == scan.position:
            long = scan.long = scan.long or LongRevision(revision)
            long.resume = revision_key
            long.add(hits)
            return StepResult({}, revision, cost)
        earlier = {group: [event for event in events if event.revision < revision] for group, events in hits.items()}
        return StepResult({group: events for group, events in earlier.items() if events}, revision, cost)

    def _prev_kv(self, txn: ReadTxn, key: bytes, revision: int, created: bool) -> bytes | None:
        """The key's state one revision earlier; None for a new key, or if that revision is compacted."""
        if created or revision - 1 < self._history.compacted_revision:
            return None
        return self._history.encoded_kv_at(txn, key, revision - 1)

    def _start(self, position: int) -> CatchupScan:
        scan = CatchupScan(position)
        self._scans.append(scan)
        return scan

    def _start_waiting(self) -> None:
        """Starts one scan for all waiting watchers, from the oldest revision that any of them needs."""
        if not self._waiting:
            return
        scan = self._start(min(watcher.next_revision for watcher in self._waiting))
        for watcher in self._waiting:
            scan.watcher_set.add(watcher)
        self._waiting = {}
