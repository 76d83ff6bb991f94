"""The keys and prefixes directly below a prefix, like a directory listing.

It jumps from one prefix to the next, and the block counters count the keys below it. So its cost depends on the size of
the result, not of the store.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.state.mvcc.compression import event_bytes
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.records import BYTES_PER_KEY, is_live, stored_at
from raftkv.state.mvcc.scan import RangeScan
from raftkv.state.mvcc.usage import prefix_of
from raftkv.state.mvcc.userkeys import key_work, walk
from raftkv.state.mvcc.watch.range_index import prefix_end
from raftkv.storage.backend.schema import REVISION_BYTES, unpack_revision

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.state.mvcc.store import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import ReadTxn

CHILDREN_PER_STEP: Final = 50
"""Children per step: a few milliseconds."""
KEYS_PER_STEP: Final = 2000
"""Keys that a step may skip or count."""


class Child(NamedTuple):
    name: bytes
    is_prefix: bool
    keys: int
    """1 for a key."""
    size_bytes: int
    """Size of the newest event of a key. 0 for a prefix."""
    revision: int
    """Main revision of that event."""


def has_entries(store: Store, read: Callable[[], ReadTxn], prefix: bytes) -> bool:
    """Whether a key has this prefix. A tombstone counts too, so that one look-up decides."""
    return next(iter(walk(read(), store.tables, prefix, prefix_end(prefix))), None) is not None


def list_children(
    store: Store, read: Callable[[], ReadTxn], prefix: bytes, start: bytes, limit: int
) -> Steps[tuple[list[Child], bytes | None]]:
    """At most `limit` children from `start` on, and where the list continues; None if it is complete.

    Each step reads the newest state from `read`, so no snapshot is held.
    """
    found: list[Child] = []
    end, passed = prefix_end(prefix), 0
    position: bytes | None = max(prefix, start)
    while position is not None and len(found) < limit:
        live = None
        start, position = position, None
        for key, record in walk(read(), store.tables, start, end):
            passed += key_work(key)
            if is_live(record):
                live = key, record
                break
            if passed >= KEYS_PER_STEP:
                position = key + b"\0"
                break
        if live is not None:
            child, work = yield from _child(store, read, prefix, *live)
            found.append(child)
            passed += work
            position = prefix_end(child.name) if child.is_prefix else child.name + b"\0"
        if passed >= KEYS_PER_STEP or (live is not None and len(found) % CHILDREN_PER_STEP == 0):
            passed = 0
            yield
    return found, position


def _child(
    store: Store, read: Callable[[], ReadTxn], prefix: bytes, key: bytes, record: bytes
) -> Steps[tuple[Child, int]]:
    """The child of `prefix` that equals or contains the live `key`, and the work since the last yield."""
    name = prefix_of(key, len(prefix), 1)
    if name == prefix:
        revision = record[:REVISION_BYTES]
        stored = stored_at(read(), store.tables, revision)
        child = Child(key, False, 1, event_bytes(stored), unpack_revision(revision)[0])
        return child, len(stored) // BYTES_PER_KEY
    # Not with `Store.range`, whose calls are counted as client requests.
    query = RangeQuery(name, prefix_end(name) or b"\0", count_only=True)
    scan = RangeScan(store, read(), query, store.current_revision)
    for _ in scan.steps():
        yield
        scan.txn = read()  # a count looks up the history of keys that were written since its start
    return Child(name, True, scan.result().total, 0, 0), scan.last_step_work
