"""The parts of the replicated state. Each holds the backend's tables, and some of their content."""

from __future__ import annotations

from functools import partial
from typing import TYPE_CHECKING, NamedTuple

from raftkv.state.apply.alarms import Alarms
from raftkv.state.apply.growth import reserve_record
from raftkv.state.auth.store import AuthStore
from raftkv.state.lease.lessor import Lessor
from raftkv.state.membership.members import Members

if TYPE_CHECKING:
    from raftkv.observability.histogram import Histogram
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.handles import ReadTxn


class StateMachines(NamedTuple):
    store: Store
    lessor: Lessor
    members: Members
    alarms: Alarms
    auth: AuthStore

    @classmethod
    def open(cls, backend: Backend, store: Store, lease_ttls: Histogram | None = None) -> StateMachines:
        """They are empty until `load`."""
        tables = backend.tables
        auth = AuthStore(tables, partial(reserve_record, backend))
        return cls(store, Lessor(tables, lease_ttls), Members(tables), Alarms(tables), auth)

    def load(self, txn: ReadTxn) -> None:
        for each in self:
            each.load(txn)
