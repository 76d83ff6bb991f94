"""Maintenance.Snapshot: streams a point-in-time snapshot of the store, followed by its SHA-256.

The stream has etcd's format (etcd_snapshot.py), so that etcd's tools can read it. With the metadata
`raftkv-snapshot-format: raftkv` it is raftkv's own data file, which is faster to create and restore. A thread reads it
one chunk at a time, no faster than the client does. So only one chunk is in memory, however large the store is, and
writes continue meanwhile.

The snapshot is pinned after a linearizable read, so it has every write that was acknowledged before the call, unless
the metadata says `raftkv-allow-stale: true`.
"""

from __future__ import annotations

import asyncio
import hashlib
import logging
from typing import TYPE_CHECKING, Final

from raftkv.api.grpc.etcd_snapshot import EtcdSnapshotStream
from raftkv.api.grpc.snapshot_sender import SnapshotCall, SnapshotSender
from raftkv.rpc.codes import Code
from raftkv.state.etcdfiles.snapshot import FORMAT_KEY, RAFTKV_FORMAT

if TYPE_CHECKING:
    from raftkv.api.context import Handlers
    from raftkv.rpc.service import Call, StreamReceiver
    from raftkv.server.node import Node
    from raftkv.storage.backend.snapshot.reader import SnapshotReader

_log = logging.getLogger(__name__)

CHUNK_BYTES: Final = 1 << 20
"""The thread reads and hashes this much at a time."""


class Snapshots:
    def __init__(self, node: Node) -> None:
        self._node = node
        self._sender = SnapshotSender(node)

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Maintenance/Snapshot": self.open}

    def open(self, call: Call) -> StreamReceiver:
        if call.metadata(FORMAT_KEY) == RAFTKV_FORMAT:
            return SnapshotStream(self._sender, call)
        if quotas := len(self._node.store.all_quotas):
            _log.warning("snapshot in etcd's format omits the prefix quotas", extra={"kv": {"quotas": quotas}})
        return EtcdSnapshotStream(self._sender, call)


class SnapshotStream(SnapshotCall):
    """Sends raftkv's own data file."""

    def __init__(self, sender: SnapshotSender, call: Call) -> None:
        super().__init__(sender, call, sender.files)
        self._hash = hashlib.sha256()
        self._reading: asyncio.Future[bytes] | None = None
        self._waits_for_client = False

    def _start(self, _snapshot: SnapshotReader) -> None:
        self._read()

    def _read(self) -> None:
        self._reading = self._sender.loop.run_in_executor(None, self._read_chunk)
        self._reading.add_done_callback(self._on_chunk)

    def _read_chunk(self) -> bytes:
        """Runs in a thread. The event loop does not touch the snapshot or the hash until `_on_chunk`."""
        assert self._snapshot is not None
        chunk = self._snapshot.read(self._sent_bytes, CHUNK_BYTES)
        self._hash.update(chunk)
        return chunk

    def _on_chunk(self, reading: asyncio.Future[bytes]) -> None:
        self._reading = None
        if self._is_closed or self._call.cancelled:
            self._end_snapshot()
            return
        failure = reading.exception()
        if failure is not None:
            self._call.fail(Code.INTERNAL, f"failed to read snapshot: {failure}")
            return
        chunk = reading.result()
        assert self._snapshot is not None
        if not chunk:
            self._sender.finish(self._call, self._snapshot, self._hash.digest(), self._started_s, self._sent_bytes)
        elif self._send(chunk, self._snapshot.size_bytes):
            self._read()
        else:
            self._waits_for_client = True

    def on_writable(self) -> None:
        if self._waits_for_client:
            self._waits_for_client = False
            self._read()

    def on_closed(self) -> None:
        self._is_closed = True
        self._waits_for_client = False
        if self._reading is None:  # otherwise the thread still reads, and `_on_chunk` closes
            self._end_snapshot()
