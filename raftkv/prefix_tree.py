"""Sums counters over the tree of key prefixes, and rolls small prefixes up into their parents.

A prefix ends with a slash, as a directory does. A key without a further slash counts towards its parent prefix.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from heapq import heappush, heappushpop
from operator import add, itemgetter, sub
from typing import Final, TypeAlias

from raftkv.steps import Steps

MAX_DEPTH: Final = 100
"""A greater depth counts as this one: a key may have a million parts."""
ROWS_PER_STEP: Final = 1000
_SMALL: Final = 4
"""A prefix is small if this many times `limit` of its kind would not make up the total."""

Counted: TypeAlias = tuple[bytes, list[int]]
"""A prefix and its counters."""
Weigh: TypeAlias = Callable[[Sequence[int]], float]
"""Ranks counters. The weight must not fall when a counter grows, so that a parent outranks its children."""


def prefix_of(key: bytes, begin: int, depth: int) -> bytes:
    """`key` up to the slash after its next `depth` parts, counted from `begin`. A leading slash does not end a part,
    because Kubernetes keys start with one."""
    at = begin
    for _ in range(depth):
        slash = key.find(b"/", at + 1)
        if slash < 0:
            break
        at = slash + 1
    return key[:at]


def folder_of(key: bytes, prefix: bytes) -> bytes:
    """The prefix directly below `prefix` that contains `key`; empty if the key itself is directly below it."""
    # As in `prefix_of`, a slash does not end an empty part.
    return key[: key.find(b"/", len(prefix) + (prefix[-1:] in (b"", b"/"))) + 1]


class PrefixTree:
    """Keeps the `limit` heaviest prefixes below `root`. If there are more, it also drops those that are small.

    Keys arrive in ascending order, so a prefix is complete when the next one begins. The sums are therefore exact, and
    memory does not grow with the number of prefixes.
    """

    __slots__ = ("_heaviest", "_limit", "_open", "_seen", "_weigh", "_width")

    def __init__(self, root: bytes, width: int, limit: int, weigh: Weigh) -> None:
        """`width`: the number of counters."""
        self._width = width
        self._limit = limit
        self._weigh = weigh
        self._open: list[Counted] = [(root, [0] * width)]
        """The latest prefix and its ancestors."""
        self._heaviest: list[tuple[float, int, int, Counted]] = []
        self._seen = 0

    def counters(self, prefix: bytes) -> list[int]:
        """The counters to add the next key to. `prefix`: the result of `prefix_of` for that key."""
        path = self._open
        while not prefix.startswith(path[-1][0]):
            self._close()
        while (length := len(path[-1][0])) < len(prefix):
            path.append((prefix[: prefix.find(b"/", length + 1) + 1] or prefix, [0] * self._width))
        return path[-1][1]

    def add(self, rows: Iterable[Counted]) -> Steps[None]:
        """Adds rows that do not overlap, in any order."""
        for number, (prefix, counts) in enumerate(sorted(rows, key=itemgetter(0)), 1):
            counters = self.counters(prefix)
            counters[:] = map(add, counters, counts)
            if not number % ROWS_PER_STEP:
                yield

    def _close(self) -> None:
        closed = prefix, counts = self._open.pop()
        parent = self._open[-1][1]
        parent[:] = map(add, parent, counts)
        self._seen += 1
        ranked = self._weigh(counts), -len(prefix), -self._seen, closed
        if len(self._heaviest) < self._limit:
            heappush(self._heaviest, ranked)
        else:
            heappushpop(self._heaviest, ranked)

    def totals(self) -> list[Counted]:
        """Ends the input. Returns the root and the remaining prefixes by name, each with everything below it."""
        while len(self._open) > 1:
            self._close()
        if self._seen > self._limit:
            least = self._weigh(self._open[0][1]) / (_SMALL * self._limit)
            self._heaviest = [each for each in self._heaviest if each[0] >= least]
        return [self._open[0], *sorted(map(itemgetter(3), self._heaviest), key=itemgetter(0))]

    def rows(self) -> Steps[list[Counted]]:
        """Like `totals`, but a row leaves out the rows below it, so that all add up to the total. None is empty."""
        rows: list[Counted] = []
        path: list[Counted] = []
        for prefix, counts in self.totals():
            while path and not prefix.startswith(path[-1][0]):
                path.pop()
            if path:
                path[-1][1][:] = map(sub, path[-1][1], counts)
            rows.append((prefix, counts.copy()))
            path.append(rows[-1])
            if not len(rows) % ROWS_PER_STEP:
                yield
        return [row for row in rows if any(row[1])]

    @property
    def rolled_up(self) -> int:
        """The number of prefixes that `totals` or `rows` has left out."""
        return self._seen - len(self._heaviest)


def by_share(rows: Sequence[Counted], *groups: slice) -> Weigh:
    """Weighs by the largest share of the total of `rows` in any group of counters, such as requests or bytes."""
    totals = [(group, sum(sum(counts[group]) for _, counts in rows) or 1) for group in groups]
    return lambda counts: max(sum(counts[group]) / total for group, total in totals)
