"""Walks the keys of an interval that exist at a revision, without reading most of the deleted ones.

A deleted key stays in `current` as a tombstone until it is compacted. A lock or a queue leaves one for each use, and
many users never compact. So the walk skips blocks without live keys, and looks up the few live keys of a sparse block
(blocks.py). It reads the other blocks completely, where at least one entry in SPARSE is live.

A *block* is a range of neighboring keys with a count of its live ones. It describes the newest state. That
holds for an older revision too, and for a pinned snapshot, unless a key of the block was created or deleted since. Such
a block is read completely.
"""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Iterable, Iterator
from itertools import chain

from raftkv.state.mvcc.blocks import HAS_LONG_KEYS, TARGET_ENTRIES
from raftkv.state.mvcc.records import is_live
from raftkv.state.mvcc.state import StoreState
from raftkv.state.mvcc.userkeys import walk
from raftkv.storage.backend.checked_table import Editor
from raftkv.storage.backend.checksums import describe
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.schema import Tables, pack_u64
from raftkv.storage.backend.table import Record


def walk_live(
    state: StoreState, txn: ReadTxn, start: bytes, end: bytes | None, revision: int, editor: Editor | None = None
) -> Iterator[Record]:
    """As `walk`, but it may leave out keys that do not exist at `revision`, which `txn` must have reached.

    The tombstones that it has to read are yielded too, so that the caller can pause among them. Nothing may be written
    to `state` until the walk has ended or is dropped.
    """
    if end == start + b"\x00":
        return walk(txn, state.tables, start, end, editor)
    return chain.from_iterable(_by_block(state, txn, start, end, revision, editor))


def walk_overhead(start: bytes, end: bytes | None) -> int:
    """The work, in keys, that a step with many walks must count for each, besides the records that it yields.

    Even a short interval may list a whole block, where an entry costs about half as much as a key of the result.
    """
    return 1 if end == start + b"\x00" else TARGET_ENTRIES // 2


def newest_change(state: StoreState, start: bytes, end: bytes | None, revision: int, record: bytes) -> bytes:
    """The newest revision, packed, that has changed an interval which `walk_live` has just read: its `Run.newest`.

    `record`: the greatest record that the walk has yielded.
    """
    return max(record[:8], pack_u64(state.blocks.newest_skipped(start, end, revision)))


def _by_block(
    state: StoreState, txn: ReadTxn, start: bytes, end: bytes | None, revision: int, editor: Editor | None
) -> Iterator[Iterable[Record]]:
    blocks = state.blocks
    first, last = blocks.overlapping(start, end)
    for at in range(first, last):
        is_unchanged = blocks.changed[at] <= revision
        if is_unchanged and not blocks.live[at]:
            continue
        keys = blocks.live_keys[at]
        if is_unchanged and keys is not None and keys is not HAS_LONG_KEYS:
            stop = len(keys) if end is None else bisect_left(keys, end)
            yield _look_up(txn, state.tables, keys[bisect_left(keys, start) : stop], editor)
            continue
        if is_unchanged and keys is None and blocks.can_list(at):
            blocks.list_live_keys(txn, at)
        block_end = end if at + 1 == last else blocks.starts[at + 1]
        yield walk(txn, state.tables, max(start, blocks.starts[at]), block_end, editor)


def _look_up(txn: ReadTxn, tables: Tables, keys: tuple[bytes, ...], editor: Editor | None) -> Iterator[Record]:
    for key in keys:
        record = tables.current.get(txn, key) if editor is None else editor.find(key)
        if record is None or not is_live(record):
            raise tables.current.corrupt(f"the record {describe(key)} is missing or outdated")
        yield key, record
