"""The keys and prefixes right below a prefix, as a directory lists them.

It jumps from one prefix to the next, and the block counters count the keys below it. So it takes as long as its result,
not as the store.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.backend.schema import REVISION_BYTES, unpack_revision
from raftkv.mvcc.packing import event_bytes
from raftkv.mvcc.query import RangeQuery
from raftkv.mvcc.records import is_live, stored_at
from raftkv.mvcc.scan import RangeScan
from raftkv.mvcc.usage import prefix_of
from raftkv.mvcc.userkeys import walk
from raftkv.mvcc.watch.range_index import prefix_end

if TYPE_CHECKING:
    from raftkv.backend.handles import ReadTxn
    from raftkv.mvcc.store import Store

SLICE_CHILDREN: Final = 50
"""Per step: a few milliseconds."""
SLICE_KEYS: Final = 2000
"""Deleted keys that a step may pass."""


class Child(NamedTuple):
    name: bytes
    is_prefix: bool
    keys: int
    """1 for a key."""
    size_bytes: int
    """Of the newest event of a key. 0 for a prefix."""
    revision: int
    """Main revision of that event."""


class ChildrenScan:
    """Each step reads the newest state, so it holds no snapshot."""

    def __init__(self, store: Store, prefix: bytes, start: bytes, limit: int) -> None:
        """`start`: where to begin, if it is after `prefix`."""
        self._store = store
        self._prefix = prefix
        self._end = prefix_end(prefix)
        self._limit = limit
        self.next: bytes | None = max(prefix, start)
        """Where the list goes on. None: it is complete."""
        self.found: list[Child] = []

    def step(self, txn: ReadTxn) -> bool:
        """Finds some more. True: these are all, or as many as were asked for."""
        most = min(self._limit, len(self.found) + SLICE_CHILDREN)
        passed = 0
        while self.next is not None and len(self.found) < most and passed < SLICE_KEYS:
            start, self.next = self.next, None
            for key, record in walk(txn, self._store.tables, start, self._end):
                passed += 1
                if is_live(record):
                    self.next = self._add(txn, key, record)
                    break
                if passed >= SLICE_KEYS:
                    self.next = key + b"\0"
                    break
        return self.next is None or len(self.found) >= self._limit

    def _add(self, txn: ReadTxn, key: bytes, record: bytes) -> bytes | None:
        """Where to go on."""
        name = prefix_of(key, len(self._prefix), 1)
        if name == self._prefix:
            revision = record[:REVISION_BYTES]
            size = event_bytes(stored_at(txn, self._store.tables, revision))
            self.found.append(Child(key, False, 1, size, unpack_revision(revision)[0]))
            return key + b"\0"
        end = prefix_end(name)
        # Not with `Store.range`, whose calls are counted as those of clients.
        query = RangeQuery(name, end or b"\0", count_only=True)
        scan = RangeScan(self._store, txn, query, self._store.current_revision)
        for _ in scan.steps():
            pass
        self.found.append(Child(name, True, scan.result().total, 0, 0))
        return end
