"""Applies Raft log entries to a store offline."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from raftkv.state.apply import Alarms, Applier, batch_growth, reserve_record
from raftkv.state.auth import AuthStore
from raftkv.state.lease import Lessor
from raftkv.state.membership import Members

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.raft import Entry
    from raftkv.state.apply import Applied
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import Backend


def load_applier(backend: Backend, store: Store) -> Applier:
    tables = backend.tables
    auth = AuthStore(tables, partial(reserve_record, backend))
    applier = Applier(backend, store, Lessor(tables), Members(tables), Alarms(tables), auth)
    applier.load()
    return applier


def apply_offline(applier: Applier, backend: Backend, entries: Sequence[Entry]) -> Sequence[Applied]:
    """The backend transaction stays open, so the caller can still abort. Raises NoSpaceError."""
    if backend.commit_due:
        backend.commit()
    backend.reserve_batch(*batch_growth(entries))
    return applier.apply(entries).applied
