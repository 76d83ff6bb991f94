"""The result of a range that is not in ascending key order: sorting, and truncating to the limit.

The keys that one step of a scan finds are a *run*. Each run is sorted by itself, and the runs are merged while the
result is consumed: sorting a million keys in one call would block the event loop for a second. With a limit, only those
KeyValues are kept that can still be part of the response.
"""

from __future__ import annotations

from bisect import insort_left, insort_right
from collections import deque
from collections.abc import Iterator
from heapq import merge
from itertools import islice
from operator import itemgetter
from typing import Any, Final

KV_OVERHEAD_BYTES: Final = 150
"""Memory overhead of a separate KeyValue: the object, its place in a list, and its sort value."""
MAX_BEST: Final = 10_000
"""Up to this limit, only the best KeyValues are kept."""

_value = itemgetter(0)
_encoded_kv = itemgetter(1)


class SortedRuns:
    """Sorts by a value of each KeyValue. KeyValues of equal value stay in key order."""

    __slots__ = ("_best", "_descend", "_limit", "_run", "_runs", "found", "held_bytes", "kept", "max_kept")

    def __init__(self, descend: bool, limit: int) -> None:
        self._descend = descend
        self._limit = limit
        self._run: list[tuple[bytes | int, bytes]] = []
        self._runs: list[list[tuple[bytes | int, bytes]]] = []
        self._best: list[tuple[bytes | int, bytes]] = []
        """Replaces `_runs` if `max_kept` is set. Always ascending, so a descending result is its reverse."""
        self.found = 0
        """Number of KeyValues added."""
        self.kept = 0
        """Number of KeyValues in memory."""
        self.max_kept = limit if limit <= MAX_BEST else 0
        """Maximum KeyValues to keep; 0: all."""
        self.held_bytes = 0
        """Memory for the KeyValues that are kept."""

    def add(self, value: bytes | int, encoded_kv: bytes) -> None:
        self.found += 1
        if not self.max_kept:
            self._run.append((value, encoded_kv))
        elif self._make_room(value):
            # One by one: sorting would compare all kept values in every step, and they may be megabytes.
            insort = insort_left if self._descend else insort_right
            insort(self._best, (value, encoded_kv), key=_value)
        else:
            return
        self.kept += 1
        self.held_bytes += _cost(value, encoded_kv)

    def _make_room(self, value: Any) -> bool:
        """Whether this value is among the best so far. If so, drops the KeyValue that it displaces."""
        if self.kept < self.max_kept:
            return True
        at = 0 if self._descend else -1
        worst, encoded_kv = self._best[at]
        if value <= worst if self._descend else value >= worst:
            return False
        del self._best[at]
        self.kept -= 1
        self.held_bytes -= _cost(worst, encoded_kv)
        return True

    def end_run(self) -> None:
        """Call it after each step. The keys of the next step are greater."""
        run, self._run = self._run, []
        if run:
            run.sort(key=_value, reverse=self._descend)
            self._runs.append(run)

    def encoded_kvs(self) -> Iterator[bytes]:
        """The KeyValues in order, up to the limit. Can be called once, because each KeyValue is freed when it is
        yielded."""
        self.end_run()
        if self.max_kept:
            if self._descend:
                self._best.reverse()
            return map(_encoded_kv, _drain(self._best))
        merged = merge(*map(_drain, self._runs), key=_value, reverse=self._descend)
        return map(_encoded_kv, islice(merged, self._limit or None))


class Backwards:
    """Sorts by descending key, which reverses the scan order. With a limit, only KeyValues that may be among the last
    are kept."""

    __slots__ = ("_limit", "_run", "_runs", "found", "held_bytes", "kept", "max_kept")

    def __init__(self, limit: int) -> None:
        self._limit = limit
        self._run: list[bytes] = []
        self._runs: deque[list[bytes]] = deque()
        self.found = 0
        self.kept = 0
        self.max_kept = limit
        """About this many KeyValues are kept after a step; 0: all."""
        self.held_bytes = 0

    def add(self, value: bytes | int, encoded_kv: bytes) -> None:
        self._run.append(encoded_kv)
        self.found += 1
        self.kept += 1
        self.held_bytes += _cost(value, encoded_kv)

    def end_run(self) -> None:
        if not self._run:
            return
        self._runs.append(self._run)
        self._run = []
        while self._limit and self.kept - len(self._runs[0]) >= self._limit:
            dropped = self._runs.popleft()
            self.kept -= len(dropped)
            self.held_bytes -= sum(_cost(0, encoded_kv) for encoded_kv in dropped)

    def encoded_kvs(self) -> Iterator[bytes]:
        self.end_run()
        return islice(self._from_the_end(), self._limit or None)

    def _from_the_end(self) -> Iterator[bytes]:
        while self._runs:
            run = self._runs.pop()
            while run:
                yield run.pop()


Ordering = SortedRuns | Backwards


def _cost(value: bytes | int, encoded_kv: bytes) -> int:
    return KV_OVERHEAD_BYTES + len(encoded_kv) + (len(value) if isinstance(value, bytes) else 0)


def _drain(run: list[tuple[bytes | int, bytes]]) -> Iterator[tuple[bytes | int, bytes]]:
    run.reverse()  # each KeyValue is freed when it is yielded, which is cheap at the end of a list
    while run:
        yield run.pop()
