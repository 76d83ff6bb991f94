"""Applies Raft log entries to a store offline."""

from __future__ import annotations

from dataclasses import replace
from typing import TYPE_CHECKING

from raftkv.state.apply.applier import Applier
from raftkv.state.apply.growth import PAGES_PER_REQUEST, batch_growth
from raftkv.state.apply.lineage import Lineage
from raftkv.state.apply.state_machines import StateMachines
from raftkv.storage.backend import Meta
from raftkv.storage.backend.schema import pack_u64

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.raft import Entry
    from raftkv.state.apply.results import Applied
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import Backend


def load_applier(backend: Backend, store: Store) -> Applier:
    applier = Applier(backend, StateMachines.open(backend, store))
    applier.load()
    return applier


def apply_offline(applier: Applier, backend: Backend, entries: Sequence[Entry]) -> Sequence[Applied]:
    """The backend transaction stays open, so the caller can still abort. Raises NoSpaceError."""
    if backend.commit_due:
        backend.commit()
    backend.reserve_batch(*batch_growth(entries))
    return applier.apply(entries).applied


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
