"""Where the last terms began in the applied log, so that two stores can be compared after their logs are gone.

Each record is a fact about committed entries. The records are in no hash, and no request depends on them.

Releases before 0.3.0 carry the records along without maintaining them, and 0.3.0 does not notice that. So every commit
*seals* them with the store's position. Records without a matching seal are *inherited*, and may be wrong in two ways:

- A later entry was taken for the first request of a term, because an earlier release had applied the real one.
- They describe the cluster from whose snapshot an earlier release restored this one. Such records come before all
  others, and are the same on every member that still has them.
"""

from __future__ import annotations

from struct import Struct
from typing import TYPE_CHECKING, Final, NamedTuple

import google_crc32c

if TYPE_CHECKING:
    from collections.abc import Iterable

    from raftkv.raft.types import Entry
    from raftkv.storage.backend.schema import StoredLineage

MAX_TERMS: Final = 48
_RECORD: Final = Struct(">QQQI")
_SEAL: Final = Struct(">24sI")
"""`StoredLineage.position`, and the checksum of the sealed records. The inherited records follow."""
_NAME: Final = slice(1, 17)
"""Where a batch has its proposer and its number, which starts at random."""


class TermStart(NamedTuple):
    first_index: int
    term: int
    previous_term: int
    first_request: int
    """A checksum of the term's first entry with data, since two leaders may have had the term; 0 until there is one."""


class Lineage:
    def __init__(self, raw: bytes = b"", *, inherited: bytes = b"") -> None:
        self._starts = _decode(raw)
        self._inherited = _decode(inherited)[-MAX_TERMS:]
        self.is_changed = False
        self.awaits_request = bool(self._starts) and not self._starts[-1].first_request

    @classmethod
    def load(cls, stored: StoredLineage) -> Lineage:
        inherited = stored.seal[_SEAL.size :]
        if stored.seal.startswith(_seal(stored.position, stored.records)):
            return cls(stored.records, inherited=inherited)
        lineage = cls(inherited=inherited + stored.records)
        lineage.is_changed = bool(stored.records)  # they move into the seal, so the next load must not find them twice
        return lineage

    @classmethod
    def of_entries(cls, entries: Iterable[Entry]) -> Lineage:
        """That of a log, in ascending order. It lacks the terms whose first entries are missing."""
        lineage, index, term = cls(), -1, 0
        for entry in entries:
            if entry.index != index + 1:
                lineage.awaits_request = False
            elif entry.term != term or lineage.awaits_request:
                lineage.note(entry, term)
            index, term = entry.index, entry.term
        return lineage

    @classmethod
    def of_starts(cls, starts: list[TermStart]) -> Lineage:
        return cls(_encode(starts))

    def starts(self) -> list[TermStart]:
        """The records that are not inherited."""
        return list(self._starts)

    def positions(self, applied: tuple[int, int]) -> list[tuple[int, int]]:
        """The (index, term) pairs that the store has certainly applied."""
        return _positions(self._starts, [], applied)

    def first_requests(self) -> list[TermStart]:
        return [each for each in self._all() if each.first_request]

    def note(self, entry: Entry, previous_term: int) -> None:
        """Call it for an entry of a new term, and for every entry while `awaits_request`."""
        if entry.term != previous_term:
            self._starts = [*self._starts[1 - MAX_TERMS :], TermStart(entry.index, entry.term, previous_term, 0)]
            if len(self._inherited) + len(self._starts) > MAX_TERMS:
                del self._inherited[:1]
        self.is_changed, self.awaits_request = True, not entry.data
        if entry.data:
            self._starts[-1] = self._starts[-1]._replace(first_request=request_checksum(entry))

    def encode(self) -> bytes:
        """The records that are not inherited, for `Meta.LINEAGE`."""
        return _encode(self._starts)

    def encode_all(self) -> bytes:
        return _encode(self._all())

    def seal(self, position: bytes) -> bytes:
        """The value of `Meta.LINEAGE_SEAL` for a commit at this `StoredLineage.position`. Empty without records."""
        if not self._starts and not self._inherited:
            return b""
        return _seal(position, self.encode()) + _encode(self._inherited)

    def conflict(
        self, applied: tuple[int, int], other: Lineage, other_applied: tuple[int, int], *, is_suspected: bool = False
    ) -> int:
        """An index at which the two stores cannot have applied the same entry, or 0. `applied`: (index, term).

        `is_suspected`: logs or hashes have already shown a difference, which any inherited record may then explain.
        Otherwise only what is certain counts.
        """
        ours, theirs, has_shared = self._since_shared(other)
        certain = [each for each in ours if each in self._starts], [each for each in theirs if each in other._starts]
        if index := _other_request(*((ours, theirs) if is_suspected else certain)):
            return index
        if not (is_suspected or has_shared):  # the records of a former cluster would end with a shared one
            ours, theirs = certain
        other_positions = _positions(theirs, ours, other_applied)
        for index, term in _positions(ours, theirs, applied):
            for other_index, other_term in other_positions:
                # Terms never decrease along a log.
                if (index <= other_index and term > other_term) or (index >= other_index and term < other_term):
                    return min(index, other_index)
        return 0

    def is_prefix(self, applied: tuple[int, int], other: Lineage, other_applied: tuple[int, int]) -> bool:
        """Whether the records show that the other store has applied every entry that this one has."""
        ours, theirs, has_shared = self._since_shared(other)
        if not has_shared or any(each.first_request for each in ours) or self._all()[-1].term != applied[1]:
            return False
        is_passed = any(at >= applied[0] and term == applied[1] for at, term in _positions(theirs, ours, other_applied))
        return is_passed and not self.conflict(applied, other, other_applied, is_suspected=True)

    def _all(self) -> list[TermStart]:
        return self._inherited + self._starts

    def _since_shared(self, other: Lineage) -> tuple[list[TermStart], list[TermStart], bool]:
        """The records of each after the last request that both have, and whether there is one. Histories never merge,
        so an earlier record that differs is wrong."""
        ours, theirs = self._all(), other._all()
        for at, each in reversed(list(enumerate(ours))):
            if each.first_request and each in theirs:
                return ours[at + 1 :], theirs[theirs.index(each) + 1 :], True
        return ours, theirs, False


def request_checksum(entry: Entry) -> int:
    """For `TermStart.first_request`. 0 if the entry has no data."""
    return (int(google_crc32c.value(entry.data[_NAME])) or 1) if entry.data else 0


def _other_request(ours: list[TermStart], theirs: list[TermStart]) -> int:
    """The first index of a term that began with different requests, or 0."""
    requests = {(each.first_index, each.term): each.first_request for each in theirs}
    for each in ours:
        if each.first_request and requests.get((each.first_index, each.term), 0) not in (0, each.first_request):
            return each.first_index
    return 0


def _positions(starts: list[TermStart], others: list[TermStart], applied: tuple[int, int]) -> list[tuple[int, int]]:
    """Known (index, term) pairs. A start that is in `others` too is true for both, or is that of a former cluster."""
    positions, common = [applied], {each[:3] for each in others}
    for each in starts:
        if each[:3] not in common:
            positions += [(each.first_index - 1, each.previous_term), (each.first_index, each.term)]
    return [each for each in positions if each[0]]


def _seal(position: bytes, records: bytes) -> bytes:
    return _SEAL.pack(position, google_crc32c.value(records))


def _encode(starts: list[TermStart]) -> bytes:
    return b"".join([_RECORD.pack(*each) for each in starts])


def _decode(raw: bytes) -> list[TermStart]:
    return [TermStart(*each) for each in _RECORD.iter_unpack(raw)]
