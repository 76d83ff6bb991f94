"""Estimates how much space a compaction would free, for any revision.

A compaction frees what the events up to its revision have superseded. Events never change, so each is counted once, and
the running sum stays valid across compactions, defragmentations and installed snapshots.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import TYPE_CHECKING, Final

from raftkv.state.mvcc.codec import DELETE_TYPE, event_key
from raftkv.state.mvcc.records import stored_at
from raftkv.storage.backend.schema import CURRENT_HEADER_BYTES, pack_revision, short_key, unpack_revision

if TYPE_CHECKING:
    from raftkv.state.mvcc.state import StoreState
    from raftkv.storage.backend.handles import ReadTxn

EVENTS_PER_STEP: Final = 300
BYTES_PER_STEP: Final = 1 << 20
_RECORD_BYTES: Final = 50
"""What a revision takes beside its event: LMDB's node, its key, its checksum, and its entry in `history`."""


class HistorySizes:
    def __init__(self, state: StoreState, resolution_bytes: int) -> None:
        self._state = state
        self._resolution_bytes = resolution_bytes
        self._start_after(0)

    def _start_after(self, revision: int) -> None:
        self._position = pack_revision(revision, 0)  # its tombstones are still there
        self._revisions = [revision]
        self._sums = [0]
        """What compactions up to each of `_revisions` free. The first is compacted already."""
        self._sum = 0
        """The same for all events before `_position`."""
        self._tombstone_bytes = 0
        """Those of the revision that is being counted. Only a compaction of a later one frees them."""

    def count(self, txn: ReadTxn, page_size: int) -> bool:
        """Counts the next events of a store with such pages. Returns whether there are more."""
        self._forget_compacted()
        tables, counting = self._state.tables, unpack_revision(self._position)[0]
        events_left, bytes_left = EVENTS_PER_STEP, BYTES_PER_STEP
        for revision, event in tables.events.items(txn, self._position):
            if (main := unpack_revision(revision)[0]) != counting:
                self._end_revision(counting)
                counting = main
            if events_left <= 0 or bytes_left <= 0:
                self._position = revision
                return True
            key = event_key(event)
            before = tables.history.around(txn, short_key(key), revision)[0]
            superseded = b"" if before is None else stored_at(txn, tables, before)
            if superseded and superseded[0] != DELETE_TYPE:
                self._sum += _page_bytes(len(superseded), page_size)
            if event[0] == DELETE_TYPE:
                self._tombstone_bytes += _page_bytes(len(event), page_size) + len(key) + CURRENT_HEADER_BYTES
            events_left -= 1
            bytes_left -= len(event) + len(superseded)
        if events_left < EVENTS_PER_STEP:
            self._end_revision(counting)
            self._position = pack_revision(counting + 1, 0)
        return False

    def _end_revision(self, revision: int) -> None:
        if self._sum - self._sums[-1] >= self._resolution_bytes:
            self._revisions.append(revision)
            self._sums.append(self._sum)
        self._sum += self._tombstone_bytes
        self._tombstone_bytes = 0

    def _forget_compacted(self) -> None:
        compacted = max(self._state.compacted_revision, 0)
        if unpack_revision(self._position)[0] < compacted:
            self._start_after(compacted)
        gone = bisect_right(self._revisions, compacted) - 1
        del self._revisions[:gone], self._sums[:gone]

    @property
    def total_bytes(self) -> int:
        """As far as it is counted."""
        self._forget_compacted()
        return self._sums[-1] - self._sums[0]

    @property
    def newest_tombstone_bytes(self) -> int:
        """What is not in `total_bytes` until a later revision: mostly the tombstones of the newest one."""
        return self._sum - self._sums[-1]

    def revision_freeing_at_least(self, size_bytes: int) -> int:
        """The oldest such revision, or else the one that frees the most."""
        self._forget_compacted()
        return self._revisions[min(bisect_left(self._sums, self._sums[0] + size_bytes), len(self._sums) - 1)]

    def revision_freeing_at_most(self, size_bytes: int) -> int:
        self._forget_compacted()
        return self._revisions[bisect_right(self._sums, self._sums[0] + size_bytes) - 1]


def _page_bytes(event_bytes: int, page_size: int) -> int:
    """Returns what an event takes in the file: its share of a leaf, which holds at least two, or else whole pages."""
    in_leaf = page_size // (event_bytes + _RECORD_BYTES)
    return page_size // in_leaf if in_leaf >= 2 else -(-event_bytes // page_size) * page_size + _RECORD_BYTES
