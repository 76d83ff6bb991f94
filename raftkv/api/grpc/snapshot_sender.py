"""What Maintenance.Snapshot does for both formats: pin the store, send blobs, and count finished snapshots."""

from __future__ import annotations

import asyncio
import logging
from time import perf_counter
from typing import TYPE_CHECKING, Final, Protocol

from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.storage.backend import BackendError

if TYPE_CHECKING:
    from raftkv.observability.histogram import Histogram
    from raftkv.rpc.service import Call
    from raftkv.state.apply import Applier
    from raftkv.storage.backend import Backend, SnapshotReader

_log = logging.getLogger(__name__)

BLOB_BYTES: Final = 32 << 10
"""The most that one message carries, as in etcd."""
SLOW_S: Final = 30.0
NOT_COPIED: Final = "failed to create snapshot"


class Counters(Protocol):
    backups: int
    """Snapshots that clients have received whole."""


class SnapshotSender:
    """One for all Snapshot calls of a member."""

    def __init__(
        self,
        backend: Backend,
        applier: Applier,
        durations: Histogram,
        counters: Counters,
        loop: asyncio.AbstractEventLoop,
    ) -> None:
        self.backend = backend
        self.applier = applier
        self.durations = durations
        self.counters = counters
        self.loop = loop
        self.processes = 0
        """Child processes that are writing snapshots."""

    def begin_snapshot(self, call: Call) -> SnapshotReader | None:
        """Fails the call if there can be none."""
        try:
            return self.backend.begin_snapshot()
        except (BackendError, OSError) as failure:
            call.fail(Code.INTERNAL, f"{NOT_COPIED}: {failure}")
            return None

    def send(self, call: Call, data: bytes, sent_bytes: int, size_bytes: int) -> bool:
        """The next bytes of a file, behind those that were sent before. Returns whether there is room for more."""
        room = True
        for start in range(0, len(data), BLOB_BYTES):
            blob = data[start : start + BLOB_BYTES]
            room = self.send_blob(call, blob, size_bytes - sent_bytes - start - len(blob))
        return room

    def send_blob(self, call: Call, blob: bytes, remaining_bytes: int) -> bool:
        """Whether there is room for more."""
        version = self.applier.cluster_version
        response = rpc_pb2.SnapshotResponse(remaining_bytes=max(remaining_bytes, 0), blob=blob, version=version)
        return call.send(response.SerializeToString())

    def note_sent(self, began_s: float, size_bytes: int) -> None:
        """A client has a whole snapshot."""
        took_s = perf_counter() - began_s
        self.counters.backups += 1
        self.durations.observe(took_s)
        if took_s > SLOW_S:
            fields = {"took_s": round(took_s), "size_bytes": size_bytes}
            _log.warning("slow snapshot download kept the database from reusing free pages", extra={"kv": fields})
