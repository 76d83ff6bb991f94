"""A cache for lists: the encoded KeyValues of adjacent keys, concatenated.

A prefix that is listed once is usually listed again: by every API server when it starts, by every controller after a
broken watch. The second list has nothing to look up and nothing to decompress.

A *run* covers an interval and has the KeyValues of all live keys there. The first write into the interval removes it.
So a run in the cache is valid for the newest state, and for every older revision that is not compacted, back to the
newest change in it.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections import deque
from itertools import islice
from typing import Final, NamedTuple

from raftkv.state.mvcc.codec import key_of
from raftkv.state.mvcc.decompression import Buffers, join
from raftkv.storage.backend.schema import KEY_CHUNK

RUN_BYTES: Final = 32 << 10
"""Target size of a run, and so of what one write invalidates: a few Kubernetes pods."""
MIN_RUN_KEYS: Final = 4
"""Minimum keys per run, even for large objects. A list pays for each run, and writes hit it no more often than one of
pods."""
MIN_RUN_BYTES: Final = 4 << 10
"""Smaller runs are just as fast to read from the tables."""
ADMIT_ONE_IN: Final = 8
"""When the cache is full, only one in this many new runs evicts the oldest. Otherwise a list that is larger than the
cache would always evict the runs that the next list needs first."""
RECENT_WRITES: Final = 256
"""What a list has read is cached unless one of these writes has changed it, or there were more."""


class Run(NamedTuple):
    """All live keys of [start, end)."""

    start: bytes
    end: bytes | None
    """None: up to the last key."""
    body: bytes
    """Their encoded KeyValues, concatenated."""
    ends: tuple[int, ...]
    """End offset of each KeyValue in `body`."""
    newest: bytes
    """Main revision (8B) of the newest change in the interval."""

    def encoded_kv(self, number: int) -> bytes:
        return self.body[self.ends[number - 1] if number else 0 : self.ends[number]]

    def slice(self, begin: int, end: int) -> bytes:
        """The KeyValues from number `begin` to before `end`, joined."""
        if not begin and end == len(self.ends):
            return self.body  # usual for a list. Compiled code would copy it
        return self.body[self.ends[begin - 1] if begin else 0 : self.ends[end - 1]]

    def skip(self, key: bytes) -> int:
        """Number of the first KeyValue whose key is at least `key`."""
        if key <= self.start:
            return 0
        return bisect_left(range(len(self.ends)), key, key=lambda number: key_of(self.encoded_kv(number)))


class RangeCache:
    """The runs, disjoint and in key order."""

    __slots__ = (
        "_budget_bytes",
        "_by_age",
        "_rejected",
        "_runs",
        "_starts",
        "_used",
        "_written",
        "changes",
        "held_bytes",
    )

    def __init__(self, budget_bytes: int) -> None:
        self._budget_bytes = budget_bytes
        self._starts: list[bytes] = []
        self._runs: list[Run] = []
        """In the same order as `_starts`."""
        self._by_age: dict[bytes, None] = {}
        """Starts of the runs, the oldest run first."""
        self._rejected = 0
        self._used = False
        """A list has queried the cache since the last `clear_unused`."""
        self.held_bytes = 0
        self.changes = 0
        """Number of writes so far."""
        self._written: deque[bytes] = deque(maxlen=RECENT_WRITES)
        """The keys of the last ones, up to KEY_CHUNK bytes of each."""

    def __len__(self) -> int:
        return len(self._runs)

    def find(self, key: bytes) -> tuple[Run | None, bytes | None]:
        """(the run that contains `key`, None). If there is none: (None, start of the next run or None)."""
        self._used = True
        at = bisect_right(self._starts, key)
        if at:
            run = self._runs[at - 1]
            if run.end is None or key < run.end:
                return run, None
        return None, self._starts[at] if at < len(self._starts) else None

    def invalidate(self, key: bytes) -> None:
        """Call it before a write to `key`."""
        self.changes += 1
        self._written.append(key if len(key) <= KEY_CHUNK else key[:KEY_CHUNK])
        at = bisect_right(self._starts, key) - 1
        if at >= 0:
            run = self._runs[at]
            if run.end is None or key < run.end:
                self._remove(at)

    def invalidate_range(self, first: bytes, last: bytes) -> None:
        """Call it before writes to keys from `first` to `last`."""
        self.invalidate(first)
        self._written.clear()
        begin, end = bisect_left(self._starts, first), bisect_right(self._starts, last)
        for start in self._starts[begin:end]:
            del self._by_age[start]
        self.held_bytes -= sum([len(run.body) for run in self._runs[begin:end]])
        # One operation: deleting one by one would shift the tail each time.
        del self._starts[begin:end], self._runs[begin:end]

    def clear(self) -> None:
        """Call it after the store was replaced or reloaded."""
        self.changes += 1
        self._written.clear()
        self._starts.clear()
        self._runs.clear()
        self._by_age.clear()
        self.held_bytes = 0

    def clear_unused(self) -> None:
        """Frees the memory if there was no list since the last call. Lists come in bursts: many clients read the same
        keys when a member or an API server has restarted."""
        if self.held_bytes and not self._used:
            self.clear()
        self._used = False

    def add(self, start: bytes, end: bytes | None, buffers: Buffers, newest: bytes, changes: int) -> None:
        """Adds the KeyValues of all live keys in [start, end), split into several runs if they are large.

        `buffers`: the head and the tail of each. `newest`: as in Run. `changes`: that count when they were current."""
        if not self._budget_bytes or sum(map(len, buffers)) < MIN_RUN_BYTES or self._is_changed(start, end, changes):
            return
        run, border = self.find(start)
        if run is not None or (border is not None and (end is None or border < end)):
            return  # another list has added a part of the interval
        begin, size = 0, 0
        ends: list[int] = []
        for at in range(0, len(buffers), 2):
            if size >= RUN_BYTES and len(ends) >= MIN_RUN_KEYS:
                border = key_of(buffers[at])
                self._add(start, border, buffers[begin:at], ends, newest)
                start, begin, size, ends = border, at, 0, []
            size += len(buffers[at]) + len(buffers[at + 1])
            ends.append(size)
        self._add(start, end, buffers[begin:], ends, newest)

    def _is_changed(self, start: bytes, end: bytes | None, changes: int) -> bool:
        """Whether [start, end) may have been written since there were that many `changes`."""
        count, first = self.changes - changes, start[:KEY_CHUNK]
        if count > len(self._written):
            return True
        return any(first <= key and (end is None or key < end) for key in islice(reversed(self._written), count))

    def _add(self, start: bytes, end: bytes | None, buffers: Buffers, ends: list[int], newest: bytes) -> None:
        size = ends[-1]
        if self.held_bytes + size > self._budget_bytes:
            self._rejected += 1
            if self._rejected % ADMIT_ONE_IN or size > self._budget_bytes:
                return
            while self.held_bytes + size > self._budget_bytes:
                self._remove(bisect_left(self._starts, next(iter(self._by_age))))
        at = bisect_left(self._starts, start)
        self._starts.insert(at, start)
        self._runs.insert(at, Run(start, end, join(buffers), tuple(ends), newest))
        self._by_age[start] = None
        self.held_bytes += size

    def _remove(self, at: int) -> None:
        start = self._starts.pop(at)
        self.held_bytes -= len(self._runs.pop(at).body)
        del self._by_age[start]
