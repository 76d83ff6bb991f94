"""The version that all members have agreed on, and what follows from it."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.state.apply.batch import HASHED_RESPONSES, LOCAL_RESPONSES
from raftkv.storage.backend import Meta
from raftkv.version import FIRST_CLUSTER_VERSION, LOCAL_RESPONSES_VERSION, etcd_version_of, version_parts

if TYPE_CHECKING:
    from raftkv.state.mvcc import Store
    from raftkv.storage.backend import ReadTxn, WriteTxn


class Versions:
    def __init__(self) -> None:
        self.protocol = ""
        """The highest version that all members support (`version.PROTOCOL_VERSION`). Empty until a leader sets it."""
        self.cluster = ""
        """The same, as clients see it."""
        self.batch_format = HASHED_RESPONSES
        """The newest entry format that all members read."""

    def load(self, txn: ReadTxn, store: Store) -> None:
        self._adopt(store, txn.get(Meta.CLUSTER_VERSION, b"", store.tables.meta))

    def set(self, txn: WriteTxn, store: Store, version: bytes) -> None:
        self._adopt(store, version)
        txn.put(Meta.CLUSTER_VERSION, version, db=store.tables.meta)
        txn.put(Meta.STORAGE_VERSION, self.cluster.encode("ascii"), db=store.tables.meta)  # it follows, as in etcd

    def _adopt(self, store: Store, raw: bytes) -> None:
        version = self.protocol = raw.decode("ascii")
        self.cluster = version and etcd_version_of(version)
        store.follows_36 = version == FIRST_CLUSTER_VERSION
        is_new = bool(version) and version_parts(version) >= version_parts(LOCAL_RESPONSES_VERSION)
        self.batch_format = LOCAL_RESPONSES if is_new else HASHED_RESPONSES
