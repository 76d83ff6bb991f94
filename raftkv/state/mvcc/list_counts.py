"""Remembers how many keys remain in the paged lists that are in progress.

Every page reports the number of keys up to the end of the list, as of the list's revision. Deriving that from the block
counters means reading all events since then, again for each page. But the number of keys at a past revision never
changes, so the next page only needs the keys between the two.
"""

from __future__ import annotations

from typing import Final

MAX_LISTS: Final = 256
MAX_KEY_BYTES: Final = 2048
"""The limit for the two keys of a list together, which a client may make very long."""


class ListCounts:
    __slots__ = ("_lists",)

    def __init__(self) -> None:
        self._lists: dict[tuple[int, bytes | None], tuple[bytes, int]] = {}
        """By revision and end of the interval, the least recently noted first."""

    def note(self, revision: int, start: bytes, end: bytes | None, count: int) -> None:
        """[start, end) has `count` live keys at `revision`, which must be complete."""
        if len(start) + len(end or b"") > MAX_KEY_BYTES:
            return
        lists = self._lists
        lists.pop((revision, end), None)
        if len(lists) >= MAX_LISTS:
            del lists[next(iter(lists))]
        lists[revision, end] = start, count

    def find(self, revision: int, end: bytes | None) -> tuple[bytes, int] | None:
        """The last (start, count) that was noted."""
        return self._lists.get((revision, end))

    def clear(self) -> None:
        self._lists.clear()
