"""Applies Raft log entries to a store offline.

A log may be many times as large as its store. A member stays small because it deletes compacted revisions in the
background, and because its checkpoints let LMDB reuse the freed pages. Here `reclaim` does both, between entries.
"""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING, Final

from raftkv.state.apply.applier import Applier
from raftkv.state.apply.growth import PAGES_PER_REQUEST, batch_growth
from raftkv.state.apply.lineage import Lineage
from raftkv.state.apply.state_machines import StateMachines
from raftkv.state.mvcc.compaction import EVENTS_PER_STEP, PAGES_PER_EVENT
from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.schema import Meta, pack_u64

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.raft.types import Entry
    from raftkv.state.apply.results import Applied
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend

RECLAIM_BYTES: Final = 8 << 20
"""Space is reclaimed after this much was reserved for new values. That takes an fsync, so not after every entry."""


def load_applier(backend: Backend, store: Store) -> Applier:
    applier = Applier(backend, StateMachines.open(backend, store))
    applier.load()
    return applier


def apply_offline(applier: Applier, backend: Backend, entries: Sequence[Entry]) -> Sequence[Applied]:
    """Apply the entries, and leave them uncommitted, so the caller can still abort. Raises NoSpaceError, OSError."""
    if backend.commit_due or backend.open_bytes >= RECLAIM_BYTES:
        reclaim(applier, backend)
    backend.reserve_batch(*batch_growth(entries))
    return applier.apply(entries).applied


def commit_offline(applier: Applier, backend: Backend) -> None:
    """Commit between entries. Every commit leaves old copies of pages behind, so they are reclaimed in time. Raises
    NoSpaceError, OSError."""
    if backend.rewritten_bytes + backend.open_bytes >= RECLAIM_BYTES:
        reclaim(applier, backend)
    backend.commit()


def reclaim(applier: Applier, backend: Backend) -> None:
    """Delete the compacted revisions, commit, and make all free pages reusable. On a full disk, deleting is left to the
    member. Raises NoSpaceError, OSError."""
    compaction, pages = applier.machines.store.compaction, PAGES_PER_EVENT * EVENTS_PER_STEP
    while compaction.pending:
        if backend.commit_due:
            backend.make_durable()
        try:
            backend.reserve_batch(RECLAIM_BYTES, pages, deletes_events=True)
        except NoSpaceError:
            break  # deleting copies pages, and must not take the space of the next entries
        backend.unreserve(RECLAIM_BYTES, 0)
        try:
            compaction.remove_batch(backend.begin_write())
        except Exception as failure:
            backend.poison(failure)
            raise
    backend.make_durable()


def leave_history(applier: Applier, backend: Backend) -> None:
    """For a store whose state no member had after that entry: removes the evidence by which a salvage would combine it
    with the files of those members. The caller commits. Raises NoSpaceError."""
    backend.reserve_batch(0, PAGES_PER_REQUEST)
    txn = backend.begin_write()
    for member in applier.machines.members:
        record = replace(member, data_id=0).to_record()
        backend.tables.members.put(txn, pack_u64(member.id), record.SerializeToString())
    backend.tables.meta.delete(txn, Meta.LINEAGE)
    applier.lineage = Lineage()
