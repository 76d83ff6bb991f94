"""Writes for tests without an applier. Deletes and revokes are generators, which do nothing until they are consumed."""

from __future__ import annotations

from raftkv.state.lease.lessor import Lessor
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.writer import Writer
from raftkv.storage.backend.handles import WriteTxn


def new_writer(store: Store, txn: WriteTxn) -> Writer:
    """A writer that reserves no disk space."""
    return Writer(store, txn, lambda _size_bytes: None)


def delete_range(writer: Writer, key: bytes, range_end: bytes = b"") -> list[bytes]:
    """Returns the revisions of the deleted keys."""
    return [revision for revisions in writer.delete_in_steps(key, range_end) for revision in revisions]


def revoke_lease(lessor: Lessor, txn: WriteTxn, lease_id: int) -> list[bytes]:
    """Returns the keys of the lease, in order."""
    return [key for keys in lessor.revoke_in_steps(txn, lease_id) for key in keys]
