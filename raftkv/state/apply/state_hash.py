"""A rolling hash of everything that was applied. Members compare it to notice that their states differ.

Each entry adds what it did: its events, its results and the new revision. Members that applied the same entries to the
same state have the same hash. From the first entry with a different effect on, their hashes differ. `RecentHashes`
keeps the last ones, which show where that was.

The hash must not include anything local, such as the time, the grouping of entries into commits, or the progress of
compaction. All members must compute it in the same way. Members of two versions would consider each other corrupt if
you changed the computation or the class name of a rejection, or the bytes of a response to an entry of the first format
(`batch.HASHED_RESPONSES`). For entries of the later format, only revisions and rejections count.

It detects bugs and broken hardware, not attacks. So the data only goes through a CRC, which takes about 0.2 µs per put,
and one digest per entry combines the parts.
"""

from __future__ import annotations

import sys
from array import array
from collections.abc import Iterable, Sequence
from hashlib import blake2b
from struct import Struct
from typing import TYPE_CHECKING, Final, TypeAlias

from google_crc32c import extend
from google_crc32c import value as crc32c

from raftkv.state.apply.errors import ResponseTooLarge
from raftkv.state.apply.results import Response, Result

if TYPE_CHECKING:
    from raftkv.state.mvcc.watch.events import RevisionEvents

_MIX: Final = Struct(">QQQQII")
_HASH_BYTES: Final = 8
_REJECTED: Final = (1 << 64) - 1
"""Takes the place of the revision for a rejection."""
NO_EVENTS: Final = 0
"""The result of `sum_of` for an entry without events."""

LARGE_EVENT_BYTES: Final = 2000
"""Copying events of this size costs more than one CRC call per event."""

RECENT_HASHES: Final = 16_384
"""Number of hashes that a member keeps. They take 128 KiB, and last for ten seconds or more at full load."""

Hashes: TypeAlias = "tuple[int, Sequence[int]]"
"""(index of the first entry, the hashes after that entry and those that follow)."""


def sum_of(events: Sequence[RevisionEvents]) -> int:
    """The checksum of an entry's events, for `mix`."""
    # Events need no separators here: each one contains its own length.
    encoded = [change[1] for _, changes in events for change in changes]
    crc = 0
    if encoded and len(encoded[0]) > LARGE_EVENT_BYTES:
        for each in encoded:
            crc = extend(crc, each)
    else:
        crc = crc32c(b"".join(encoded))
    return crc


def mix(
    previous: int,
    index: int,
    term: int,
    revision: int,
    events_crc: int,
    results: Sequence[Result],
    *,
    with_bodies: bool = True,
) -> int:
    """The 64-bit hash after an entry. previous: the hash before it. revision: the store's revision after the entry.
    events_crc: see `sum_of`. with_bodies: whether all members have built the responses."""
    mixed = _MIX.pack(previous, index, term, revision, events_crc, _results_crc(results, with_bodies))
    return int.from_bytes(blake2b(mixed, digest_size=_HASH_BYTES).digest(), "big")


def _results_crc(results: Sequence[Result], with_bodies: bool) -> int:
    revisions: list[int] = []
    bodies: list[bytes] = []
    for result in results:
        if isinstance(result, Response):
            revisions.append(result.revision)
            bodies.append(result.body if with_bodies else b"")
        elif isinstance(result, ResponseTooLarge):  # it has succeeded, as on all other members
            revisions.append(result.revision)
            bodies.append(b"")
        else:  # only the class name counts, since the text may contain something local
            revisions.append(_REJECTED)
            bodies.append(type(result).__name__.encode())
    crc: int = crc32c(_packed(revisions))
    if any(bodies):
        crc = extend(crc, _packed(map(len, bodies)))
        for each in bodies:
            crc = extend(crc, each)
    return crc


def _packed(numbers: Iterable[int]) -> bytes:
    """Eight bytes each, little endian on every machine. (struct would compile a new format for each count.)"""
    packed = array("Q", numbers)
    if sys.byteorder == "big":
        packed.byteswap()
    return packed.tobytes()


class RecentHashes:
    """The hashes after the last applied entries, in a ring buffer."""

    __slots__ = ("_capacity", "_count", "_last", "_ring")

    def __init__(self, capacity: int = RECENT_HASHES) -> None:
        self._capacity = capacity
        self._ring = array("Q", bytes(8 * capacity))
        """The hash after entry i is at position i % capacity."""
        self._last = 0
        self._count = 0

    def clear(self) -> None:
        self._count = 0

    def note(self, index: int, state_hash: int) -> None:
        """Must be called for each entry in order. There may be a gap only after `clear`."""
        assert not self._count or index == self._last + 1, "the hash of an entry is missing"
        self._ring[index % self._capacity] = state_hash
        self._last = index
        if self._count < self._capacity:
            self._count += 1

    def span(self) -> tuple[int, int]:
        """(first, last) index with a known hash; (0, 0) if there is none."""
        return (self._last - self._count + 1, self._last) if self._count else (0, 0)

    def at(self, index: int) -> int | None:
        """The hash after this entry. None if it is no longer known, or the entry is not applied yet."""
        return self._ring[index % self._capacity] if self._last - self._count < index <= self._last else None

    def between(self, first: int, last: int) -> tuple[int, list[int]]:
        """The known hashes in [first, last], as (index of the first, hashes); (0, []) if there are none."""
        oldest, newest = self.span()
        first, last = max(first, oldest), min(last, newest)
        if first > last or not self._count:
            return 0, []
        ring, capacity = self._ring, self._capacity
        return first, [ring[index % capacity] for index in range(first, last + 1)]


def first_difference(ours: Hashes, theirs: Hashes) -> int | None:
    """The first index after which the hashes of two members differ. None if all that both know are equal.

    If it is the first index that both know, their states may have differed earlier.
    """
    first = max(ours[0], theirs[0])
    pairs = zip(ours[1][first - ours[0] :], theirs[1][first - theirs[0] :], strict=False)
    return next((first + at for at, (own, other) in enumerate(pairs) if own != other), None)
