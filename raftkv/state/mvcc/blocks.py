"""Counters of live keys, so that counting a range need not read all its keys.

The keys are divided into blocks of adjacent keys. A block holds the keys from its first key up to the next block's. It
has two numbers: its entries in `current`, and how many of them are live (the others are tombstones that compaction will
remove). Blocks are split and merged by their entries. So counting a part of a block is cheap, however many of its keys
were deleted.

The counters are in memory (about 150 bytes for each block) and change with every new or deleted key. They are written
to the table `blocks` before each commit, in the same transaction as the keys. Overwrites do not change them.

A *sparse* block has few live keys among its tombstones. Those keys are listed, in memory only, so that a walk need not
search for them (live_walk.py).
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from struct import Struct
from typing import Final

from raftkv.state.mvcc.records import is_live
from raftkv.state.mvcc.userkeys import FIRST_KEY, key_work, walk
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.handles import ReadTxn, WriteTxn
from raftkv.storage.backend.schema import KEY_CHUNK, NODE_ID_BYTES, Tables

TARGET_ENTRIES: Final = 256
"""Entries in a block after a split. A block is split when it has twice as many, so counting a part reads at most
that."""
SPLIT_CHANGES: Final = 2048
"""After this many changes of counters large blocks are split. That takes a few milliseconds."""
FLUSH_BLOCKS: Final = 4096
"""Once this many blocks have changed, the table is updated before the commit."""
MAX_SPLIT_CHUNKS: Final = 4000
"""Chunks of long keys that one split reads. It leaves the rest of the block to the next one."""
MAX_SPLIT_ENTRIES: Final = 2000
"""The same for entries, beyond twice those that have changed. So splits keep up with writes, and cost no more."""
SPARSE: int = 8
"""A block is sparse if at most one in this many entries is live. So a walk reads fewer tombstones than that for each
live key, and the lists take a few per cent of the size of their blocks' history."""
SKIPS_PER_KEY: Final = 16
"""Skipping this many blocks takes as long as reading one key."""

HAS_LONG_KEYS: Final[tuple[bytes, ...]] = (b"",)
"""Stands for the list of a sparse block with keys above KEY_CHUNK bytes, which could take megabytes."""

COUNTERS: Final = Struct(">II")
"""live, entries: value in `blocks`."""


class Blocks:
    """The counters as of the newest write, committed or not."""

    __slots__ = (
        "_changes",
        "_dirty",
        "_large",
        "_split_above",
        "_tables",
        "_target",
        "changed",
        "entries",
        "live",
        "live_keys",
        "starts",
    )

    def __init__(self, tables: Tables, target_entries: int = TARGET_ENTRIES) -> None:
        self._tables = tables
        self._target = target_entries
        self.starts: list[bytes] = [FIRST_KEY]
        """First key of each block, ascending, never longer than KEY_CHUNK. The first one is FIRST_KEY."""
        self.live: list[int] = [0]
        self.entries: list[int] = [0]
        """Invariant for each block: 0 <= live <= entries."""
        self.changed: list[int] = [0]
        """No key of the block was created or deleted after this main revision."""
        self.live_keys: list[tuple[bytes, ...] | None] = [None]
        """All live keys of a sparse block, ascending. None for other blocks, and until a walk has needed them."""
        self._split_above: list[int] = [2 * target_entries]
        """Entries above which a split is tried. Higher where a split failed: keys that share their first KEY_CHUNK
        bytes stay in one block."""
        self._changes = 0
        """Changes of counters since the last split."""
        self._dirty: set[bytes] = set()
        """Starts of the blocks that differ from the table."""
        self._large: set[bytes] = set()
        """Starts of the blocks that may need a split."""

    def load(self, txn: ReadTxn, revision: int) -> None:
        """Reads the counters of a store whose current revision is `revision`. Raises SchemaError."""
        self.starts, self.live, self.entries = [FIRST_KEY], [0], [0]
        # An outdated counter would hide keys from walks.
        for start, raw in self._tables.blocks.all_items(txn):
            if len(raw) != COUNTERS.size:
                raise SchemaError(f"blocks: expected {COUNTERS.size} bytes, got {len(raw)}")
            live, entries = COUNTERS.unpack(raw)
            if live > entries:
                raise SchemaError(f"blocks: {live} live keys of {entries}")
            if start == FIRST_KEY:
                self.live[0], self.entries[0] = live, entries
            else:
                self.starts.append(start)
                self.live.append(live)
                self.entries.append(entries)
        self.changed = [revision] * len(self.starts)
        self.live_keys = [None] * len(self.starts)
        self._split_above = [2 * self._target] * len(self.starts)
        self._dirty.clear()
        self._large.clear()
        self._changes = 0

    def copy(self) -> Blocks:
        """An independent copy of the counters."""
        copy = Blocks(self._tables, self._target)
        copy.starts, copy.live, copy.entries = self.starts.copy(), self.live.copy(), self.entries.copy()
        copy.changed = self.changed.copy()
        copy.live_keys = self.live_keys.copy()
        copy._split_above = self._split_above.copy()
        copy._dirty, copy._large, copy._changes = self._dirty.copy(), self._large.copy(), self._changes
        return copy

    def note_created(self, key: bytes, revision: int, *, has_tombstone: bool) -> None:
        """Counts a key that is created at this main revision. Hot path."""
        at = self.add(key, 1, 0 if has_tombstone else 1)
        self.changed[at] = revision
        keys = () if self.live[at] == 1 and self.is_sparse(at) else self.live_keys[at]
        if keys is not None and keys is not HAS_LONG_KEYS:
            place = bisect_left(keys, key)
            self.live_keys[at] = (*keys[:place], key, *keys[place:]) if len(key) <= KEY_CHUNK else HAS_LONG_KEYS

    def note_deleted(self, keys: list[bytes], revision: int) -> None:
        """Counts keys that become tombstones at this main revision. They must be ascending."""
        begin = 0
        while begin < len(keys):
            following = bisect_right(self.starts, keys[begin])
            end = bisect_left(keys, self.starts[following], begin) if following < len(self.starts) else len(keys)
            at = self.add(keys[begin], begin - end, 0)
            self._changes += end - begin - 1  # one for each key, so that overdue splits keep up with a long delete
            self.changed[at] = revision
            listed = self.live_keys[at]
            if listed is not None and listed is not HAS_LONG_KEYS:
                self.live_keys[at] = tuple(sorted(set(listed).difference(keys[begin:end])))
            begin = end

    def add(self, key: bytes, live: int, entries: int) -> int:
        """Adds to the counters of the block with `key`, and returns its number."""
        starts = self.starts
        at = bisect_right(starts, key) - 1
        self.live[at] += live
        self.entries[at] += entries
        self._dirty.add(starts[at])
        if self.entries[at] > self._split_above[at]:
            self._large.add(starts[at])
        if not self.is_sparse(at):
            self.live_keys[at] = None
        self._changes += 1
        return at

    def is_sparse(self, at: int) -> bool:
        return self.live[at] * SPARSE <= self.entries[at]

    def can_list(self, at: int) -> bool:
        """Whether the block is sparse, and small enough to be read in one step. Until its splits have caught up with a
        large transaction, it may have any number of entries."""
        return self.is_sparse(at) and self.entries[at] <= MAX_SPLIT_ENTRIES

    def list_live_keys(self, txn: ReadTxn, at: int) -> None:
        """Finds the live keys of a sparse block. `txn` must have reached the revision of its last change."""
        end = self.starts[at + 1] if at + 1 < len(self.starts) else None
        keys: list[bytes] = []
        for key, record in self._tables.current.items(txn, self.starts[at]):
            if end is not None and key >= end:
                break
            if len(record) == NODE_ID_BYTES:
                self.live_keys[at] = HAS_LONG_KEYS
                return
            if is_live(record):
                keys.append(key)
        if len(keys) != self.live[at]:
            raise self._tables.current.corrupt(f"a block has {len(keys)} live keys instead of {self.live[at]}")
        self.live_keys[at] = tuple(keys)

    @property
    def split_due(self) -> bool:
        """Enough has changed that a block may need a split. A later split would take longer."""
        return self._changes >= SPLIT_CHANGES

    @property
    def flush_due(self) -> bool:
        """So many blocks have changed that a later flush would block the event loop."""
        return len(self._dirty) >= FLUSH_BLOCKS

    def total(self) -> int:
        return sum(self.live)

    def overlapping(self, start: bytes, end: bytes | None) -> tuple[int, int]:
        """(number of the first block that overlaps [start, end), number after the last one)."""
        first = bisect_right(self.starts, start or FIRST_KEY) - 1
        return first, len(self.starts) if end is None else bisect_left(self.starts, end)

    def walk_work(self, start: bytes, end: bytes | None, limit: int) -> int:
        """An upper bound of the entries that `walk_live` reads in the newest state. Stops counting above `limit`."""
        first, last = self.overlapping(start, end)
        work = max(last - first, 0) // SKIPS_PER_KEY
        for at in range(first, last):
            if work > limit:
                break
            if self.live[at]:
                keys = self.live_keys[at]
                work += self.entries[at] if keys is None or keys is HAS_LONG_KEYS else len(keys)
        return work

    def newest_skipped(self, start: bytes, end: bytes | None, revision: int) -> int:
        """An upper bound for the revisions of the tombstones that `walk_live` leaves out at `revision`."""
        first, last = self.overlapping(start, end)
        newest = 0
        for at in range(first, last):
            if newest < self.changed[at] <= revision and self.is_sparse(at):
                newest = self.changed[at]
        return newest

    def max_keys(self, start: bytes, end: bytes | None) -> int:
        """Live keys in all blocks that overlap [start, end)."""
        return self.count_bounds(start, end)[0]

    def count_bounds(self, start: bytes, end: bytes | None) -> tuple[int, int]:
        """(live keys, all entries) in all blocks that overlap [start, end)."""
        first, last = self.overlapping(start, end)
        return sum(self.live[first:last]), sum(self.entries[first:last])

    def plan(self, start: bytes, end: bytes | None) -> tuple[int, list[tuple[bytes, bytes | None]]]:
        """(live keys in the blocks completely inside [start, end), intervals at its edges that must be counted one by
        one)."""
        starts = self.starts
        first, last = self.overlapping(start, end)
        # Blocks first .. last - 1 have keys in the interval, the outer two perhaps only in part.
        edges: list[tuple[bytes, bytes | None]] = []
        if last - first == 1 and (start > starts[first] or not self._ends_at(last, end)):
            return 0, [(start, end)]
        whole_from, whole_to = first, last
        if start > starts[first]:
            edges.append((start, starts[first + 1] if first + 1 < len(starts) else None))
            whole_from += 1
        if not self._ends_at(last, end):
            whole_to -= 1
            edges.append((starts[whole_to], end))
        return sum(self.live[whole_from:whole_to]), edges

    def _ends_at(self, last: int, end: bytes | None) -> bool:
        return end is None or (last < len(self.starts) and self.starts[last] == end)

    def split_large(self, txn: WriteTxn, max_entries: int = MAX_SPLIT_ENTRIES) -> None:
        """Splits the blocks that have grown too large."""
        large, self._large = self._large, set()
        for start in sorted(large):
            at = bisect_right(self.starts, start) - 1
            if self.entries[at] > self._split_above[at]:
                self._split(txn, at, max_entries + 2 * self._changes)
        self._changes = 0

    def flush(self, txn: WriteTxn, max_split_entries: int = MAX_SPLIT_ENTRIES) -> None:
        """Updates the table, and splits or merges blocks that grew or shrank. Call it before every commit."""
        self.split_large(txn, max_split_entries)
        dirty, self._dirty = self._dirty, set()
        for start in sorted(dirty):
            at = bisect_left(self.starts, start)
            if at and self._fits_left(at):
                self._merge_left(txn, at)
            else:
                self._store(txn, at)

    def _fits_left(self, at: int) -> bool:
        entries = self.entries[at]
        return entries == 0 or (entries <= self._target // 4 and entries + self.entries[at - 1] <= self._target)

    def _merge_left(self, txn: WriteTxn, at: int) -> None:
        self._tables.blocks.delete(txn, self.starts[at])
        self.live[at - 1] += self.live[at]
        self.entries[at - 1] += self.entries[at]
        self.changed[at - 1] = max(self.changed[at - 1], self.changed[at])
        self.live_keys[at - 1] = None
        for column in (self.starts, self.live, self.entries, self.changed, self.live_keys, self._split_above):
            del column[at]
        self._store(txn, at - 1)

    def _split(self, txn: WriteTxn, at: int, entries_left: int) -> None:
        """Divides a block into blocks of TARGET_ENTRIES.

        A boundary is the first KEY_CHUNK bytes of a key. It is only placed between keys that differ in these bytes, so
        all keys to its left are really below it.
        """
        end = self.starts[at + 1] if at + 1 < len(self.starts) else None
        starts, live, entries = [self.starts[at]], [0], [0]
        boundary, chunks, is_last = b"", 0, False
        for key, record in walk(txn, self._tables, self.starts[at], end):
            before, boundary = boundary, key[:KEY_CHUNK]
            chunks += key_work(key) - 1
            entries_left -= 1
            is_last = chunks > MAX_SPLIT_CHUNKS or entries_left < 0
            if boundary != before and entries[-1] >= (1 if is_last else self._target):
                starts.append(boundary)
                live.append(0)
                entries.append(0)
            if is_last:
                entries[-1] += self.entries[at] - sum(entries)
                live[-1] += self.live[at] - sum(live)
                break
            entries[-1] += 1
            live[-1] += is_live(record)
        if len(starts) > 1 and entries[-1] < self._target // 4:
            starts.pop()
            live[-2:] = [sum(live[-2:])]
            entries[-2:] = [sum(entries[-2:])]
        assert sum(live) == self.live[at]
        assert sum(entries) == self.entries[at]
        self.starts[at : at + 1] = starts
        self.live[at : at + 1] = live
        self.entries[at : at + 1] = entries
        self.changed[at : at + 1] = [self.changed[at]] * len(starts)
        self.live_keys[at : at + 1] = [None] * len(starts)
        self._split_above[at : at + 1] = [2 * (n if n > 2 * self._target else self._target) for n in entries]
        if is_last and len(starts) > 1:
            self._large.add(starts[-1])
            self._split_above[at + len(starts) - 1] = 2 * self._target
        self._dirty.discard(starts[0])
        for chunk in range(at, at + len(starts)):
            self._store(txn, chunk)

    def _store(self, txn: WriteTxn, at: int) -> None:
        counters = COUNTERS.pack(self.live[at], self.entries[at])
        self._tables.blocks.put(txn, self.starts[at], counters)
