"""The stored cluster version. An entry is applied according to the one before it, so a replay has the same results."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.state.mvcc.prefix_quotas import delete_quotas
from raftkv.storage.backend.schema import Meta
from raftkv.version import FIRST_CLUSTER_VERSION, QUOTAS_VERSION, version_parts

if TYPE_CHECKING:
    from raftkv.state.mvcc.store import Store
    from raftkv.storage.backend.handles import ReadTxn, WriteTxn


class Versions:
    def __init__(self) -> None:
        self.protocol = ""
        """Below `version.PROTOCOL_VERSION` only in the data of early releases. Empty until a leader sets it."""
        self.cluster = ""
        """The same, as clients see it."""
        self.has_quotas = False

    def load(self, txn: ReadTxn, store: Store) -> None:
        """Call this after `store.load`."""
        self._adopt(store, store.tables.meta.get(txn, Meta.CLUSTER_VERSION) or b"")

    def set(self, txn: WriteTxn, store: Store, version: bytes) -> None:
        """Quotas end when the version drops below QUOTAS_VERSION. An older release keeps their records, so they are
        also deleted when it rises: otherwise they would return on some members only."""
        had_quotas = self.has_quotas
        self._adopt(store, version)
        if self.has_quotas != had_quotas:
            delete_quotas(txn, store.tables)
        store.tables.meta.put(txn, Meta.CLUSTER_VERSION, version)
        store.tables.meta.put(txn, Meta.STORAGE_VERSION, self.cluster.encode("ascii"))  # it follows, as in etcd

    def _adopt(self, store: Store, raw: bytes) -> None:
        version = self.protocol = raw.decode("ascii")
        self.cluster = version and f"{version.rpartition('.')[0]}.0"
        store.follows_36 = version == FIRST_CLUSTER_VERSION
        self.has_quotas = bool(version) and version_parts(version) >= version_parts(QUOTAS_VERSION)
        if not self.has_quotas:
            store.quotas = None
