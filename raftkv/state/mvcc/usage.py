"""Space usage of the store: keys, revisions and bytes, counted in key order and in steps on a snapshot."""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import Final, TypeAlias

from raftkv.prefix_tree import MAX_DEPTH, PrefixTree, prefix_of
from raftkv.state.mvcc.compression import event_bytes
from raftkv.state.mvcc.records import BYTES_PER_KEY, is_live, newer_than, revisions_of, stored_at
from raftkv.state.mvcc.userkeys import key_work, walk
from raftkv.state.mvcc.watch.range_index import Interval, prefix_end
from raftkv.steps import Steps
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import REVISION_BYTES, Tables

KEYS_PER_STEP: Final = 500
"""Revisions per step: a few milliseconds. Long keys and large values count as several."""

KeySize: TypeAlias = tuple[bytes, int, int, int]
"""A key, the size of its newest event (0 if it is deleted), its stored revisions, and the size of them all. Sizes are
before compression. A plain tuple, because there are millions."""


def key_sizes(txn: ReadTxn, tables: Tables, intervals: Iterable[Interval], compacted: int) -> Iterator[KeySize | None]:
    """The keys in these intervals, deleted ones included, and None at the end of each step.

    `txn`: a pinned snapshot. `compacted`: the compact revision.
    """
    compacted = max(0, compacted)
    has_history_from, left = newer_than(compacted), KEYS_PER_STEP
    for start, end in intervals:
        for key, record in walk(txn, tables, start, end):
            has_history = record >= has_history_from
            newest_bytes = count = size_bytes = 0
            work = key_work(key)
            for revision in revisions_of(txn, tables, key, compacted) if has_history else (record[:REVISION_BYTES],):
                if left <= 0:
                    left = KEYS_PER_STEP
                    yield None
                stored = stored_at(txn, tables, revision)
                left -= work + len(stored) // BYTES_PER_KEY
                size_bytes += event_bytes(stored)
                newest_bytes = newest_bytes or size_bytes
                count += 1
            yield key, newest_bytes if is_live(record) else 0, count, size_bytes
        left -= 1
        if left <= 0:
            left = KEYS_PER_STEP
            yield None


def count_usage(
    txn: ReadTxn, tables: Tables, prefix: bytes, depth: int, compacted: int, tree: PrefixTree
) -> Steps[None]:
    """Adds the keys with this prefix to `tree`, whose counters are bytes, live keys and revisions."""
    begin, depth = len(prefix), min(depth, MAX_DEPTH)
    parent, counters, opened = None, [0, 0, 0], 0
    for found in key_sizes(txn, tables, [(prefix, prefix_end(prefix))], compacted):
        if found is None or opened >= KEYS_PER_STEP:
            opened = 0
            yield
        if found is None:
            continue
        key, newest_bytes, revisions, size_bytes = found
        before, parent = parent, key[: key.rfind(b"/") + 1]
        if parent != before:  # the prefix depends on nothing else, and takes longer to find
            name = prefix_of(key, begin, depth)
            counters = tree.counters(name)
            opened += min(depth, name.count(b"/", begin))
        counters[0] += size_bytes
        counters[1] += newest_bytes > 0
        counters[2] += revisions
