"""Browses keys: the keys and prefixes directly below a prefix, like a directory listing, and a search by name.

Every function sees only the keys in `readable`: ascending intervals that do not overlap. No name, count, size or
position in a result depends on any other key.
"""

from __future__ import annotations

from bisect import bisect_right
from heapq import heappush, heappushpop
from operator import itemgetter
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.prefix_tree import folder_of
from raftkv.state.mvcc.compression import event_bytes
from raftkv.state.mvcc.live_walk import walk_live
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.records import BYTES_PER_KEY, is_live, stored_at
from raftkv.state.mvcc.scan import RangeScan
from raftkv.state.mvcc.usage import key_sizes
from raftkv.state.mvcc.userkeys import key_work, walk
from raftkv.state.mvcc.watch.range_index import EVERYTHING, prefix_end
from raftkv.storage.backend.schema import REVISION_BYTES, unpack_revision

if TYPE_CHECKING:
    from collections.abc import Callable, Iterator, Sequence

    from raftkv.state.mvcc.store import Store
    from raftkv.state.mvcc.watch.range_index import Interval
    from raftkv.steps import Steps
    from raftkv.storage.backend.handles import ReadTxn

CHILDREN_PER_STEP: Final = 50
"""Children per step: a few milliseconds."""
KEYS_PER_STEP: Final = 2000
"""Keys that a step may skip or count."""
MAX_SEARCH_STEPS: Final = 50
MAX_FOUND_BYTES: Final = 1 << 20
"""A search returns what it has after this many steps, or bytes of names."""
_SEEK_WORK: Final = 10
"""The cost of starting a walk, in keys."""


class Child(NamedTuple):
    name: bytes
    is_prefix: bool
    keys: int
    """Live keys."""
    size_bytes: int
    """Size of the newest events of these keys. 0 for a prefix that was not measured."""
    revision: int = 0
    """Main revision of a key's newest event. 0 if it was measured."""
    stored_bytes: int = 0
    """Size of all stored revisions, if it was measured."""


def within(readable: Sequence[Interval], start: bytes, end: bytes | None) -> Iterator[Interval]:
    """The parts of [start, end) that are readable."""
    for at in range(max(0, bisect_right(readable, start, key=itemgetter(0)) - 1), len(readable)):
        low, high = readable[at]
        low = max(low, start)
        if end is not None and low >= end:
            return
        if high is None or low < high:
            yield low, high if end is None else end if high is None else min(high, end)


def has_entries(store: Store, read: Callable[[], ReadTxn], prefix: bytes) -> bool:
    """Whether a key has this prefix. A tombstone counts too, so that one look-up decides."""
    return next(iter(walk(read(), store.tables, prefix, prefix_end(prefix))), None) is not None


# --- by name ----------------------------------------------------------------------------------------------------------


def list_children(
    store: Store,
    read: Callable[[], ReadTxn],
    prefix: bytes,
    start: bytes,
    limit: int,
    readable: Sequence[Interval] = (EVERYTHING,),
) -> Steps[tuple[list[Child], bytes | None]]:
    """At most `limit` children from `start` on, and where the list continues; None if it is complete.

    It jumps from one prefix to the next, and the block counters count the keys below it. So its cost depends on the
    size of the result, not of the store. Each step reads the newest state from `read`, so no snapshot is held.
    """
    found: list[Child] = []
    end, passed = prefix_end(prefix), 0
    position: bytes | None = max(prefix, start)
    while position is not None and len(found) < limit:
        interval = next(within(readable, position, end), None)
        if interval is None:
            return found, None
        live, position = None, interval[1]
        passed += _SEEK_WORK
        for key, record in walk_live(store, read(), *interval, store.current_revision):
            passed += key_work(key)
            if is_live(record):
                live = key, record
                break
            if passed >= KEYS_PER_STEP:
                position = key + b"\0"
                break
        if live is not None:
            if folder := folder_of(live[0], prefix):
                child, work = yield from _count(store, read, folder, readable)
            else:
                child, work = _key(store, read(), *live)
            found.append(child)
            passed += work
            position = prefix_end(child.name) if child.is_prefix else child.name + b"\0"
        if passed >= KEYS_PER_STEP or (live is not None and len(found) % CHILDREN_PER_STEP == 0):
            passed = 0
            yield
    return found, position


def _key(store: Store, txn: ReadTxn, key: bytes, record: bytes) -> tuple[Child, int]:
    """A live key, and the work of reading it."""
    revision = record[:REVISION_BYTES]
    stored = stored_at(txn, store.tables, revision)
    return Child(key, False, 1, event_bytes(stored), unpack_revision(revision)[0]), len(stored) // BYTES_PER_KEY


def _count(
    store: Store, read: Callable[[], ReadTxn], folder: bytes, readable: Sequence[Interval]
) -> Steps[tuple[Child, int]]:
    """A prefix with the number of its keys, and the work since the last yield."""
    keys = work = 0
    for number, (start, end) in enumerate(within(readable, folder, prefix_end(folder))):
        if number:
            yield
        # Not with `Store.range`, whose calls are counted as client requests.
        scan = RangeScan(store, read(), RangeQuery(start, end or b"\0", count_only=True), store.current_revision)
        for _ in scan.steps():
            yield
            scan.txn = read()  # a count looks up the history of keys that were written since its start
        keys += scan.result().total
        work = scan.last_step_work
    return Child(folder, True, keys, 0), work


# --- with sizes -------------------------------------------------------------------------------------------------------


def measure_children(
    store: Store, txn: ReadTxn, prefix: bytes, start: bytes, limit: int, readable: Sequence[Interval]
) -> Steps[tuple[list[Child], bytes | None]]:
    """The result of `list_children`, with sizes. Reads all keys of these children. `txn`: a pinned snapshot."""
    found: list[Child] = []
    for child in _measured(store, txn, prefix, start, readable):
        if child is None:
            yield
        elif child.keys:
            found.append(child)
            if len(found) == limit:
                return found, prefix_end(child.name) if child.is_prefix else child.name + b"\0"
    return found, None


def largest_children(
    store: Store, txn: ReadTxn, prefix: bytes, limit: int, readable: Sequence[Interval]
) -> Steps[tuple[list[Child], int, int]]:
    """The `limit` children that store the most, even if all their keys are deleted; then the number and the stored
    bytes of all children. Reads all keys with the prefix. `txn`: a pinned snapshot."""
    largest: list[tuple[int, int, Child]] = []
    count = total_bytes = 0
    for child in _measured(store, txn, prefix, b"", readable):
        if child is None:
            yield
            continue
        count += 1
        total_bytes += child.stored_bytes
        (heappush if count <= limit else heappushpop)(largest, (child.stored_bytes, -count, child))
    return [child for _, _, child in sorted(largest, reverse=True)], count, total_bytes


def _measured(
    store: Store, txn: ReadTxn, prefix: bytes, start: bytes, readable: Sequence[Interval]
) -> Iterator[Child | None]:
    """The children by name, and None at the end of each step."""
    intervals = within(readable, max(prefix, start), prefix_end(prefix))
    folder, keys, size_bytes, stored_bytes = b"", 0, 0, 0
    for found in key_sizes(txn, store.tables, intervals, store.compacted_revision):
        if found is None:
            yield None
            continue
        key, newest_bytes, _, all_bytes = found
        if not (folder and key.startswith(folder)):
            if folder:
                yield Child(folder, True, keys, size_bytes, 0, stored_bytes)
            folder, keys, size_bytes, stored_bytes = folder_of(key, prefix), 0, 0, 0
        keys += newest_bytes > 0
        size_bytes += newest_bytes
        stored_bytes += all_bytes
        if not folder:
            yield Child(key, False, keys, size_bytes, 0, stored_bytes)
    if folder:
        yield Child(folder, True, keys, size_bytes, 0, stored_bytes)


# --- by a part of the name --------------------------------------------------------------------------------------------


def find_keys(
    store: Store, read: Callable[[], ReadTxn], text: bytes, where: Interval, limit: int, readable: Sequence[Interval]
) -> Steps[tuple[list[Child], bytes | None, int]]:
    """Live keys in `where` that contain `text` in any case, where to continue (None at the end), and the number
    of live keys that were searched. It may stop before it has found `limit` keys, or any."""
    found: list[Child] = []
    folded, searched, found_bytes = _folded(text), 0, 0
    position: bytes | None = where[0]
    for _ in range(MAX_SEARCH_STEPS):
        interval = None if position is None else next(within(readable, position, where[1]), None)
        if interval is None:
            return found, None, searched
        txn, work, position = read(), 0, interval[1]
        for key, record in walk_live(store, txn, *interval, store.current_revision):
            work += key_work(key)
            if is_live(record):
                searched += 1
                if text in key or folded in _folded(key):  # folding may change a part of a character
                    child, value_work = _key(store, txn, key, record)
                    found.append(child)
                    found_bytes += len(key)
                    work += _SEEK_WORK + value_work
                    if len(found) >= limit or found_bytes >= MAX_FOUND_BYTES:
                        return found, key + b"\0", searched
            if work >= KEYS_PER_STEP:
                position = key + b"\0"
                break
        yield
    return found, position, searched


def _folded(name: bytes) -> bytes:
    """Without differences of case. The dotted and the dotless i count as one, since only the language pairs them."""
    if name.isascii():
        return name.lower()
    text = name.decode(errors="surrogateescape").casefold()
    return text.replace("i\u0307", "i").replace("\u0131", "i").encode(errors="surrogateescape")
