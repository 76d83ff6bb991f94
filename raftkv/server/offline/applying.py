"""Applies entries of a log to a store that no member serves."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING

from raftkv.apply import Alarms, Applier, batch_growth, reserve_record
from raftkv.auth import AuthStore
from raftkv.lease import Lessor
from raftkv.membership import Members

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.apply import Applied
    from raftkv.backend import Backend
    from raftkv.mvcc import Store
    from raftkv.raft import Entry


def load_applier(backend: Backend, store: Store) -> Applier:
    tables = backend.tables
    auth = AuthStore(tables, partial(reserve_record, backend))
    applier = Applier(backend, store, Lessor(tables), Members(tables), Alarms(tables), auth)
    applier.load()
    return applier


def apply_offline(applier: Applier, backend: Backend, entries: Sequence[Entry]) -> Sequence[Applied]:
    """Nothing of these entries is committed yet, so the caller can still abort. Raises NoSpaceError."""
    if backend.commit_due:
        backend.commit()
    backend.reserve_batch(*batch_growth(entries))
    return applier.apply(entries).applied
