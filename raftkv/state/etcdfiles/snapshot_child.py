"""The process that writes a snapshot in etcd's format. snapshot.py starts it, and reads what it sends."""

from __future__ import annotations

import hashlib
from typing import Final

from raftkv.state.etcdfiles.bbolt.layout import BboltError
from raftkv.state.etcdfiles.bbolt.writer import FileWriter
from raftkv.state.etcdfiles.export import etcd_buckets
from raftkv.state.etcdfiles.snapshot_pipe import NUMBER
from raftkv.storage.backend.errors import BackendError
from raftkv.storage.backend.snapshot.live_store import LiveStore

_WRITE_BYTES: Final = 1 << 18


def write_snapshot(store_fd: str, target_fd: str) -> None:
    """Runs in the child process."""
    store = LiveStore(int(store_fd))
    with open(int(target_fd), "wb", _WRITE_BYTES) as target:
        target.write(NUMBER.pack(store.txn_id))
        target.flush()
        try:
            writer = FileWriter(etcd_buckets(store))
            target.write(NUMBER.pack(writer.plan()))
            sha256 = hashlib.sha256()
            for chunk in writer.pages():
                sha256.update(chunk)
                target.write(chunk)
        except BboltError as failure:
            raise BackendError(f"the store does not fit into etcd's format: {failure}") from failure
        target.write(sha256.digest())
