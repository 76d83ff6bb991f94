"""Merges the permissions of a user's roles into key ranges that can be checked with one lookup."""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Iterable
from typing import Final, NamedTuple

from raftkv.pb import auth_pb2

TO_THE_END: Final = b"\x00"
"""A range_end that means all keys from the given one on."""
_INFINITY: Final = b""
"""In this module, the end of an unbounded range. No real range ends here, since no key sorts before it."""

_READERS: Final = frozenset({auth_pb2.Permission.READ, auth_pb2.Permission.READWRITE})
_WRITERS: Final = frozenset({auth_pb2.Permission.WRITE, auth_pb2.Permission.READWRITE})


def is_interval(key: bytes, range_end: bytes) -> bool:
    """The range has at least one key, so a permission for it can be granted."""
    return bool(key) and (not range_end or range_end == TO_THE_END or key < range_end)


class KeyRanges:
    """A set of key ranges. Ranges that overlap or touch are merged into one."""

    __slots__ = ("_ends", "_starts")

    def __init__(self, intervals: Iterable[tuple[bytes, bytes]]) -> None:
        """intervals: (key, range_end) as in requests."""
        self._starts: list[bytes] = []
        """Sorted."""
        self._ends: list[bytes] = []
        """The first key after each range, or _INFINITY."""
        for start, end in sorted((key, _end(key, range_end)) for key, range_end in intervals):
            self._append(start, end)

    def _append(self, start: bytes, end: bytes) -> None:
        """Ranges must be appended in the order of their starts."""
        if not self._starts or _ends_before(self._ends[-1], start):
            self._starts.append(start)
            self._ends.append(end)
        elif self._ends[-1] != _INFINITY and (end == _INFINITY or end > self._ends[-1]):
            self._ends[-1] = end

    def cover(self, key: bytes, range_end: bytes) -> bool:
        """One of the ranges has all keys of the request; (key, range_end) as in requests.

        For an empty range, whose end is not after its key, only the key counts. What etcd does then depends on how its
        tree of permissions is balanced.
        """
        at = bisect_right(self._starts, key) - 1
        if at < 0:
            return False
        end = self._ends[at]
        if end == _INFINITY:
            return True
        return key < end and range_end <= end and range_end != TO_THE_END

    def intervals(self) -> list[tuple[bytes, bytes | None]]:
        """The ranges in order, each with the first key after it; None if it is unbounded."""
        return [(start, end or None) for start, end in zip(self._starts, self._ends, strict=True)]

    def end_of(self, key: bytes) -> bytes | None:
        """The end of the range that has this key: the first key after it, or b"" if it is unbounded. None: no range has
        the key."""
        at = bisect_right(self._starts, key) - 1
        return self._ends[at] if at >= 0 and self.cover(key, b"") else None


class Permissions(NamedTuple):
    """A user's effective permissions."""

    is_root: bool
    """Has the role root, so may do everything."""
    read: KeyRanges
    write: KeyRanges


def merge_permissions(is_root: bool, permissions: Iterable[auth_pb2.Permission]) -> Permissions:
    """permissions: those of all roles of the user."""
    granted = list(permissions)
    return Permissions(is_root, _ranges(granted, _READERS), _ranges(granted, _WRITERS))


def _ranges(permissions: Iterable[auth_pb2.Permission], types: frozenset[int]) -> KeyRanges:
    return KeyRanges((each.key, each.range_end) for each in permissions if each.permType in types)


def _end(key: bytes, range_end: bytes) -> bytes:
    if not range_end:
        return key + b"\x00"
    return _INFINITY if range_end == TO_THE_END else range_end


def _ends_before(end: bytes, start: bytes) -> bool:
    """There is a gap between them."""
    return end != _INFINITY and end < start
