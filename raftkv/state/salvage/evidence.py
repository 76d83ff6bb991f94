"""Whether stores and WALs belong to one history, so that one may fill the gaps of another.

A cluster id does not show that: a restore with the same settings keeps it, and so does --force-new-cluster. Two parts
belong together if they share a *witness*, a random number that only one history has, and nothing in them conflicts.
A restore replaces all witnesses. After --force-new-cluster both sides keep them, but their later entries conflict.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import suppress
from functools import cached_property
from typing import TYPE_CHECKING, NamedTuple

from raftkv.raft.types import EntryType
from raftkv.state.apply.batch import HEAD_BYTES
from raftkv.state.apply.lineage import Lineage
from raftkv.state.mvcc.compression import decompress_event
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import Meta, read_lineage, unpack_revision

if TYPE_CHECKING:
    from pathlib import Path

    from raftkv.raft.types import Entry
    from raftkv.state.salvage.records import Gaps


class Part:
    """What one store or one WAL shows about its history."""

    def __init__(self, source: Path, path: Path, cluster_id: int, data_ids: dict[int, int]) -> None:
        """`source`: the directory or file in which the part was found. `cluster_id`: 0 if it is unknown."""
        self.source, self.path, self.cluster_id, self.data_ids = source, path, cluster_id, data_ids
        self.store: Gaps | None = None
        self.entries: dict[int, Entry] = {}
        self.lineage = Lineage()
        self.position = (0, 0)
        self.state_hash = 0

    @classmethod
    def of_store(cls, source: Path, store: Gaps) -> Part:
        part = cls(source, store.store.path, store.number(Meta.CLUSTER_ID), store.data_ids)
        part.store, part.position = store, store.position or (0, 0)
        part.lineage = Lineage.load(read_lineage(store.tables["meta"].get))
        if "meta" not in store.incomplete_tables:
            part.state_hash = store.number(Meta.STATE_HASH)
        return part

    def with_entries(self, entries: dict[int, Entry]) -> Part:
        """`entries`: those of its WAL that no leader has replaced."""
        self.entries, self.lineage = entries, Lineage.of_entries(each for _, each in sorted(entries.items()))
        if entries:
            self.position = max(entries), entries[max(entries)].term
        return self

    @cached_property
    def witnesses(self) -> set[object]:
        """Data ids, and the random numbers of batches. Clusters of the first release have only those."""
        found: set[object] = {*self.data_ids.values(), *self.lineage.first_requests()}
        found.update(
            (at, each.data[:HEAD_BYTES])
            for at, each in self.entries.items()
            if each.data and each.type is EntryType.NORMAL
        )
        if self.state_hash and self.position[0]:
            found.add((*self.position, self.state_hash))
        return found


class Mismatch(NamedTuple):
    first: Part
    second: Part
    reason: str
    """Empty if nothing conflicts, but there is no witness either."""


def find_mismatch(parts: Sequence[Part]) -> Mismatch | None:
    """None if all may be combined. Parts of one source need no witness. Raises OSError."""
    for number, first in enumerate(parts):
        for second in parts[number + 1 :]:
            if reason := next(_conflicts(first, second), ""):
                return Mismatch(first, second, reason)
    joined, rest = [parts[0]], list(parts[1:])
    for known in joined:
        for each in [each for each in rest if each.source == known.source or each.witnesses & known.witnesses]:
            joined.append(each)
            rest.remove(each)
    return Mismatch(parts[0], rest[0], "") if rest else None


def other_directory(ours: dict[int, int], theirs: dict[int, int]) -> int:
    """The id of a member that has different data directories in the two, or 0. Within a history it has only one."""
    return next((member_id for member_id, each in ours.items() if theirs.get(member_id, each) != each), 0)


def _conflicts(first: Part, second: Part) -> Iterator[str]:
    if first.cluster_id and second.cluster_id and first.cluster_id != second.cluster_id:
        yield f"they belong to different clusters, {first.cluster_id:x} and {second.cluster_id:x}"
    if member_id := other_directory(first.data_ids, second.data_ids):
        yield f"member {member_id:x} was restored or created again between them"
    if index := first.lineage.conflict(first.position, second.lineage, second.position):
        yield f"they have different entries at index {index}"
    for index, entry in first.entries.items():
        if second.entries.get(index, entry) != entry:
            yield f"they have different entries at index {index}"
    if first.store is None or second.store is None or first.source == second.source:
        return
    are_hashes_known = first.state_hash != 0 and second.state_hash != 0
    if are_hashes_known and first.position == second.position and first.state_hash != second.state_hash:
        yield f"they have different states after entry {first.position[0]}"
    for store, other in ((first.store, second.store), (second.store, first.store)):
        if revision := _other_event(store, other):
            yield f"they have different writes at revision {revision}"


def _other_event(store: Gaps, other: Gaps) -> int:
    """The revision of a recent event that differs, or 0. It also works without a position or a lineage."""
    events = store.last_events
    with suppress(SchemaError):  # in a format without checksums
        for revision, event in other.store.find("events", events):
            if decompress_event(event) != decompress_event(events[revision]):
                return unpack_revision(revision)[0]
    return 0
