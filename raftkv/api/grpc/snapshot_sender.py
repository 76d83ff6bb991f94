"""The part of Maintenance.Snapshot that both formats share: confirm, pin and verify the store, and send blobs."""

from __future__ import annotations

import asyncio
import logging
from time import perf_counter, time
from typing import TYPE_CHECKING, Final

from raftkv.display import units
from raftkv.fair_queue import FairQueue, Ticket
from raftkv.pb import rpc_pb2
from raftkv.rpc.causes import ALLOW_STALE_KEY, TEXT_UNCONFIRMED
from raftkv.rpc.codes import Code
from raftkv.server.errors import LeaderChanged
from raftkv.server.snapshot_checks import SnapshotChecks
from raftkv.server.whole_entries import when_whole
from raftkv.storage.backend.errors import BackendError, CorruptionError

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.rpc.service import Call
    from raftkv.server.node import Node
    from raftkv.storage.backend.snapshot.reader import SnapshotReader

_log = logging.getLogger(__name__)

BLOB_BYTES: Final = 32 << 10
"""Maximum payload per message, as in etcd."""
MAX_PROCESSES: Final = 8
"""Snapshots in etcd's format at a time: each takes a process."""
MAX_FILES: Final = 256
"""Snapshots in raftkv's format at a time: each pins the store."""
MAX_PER_CONNECTION: Final = 4
MAX_WAITING: Final = 10_000
"""In each format."""
SLOW_S: Final = 30.0
SNAPSHOT_FAILED: Final = "failed to create snapshot"


class SnapshotSender:
    """Shared by all Snapshot calls of a member."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self.backend = node.backend
        self.loop = node.loop
        self._checks = SnapshotChecks(node.loop, node.backend)
        self.processes: Final = FairQueue(MAX_PROCESSES, MAX_WAITING, MAX_PER_CONNECTION)
        self.files: Final = FairQueue(MAX_FILES, MAX_WAITING, MAX_PER_CONNECTION)
        self._open: dict[SnapshotReader, asyncio.Task[Exception | None]] = {}
        """With its verification."""

    def enter(self, queue: FairQueue, call: Call, begin: Callable[[], None]) -> Ticket:
        """Call `begin` when it is the call's turn. Release the ticket when the call and its snapshot are closed."""

        def on_decided(ticket: Ticket) -> None:
            if not ticket.has_slot:
                if not call.cancelled:
                    call.fail(Code.UNAVAILABLE, f"{MAX_WAITING} snapshots are already waiting; retry later")
            elif call.metadata(ALLOW_STALE_KEY) == "true":
                when_whole(self.loop, self.backend, call, begin)
            else:
                self._node.linearizable(on_confirmed, call)

        def on_confirmed(_call: Call, error: Exception | None) -> None:
            if call.cancelled:
                return
            if error is None:
                when_whole(self.loop, self.backend, call, begin)
            elif isinstance(error, LeaderChanged):
                self._node.linearizable(on_confirmed, call)
            else:
                # Not UNAVAILABLE, which etcdctl would retry for ever without a word.
                call.fail(Code.FAILED_PRECONDITION, TEXT_UNCONFIRMED)

        return queue.enter(call, on_decided)

    def begin_snapshot(self, call: Call) -> SnapshotReader | None:
        """Returns None, after failing the call, if the store cannot be pinned. Otherwise call `end_snapshot`."""
        try:
            snapshot = self.backend.begin_snapshot()
        except (BackendError, OSError) as failure:
            self.fail(call, failure)
            return None
        self._open[snapshot] = self._checks.start(snapshot)
        return snapshot

    def end_snapshot(self, snapshot: SnapshotReader) -> None:
        self._open.pop(snapshot).cancel()
        snapshot.close()

    def finish(self, call: Call, snapshot: SnapshotReader, digest: bytes, started_s: float, size_bytes: int) -> None:
        """Send the SHA-256 once the snapshot is verified. Without it, no client takes the file for a good one."""

        def on_checked(check: asyncio.Task[Exception | None]) -> None:
            if check.cancelled() or snapshot not in self._open:
                return
            if (failure := check.result()) is not None:
                self.fail(call, failure)
                return
            self.send_blob(call, digest, 0)
            self._note_sent(started_s, size_bytes)
            call.finish()

        self._open[snapshot].add_done_callback(on_checked)

    def fail(self, call: Call, failure: BaseException) -> None:
        if isinstance(failure, CorruptionError):
            self.backend.report_corruption(failure)
        call.fail(Code.UNAVAILABLE if self.backend.corrupted.done() else Code.INTERNAL, f"{SNAPSHOT_FAILED}: {failure}")

    def send_blob(self, call: Call, blob: bytes, remaining_bytes: int) -> bool:
        """Returns whether the stream is still writable."""
        version = self._node.applier.cluster_version
        response = rpc_pb2.SnapshotResponse(remaining_bytes=max(remaining_bytes, 0), blob=blob, version=version)
        return call.send(response.SerializeToString())

    def _note_sent(self, started_s: float, size_bytes: int) -> None:
        took_s = perf_counter() - started_s
        self._node.counters.backups += 1
        self._node.counters.last_snapshot_s = time()
        self._node.events.add("snapshot", f"sent a client a snapshot of {units.size(size_bytes)}")
        self._node.durations.snapshot.observe(took_s)
        if took_s > SLOW_S:
            fields = {"took_s": round(took_s), "size_bytes": size_bytes}
            _log.warning("slow snapshot download kept the database from reusing free pages", extra={"kv": fields})


class SnapshotCall:
    """Base class of the receiver of one call, in either format. It has its turn until the call and its snapshot are
    closed."""

    def __init__(self, sender: SnapshotSender, call: Call, queue: FairQueue) -> None:
        self._sender = sender
        self._call = call
        self._queue = queue
        self._ticket: Ticket | None = None
        self._snapshot: SnapshotReader | None = None
        self._is_closed = False
        self._sent_bytes = 0
        self._started_s = perf_counter()

    def on_message(self, _message: bytes) -> None:
        self._ticket = self._sender.enter(self._queue, self._call, self._begin)
        self._leave_if_done()

    def on_half_close(self) -> None: ...

    def _begin(self) -> None:
        self._snapshot = self._sender.begin_snapshot(self._call)
        if self._snapshot is not None:
            self._start(self._snapshot)

    def _start(self, snapshot: SnapshotReader) -> None:
        raise NotImplementedError

    def _send(self, data: bytes, size_bytes: int) -> bool:
        """Send the next bytes of a file of this size. Returns whether the stream is still writable."""
        is_writable = True
        for start in range(0, len(data), BLOB_BYTES):
            blob = data[start : start + BLOB_BYTES]
            self._sent_bytes += len(blob)
            is_writable = self._sender.send_blob(self._call, blob, size_bytes - self._sent_bytes)
        return is_writable

    def _end_snapshot(self) -> None:
        if self._snapshot is not None:
            self._sender.end_snapshot(self._snapshot)
            self._snapshot = None
        self._leave_if_done()

    def _leave_if_done(self) -> None:
        if self._ticket is not None and self._is_closed and self._snapshot is None:
            self._ticket.release()
