"""A cache for lists: the encoded KeyValues of adjacent keys, concatenated.

A prefix that is listed once is usually listed again: by every API server when it starts, by every controller after a
broken watch. The second list has nothing to look up and nothing to decompress.

A *run* covers an interval and has the KeyValues of all live keys there. The first write into the interval removes it.
So a run in the cache is valid for the newest state, and for every older revision that is not compacted, back to the
newest change in it.

Lists of keys without values have runs of their own, under the same budget.
"""

from __future__ import annotations

from array import array
from bisect import bisect_left, bisect_right
from collections import deque
from collections.abc import Sequence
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
    ends: Sequence[int]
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


class _Runs:
    """Disjoint runs in key order."""

    __slots__ = ("runs", "starts")

    def __init__(self) -> None:
        self.starts: list[bytes] = []
        self.runs: list[Run] = []

    def number_of(self, key: bytes) -> int:
        """The number of the run that contains `key`; -1 if there is none."""
        at = bisect_right(self.starts, key) - 1 if self.starts else -1
        if at < 0:
            return -1
        end = self.runs[at].end
        return at if end is None or key < end else -1


class RangeCache:
    """The runs of both kinds."""

    __slots__ = (
        "_budget_bytes",
        "_by_age",
        "_keys_only",
        "_rejected",
        "_used",
        "_with_values",
        "_written",
        "changes",
        "held_bytes",
    )

    def __init__(self, budget_bytes: int) -> None:
        self._budget_bytes = budget_bytes
        self._with_values = _Runs()
        self._keys_only = _Runs()
        self._by_age: dict[tuple[_Runs, bytes], None] = {}
        """Kinds and starts of the runs, the oldest run first."""
        self._rejected = 0
        self._used = False
        """A list has queried the cache since the last `clear_unused`."""
        self.held_bytes = 0
        self.changes = 0
        """Number of writes so far."""
        self._written: deque[bytes] = deque(maxlen=RECENT_WRITES)
        """The keys of the last ones, up to KEY_CHUNK bytes of each."""

    def __len__(self) -> int:
        return len(self._by_age)

    def find(self, key: bytes, *, keys_only: bool = False) -> tuple[Run | None, bytes | None]:
        """(the run that contains `key`, None). If there is none: (None, start of the next run or None)."""
        self._used = True
        kind = self._keys_only if keys_only else self._with_values
        at = kind.number_of(key)
        if at >= 0:
            return kind.runs[at], None
        at = bisect_right(kind.starts, key)
        return None, kind.starts[at] if at < len(kind.starts) else None

    def invalidate(self, key: bytes) -> None:
        """Call it before a write to `key`."""
        self.changes += 1
        self._written.append(key if len(key) <= KEY_CHUNK else key[:KEY_CHUNK])
        if self.held_bytes:
            self._remove(self._with_values, key)
            self._remove(self._keys_only, key)

    def invalidate_range(self, first: bytes, last: bytes) -> None:
        """Call it before writes to keys from `first` to `last`."""
        self.invalidate(first)
        self._written.clear()
        for kind in (self._with_values, self._keys_only):
            begin, end = bisect_left(kind.starts, first), bisect_right(kind.starts, last)
            for start in kind.starts[begin:end]:
                del self._by_age[kind, start]
            self.held_bytes -= sum([len(run.body) for run in kind.runs[begin:end]])
            # One operation: deleting one by one would shift the tail each time.
            del kind.starts[begin:end], kind.runs[begin:end]

    def clear(self) -> None:
        """Call it after the store was replaced or reloaded."""
        self.changes += 1
        self._written.clear()
        self._with_values = _Runs()
        self._keys_only = _Runs()
        self._by_age.clear()
        self.held_bytes = 0

    def clear_unused(self) -> None:
        """Frees the memory if there was no list since the last call. Lists come in bursts: many clients read the same
        keys when a member or an API server has restarted."""
        if self.held_bytes and not self._used:
            self.clear()
        self._used = False

    def add(
        self, start: bytes, end: bytes | None, buffers: Buffers, newest: bytes, changes: int, *, keys_only: bool = False
    ) -> None:
        """Adds the KeyValues of all live keys in [start, end), split into several runs if they are large.

        `buffers`: the head and the tail of each. `newest`: as in Run. `changes`: that count when they were current."""
        if not self._budget_bytes or sum(map(len, buffers)) < MIN_RUN_BYTES or self._is_changed(start, end, changes):
            return
        run, border = self.find(start, keys_only=keys_only)
        if run is not None or (border is not None and (end is None or border < end)):
            return  # another list has added a part of the interval
        kind = self._keys_only if keys_only else self._with_values
        begin, size = 0, 0
        ends: list[int] = []
        for at in range(0, len(buffers), 2):
            if size >= RUN_BYTES and len(ends) >= MIN_RUN_KEYS:
                border = key_of(buffers[at])
                self._add(kind, start, border, buffers[begin:at], ends, newest)
                start, begin, size, ends = border, at, 0, []
            size += len(buffers[at]) + len(buffers[at + 1])
            ends.append(size)
        self._add(kind, start, end, buffers[begin:], ends, newest)

    def _is_changed(self, start: bytes, end: bytes | None, changes: int) -> bool:
        """Whether [start, end) may have been written since there were that many `changes`."""
        count, first = self.changes - changes, start[:KEY_CHUNK]
        if count > len(self._written):
            return True
        return any(first <= key and (end is None or key < end) for key in islice(reversed(self._written), count))

    def _add(
        self, kind: _Runs, start: bytes, end: bytes | None, buffers: Buffers, ends: list[int], newest: bytes
    ) -> None:
        size = ends[-1]
        if self.held_bytes + size > self._budget_bytes:
            self._rejected += 1
            if self._rejected % ADMIT_ONE_IN or size > self._budget_bytes:
                return
            while self.held_bytes + size > self._budget_bytes:
                self._remove(*next(iter(self._by_age)))
        at = bisect_left(kind.starts, start)
        kind.starts.insert(at, start)
        # An array, because Python's numbers would take more memory than the KeyValues of keys.
        kind.runs.insert(at, Run(start, end, join(buffers), array("Q", ends), newest))
        self._by_age[kind, start] = None
        self.held_bytes += size

    def _remove(self, kind: _Runs, key: bytes) -> None:
        """Removes the run that contains `key`, if there is one."""
        at = kind.number_of(key)
        if at >= 0:
            self.held_bytes -= len(kind.runs.pop(at).body)
            del self._by_age[kind, kind.starts.pop(at)]
