"""The part of the log that is on disk: the interface that `RawNode` reads, and an implementation in memory.

Raft only reads it. The caller writes: first to the WAL, then here, then it calls `RawNode.advance_append`.
"""

from __future__ import annotations

from collections.abc import Sequence
from typing import Protocol

from .errors import Compacted, SnapshotUnavailable, Unavailable
from .types import ENTRY_HEADER_SIZE_BYTES, ConfState, Entry, HardState, Index, Snapshot, Term


class Storage(Protocol):
    """The log on disk, from first_index to last_index."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        """As saved. The ConfState is the one in force at `Config.applied`."""
        ...

    def entries(self, lo: Index, hi: Index, max_bytes: int) -> list[Entry]:
        """Entries of [lo, hi), at most max_bytes but at least one.

        Raises Compacted if lo < first_index, Unavailable if hi > last_index + 1.
        """
        ...

    def term(self, index: Index) -> Term:
        """Also known for first_index - 1. Raises Compacted before that, Unavailable after last_index."""
        ...

    def first_index(self) -> Index: ...

    def last_index(self) -> Index: ...

    def snapshot(self) -> Snapshot:
        """The newest snapshot, not older than first_index - 1. Raises SnapshotUnavailable.

        Create a new one after every applied membership change. A snapshot is not sent to a member that it does not
        contain, so a new member would wait until there is a newer one.
        """
        ...


def limit_size(entries: list[Entry], max_bytes: int) -> list[Entry]:
    """As many of the first entries as fit into max_bytes, but at least one."""
    total = 0
    for k, entry in enumerate(entries):
        total += len(entry.data) + ENTRY_HEADER_SIZE_BYTES
        if total > max_bytes and k:
            return entries[:k]
    return entries


def _total_bytes(entries: Sequence[Entry]) -> int:
    total = len(entries) * ENTRY_HEADER_SIZE_BYTES
    for entry in entries:
        total += len(entry.data)
    return total


class MemoryStorage:
    """A Storage in memory. It grows until the caller calls `compact`."""

    __slots__ = ("_base_index", "_base_term", "_entries", "_hard_state", "_snapshot", "size_bytes")

    def __init__(
        self,
        hard_state: HardState = HardState(),  # noqa: B008 - immutable
        conf_state: ConfState = ConfState(),  # noqa: B008 - immutable
    ) -> None:
        self._hard_state = hard_state
        self._base_index: Index = 0
        """Index of the entry before _entries[0]."""
        self._base_term: Term = 0
        """Term of that entry."""
        self._entries: list[Entry] = []
        self._snapshot = Snapshot(0, 0, conf_state)
        """The newest one. It is not older than _base_index, or there is none that followers could be sent."""
        self.size_bytes = 0
        """Of all entries, as `Entry.size_bytes` counts. The caller uses it to decide when to compact."""

    def initial_state(self) -> tuple[HardState, ConfState]:
        return self._hard_state, self._snapshot.conf_state

    def entries(self, lo: Index, hi: Index, max_bytes: int) -> list[Entry]:
        start = lo - self._base_index - 1
        if start < 0:
            raise Compacted(f"entry {lo} was compacted; the log begins at {self._base_index + 1}")
        stop = hi - self._base_index - 1
        if stop > len(self._entries):
            raise Unavailable(f"there is no entry {hi - 1} yet; the log ends at {self.last_index()}")
        return limit_size(self._entries[start:stop], max_bytes)

    def term(self, index: Index) -> Term:
        k = index - self._base_index - 1
        if k < -1:
            raise Compacted(f"entry {index} was compacted; the log begins at {self._base_index + 1}")
        if k == -1:
            return self._base_term
        if k >= len(self._entries):
            raise Unavailable(f"there is no entry {index} yet; the log ends at {self.last_index()}")
        return self._entries[k].term

    def first_index(self) -> Index:
        return self._base_index + 1

    def last_index(self) -> Index:
        return self._base_index + len(self._entries)

    def snapshot(self) -> Snapshot:
        if self._snapshot.index < self._base_index:
            raise SnapshotUnavailable("the log was compacted past the newest snapshot")
        return self._snapshot

    def set_hard_state(self, hard_state: HardState) -> None:
        self._hard_state = hard_state

    def append(self, entries: Sequence[Entry]) -> None:
        """Append entries, replacing everything from the first one's index on.

        Skips entries that have been compacted. A gap after last_index is a bug in the caller.
        """
        if not entries:
            return
        at = entries[0].index - self._base_index - 1
        if at < 0:
            entries = entries[-at:]
            at = 0
        known = self._entries
        assert at <= len(known), f"append at {entries[0].index} leaves a gap after {self.last_index()}"
        if at < len(known):
            self.size_bytes -= _total_bytes(known[at:])
            del known[at:]
        known.extend(entries)
        self.size_bytes += _total_bytes(entries)

    def compact(self, index: Index) -> None:
        """Remove entries up to and including index. Raises Compacted or Unavailable if it is not in the log."""
        term = self.term(index)
        count = index - self._base_index
        self.size_bytes -= _total_bytes(self._entries[:count])
        del self._entries[:count]
        self._base_index = index
        self._base_term = term

    def create_snapshot(self, index: Index, conf_state: ConfState, data: bytes = b"") -> Snapshot:
        """The state at index, with the configuration of that time, can now be sent to followers.

        Raises Compacted if there is a newer snapshot, Unavailable if the log does not reach as far as index.
        """
        if index < self._snapshot.index:
            raise Compacted(f"there is a newer snapshot, at {self._snapshot.index}")
        self._snapshot = Snapshot(index, self.term(index), conf_state, data)
        return self._snapshot

    def apply_snapshot(self, snapshot: Snapshot) -> None:
        """Replace the whole log by the snapshot. Raises Compacted if there is a newer one."""
        if snapshot.index < self._snapshot.index:
            raise Compacted(f"there is a newer snapshot, at {self._snapshot.index}")
        self._snapshot = snapshot
        self._base_index = snapshot.index
        self._base_term = snapshot.term
        self._entries = []
        self.size_bytes = 0
