"""Finds the watched ranges that contain a key. Every event needs this.

Nearly all watches are of a single key or a prefix. Each of these takes one dict lookup (for prefixes, one for each
distinct length). Other intervals take O(log n). So the cost of an event depends on how many ranges match, not on how
many there are. The rules for a watch's range are here too.
"""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from typing import Final, Generic, TypeAlias, TypeVar

from raftkv.state.mvcc.errors import MvccError
from raftkv.state.mvcc.watch.interval_tree import IntervalTree

T = TypeVar("T")

Interval: TypeAlias = "tuple[bytes, bytes | None]"
"""(lo, hi): the keys lo <= key < hi; hi None means no upper bound. Equal sets of keys have equal Intervals."""

EVERYTHING: Final[Interval] = (b"", None)

MAX_PREFIX_LENGTHS: Final = 64
"""Maximum number of prefix lengths that get their own dict. Prefixes of other lengths are treated as intervals.
Otherwise a client with prefixes of a thousand lengths would make every event a thousand lookups slower."""


class WatchRangeEmptyError(MvccError):
    """key >= range_end, so no key can match."""


def watch_interval(key: bytes, range_end: bytes) -> Interval:
    """The Interval of a watch request. Raises WatchRangeEmptyError."""
    lo = key or b"\x00"  # an empty key means the first possible one
    if not range_end:
        return lo, lo + b"\x00"
    if range_end == b"\x00":
        return EVERYTHING if lo == b"\x00" else (lo, None)
    if lo >= range_end:
        raise WatchRangeEmptyError(f"the range from {lo!r} to {range_end!r} is empty")
    return lo, range_end


def prefix_end(prefix: bytes) -> bytes | None:
    """The first key after all keys with this prefix; None if there is none (b"" or only 0xff bytes)."""
    stem = prefix.rstrip(b"\xff")
    return stem[:-1] + bytes((stem[-1] + 1,)) if stem else None


class RangeIndex(Generic[T]):
    """Items by Interval, one for each.

    The order of `match` is deterministic: the same calls always give the same order.
    """

    __slots__ = ("_by_length", "_items", "_prefixes", "_single", "_spans", "_tail_items", "_tails")

    def __init__(self) -> None:
        self._items: dict[Interval, T] = {}
        self._single: dict[bytes, T] = {}
        """key -> item of the range with only this key."""
        self._prefixes: dict[int, dict[bytes, T]] = {}
        """length -> prefix -> item. No inner dict is empty; at most MAX_PREFIX_LENGTHS of them."""
        self._by_length: list[tuple[int, dict[bytes, T]]] = []
        """The same dicts by ascending length."""
        self._tails: list[bytes] = []
        """Sorted `lo` of the ranges without an upper bound. `_tail_items` has their items at the same positions."""
        self._tail_items: list[T] = []
        self._spans: IntervalTree[T] = IntervalTree()

    def __len__(self) -> int:
        return len(self._items)

    def get(self, interval: Interval) -> T | None:
        """The item of exactly this interval."""
        return self._items.get(interval)

    def items(self) -> list[T]:
        """All items, oldest first."""
        return list(self._items.values())

    def match(self, key: bytes) -> list[T]:
        """The items of all ranges that contain `key`."""
        found: list[T] = []
        item = self._single.get(key)
        if item is not None:
            found.append(item)
        for length, table in self._by_length:
            item = table.get(key[:length])  # a key shorter than `length` is not in a table of that length
            if item is not None:
                found.append(item)
        if self._tails:
            found += self._tail_items[: bisect_right(self._tails, key)]
        if self._spans:
            self._spans.find(key, found)
        return found

    def add(self, interval: Interval, item: T) -> None:
        """Adds an item. The interval must not have one yet."""
        assert interval not in self._items, "the range is taken"
        self._items[interval] = item
        lo, hi = interval
        if hi == lo + b"\x00":
            self._single[lo] = item
        elif hi == prefix_end(lo) and self._can_index_length(len(lo)):
            self._add_prefix(lo, item)
        elif hi is None:
            at = bisect_left(self._tails, lo)
            self._tails.insert(at, lo)
            self._tail_items.insert(at, item)
        else:
            self._spans.add(lo, hi, item)

    def remove(self, interval: Interval) -> None:
        """Removes the item of exactly this interval, which must exist."""
        del self._items[interval]
        lo, hi = interval
        if hi == lo + b"\x00":
            del self._single[lo]
        elif hi == prefix_end(lo) and lo in self._prefixes.get(len(lo), ()):
            self._remove_prefix(lo)
        elif hi is None:
            at = bisect_left(self._tails, lo)
            del self._tails[at], self._tail_items[at]
        else:
            self._spans.remove(lo, hi)

    def _can_index_length(self, length: int) -> bool:
        return length in self._prefixes or len(self._prefixes) < MAX_PREFIX_LENGTHS

    def _add_prefix(self, prefix: bytes, item: T) -> None:
        table = self._prefixes.get(len(prefix))
        if table is None:
            table = self._prefixes[len(prefix)] = {}
            self._by_length = sorted(self._prefixes.items())
        table[prefix] = item

    def _remove_prefix(self, prefix: bytes) -> None:
        table = self._prefixes[len(prefix)]
        del table[prefix]
        if not table:
            del self._prefixes[len(prefix)]
            self._by_length = sorted(self._prefixes.items())
