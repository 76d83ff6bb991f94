"""The in-memory Raft log that the core reads: how much of it is kept, and which snapshot replaces the rest.

It keeps the unapplied entries, and before them what a lagging follower may need: a number of entries, also limited in
bytes because one entry holds a whole batch. A follower that needs older entries gets a snapshot, which is always at the
applied index.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import Snapshot

if TYPE_CHECKING:
    from raftkv.raft.types import ConfState, HardState, Index
    from raftkv.state.apply.applier import Applier

MAX_KEPT_BYTES: Final = 64 << 20
"""Limit for applied entries; about 200,000 small writes."""


class ReplicaLog(MemoryStorage):
    """`applier` provides the applied index, and the configuration as of that entry."""

    __slots__ = ("_applier",)

    def __init__(self, applier: Applier, hard_state: HardState, conf_state: ConfState) -> None:
        super().__init__(hard_state, conf_state)
        self._applier = applier

    def snapshot(self) -> Snapshot:
        """Describes the current store. A member that is offered this fetches a snapshot at this index or a later
        one."""
        applier = self._applier
        return Snapshot(applier.index, applier.term, applier.conf_state)

    def first_needed_on_disk(self, durable_index: Index) -> Index:
        """The WAL may drop the entries before this one, now that the store is durable up to `durable_index`.
        Entries kept in memory for followers are kept on disk too."""
        return min(durable_index, self.first_index() - 1)

    def trim(self, keep_entries: int, keep_from: Index | None) -> None:
        """Drop applied entries beyond the limits, but none from `keep_from` on.

        The first entry is always dropped once it is applied. A new member must start from a snapshot: the log does not
        contain the first membership of the cluster.
        """
        applied = self._applier.index
        floor = max(applied - keep_entries, min(applied, 1))
        excess = self.size_bytes - MAX_KEPT_BYTES
        if excess > 0:
            first = self.first_index()
            if applied >= first:
                floor = max(floor, self.entries(first, applied + 1, excess)[-1].index)
        if keep_from is not None:
            floor = min(floor, keep_from)
        if floor >= self.first_index():
            self.compact(floor)
