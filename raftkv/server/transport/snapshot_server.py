"""Serves snapshots to peers that lag too far behind to catch up from the log.

A snapshot is a consistent view of the store, kept open while a peer reads it. The reader requests chunks at its own
pace and retries failed requests, so a broken connection costs only the chunks in flight. Idle snapshots are closed.
Reads run in a thread. The receiving side is `snapshot_fetch`. The peer protocol calls a snapshot a "copy".
"""

from __future__ import annotations

import asyncio
import logging
import secrets
from collections.abc import Callable
from contextlib import suppress
from typing import TYPE_CHECKING, Final

import google_crc32c

from raftkv.pb import peer_pb2
from raftkv.rpc.codes import Code
from raftkv.server.snapshot_checks import SnapshotChecks
from raftkv.server.transport.transfers import TransferTable
from raftkv.server.whole_entries import when_whole
from raftkv.storage.backend.errors import BackendError, CorruptionError
from raftkv.storage.backend.schema import SCHEMA_VERSION

if TYPE_CHECKING:
    from raftkv.observability.histogram import Histogram
    from raftkv.rpc.service import Call
    from raftkv.storage.backend.backend import Backend
    from raftkv.storage.backend.snapshot.reader import SnapshotReader

_log = logging.getLogger(__name__)

MAX_SNAPSHOTS: Final = 16
"""Limit on open snapshots. Further requests fail with RESOURCE_EXHAUSTED, and are retried."""
MAX_CHUNK_BYTES: Final = 1 << 20
IDLE_S: Final = 30.0
"""A snapshot that was not read for this long is closed."""
RESUME_TIMEOUT_S: Final = 2.0
"""A peer that reconnects while it has a snapshot open, or was offered one, must read within this time. Otherwise it was
restarted, or does not need it."""
KEEP_LOG_S: Final = 30.0
"""After a snapshot was received, the log entries after it are kept for this long: the receiver needs them next."""


class _OpenSnapshot:
    __slots__ = ("ended", "reader", "reading", "received", "snapshot", "started_s", "used_s")

    def __init__(self, snapshot: SnapshotReader, reader: int, now: float) -> None:
        self.snapshot = snapshot
        self.reader = reader
        self.started_s = self.used_s = now
        self.reading = 0
        """Reads in progress in threads. The snapshot must stay open until they finish."""
        self.ended = False
        """The reader has finished. The snapshot is closed after the last read has returned."""
        self.received: bool | None = None
        """Whether the reader has all of it. None: the reader has opened another snapshot instead."""


class SnapshotServer:
    """`on_ended(member_id, received)` is called when a member has received its snapshot, or failed to."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        backend: Backend,
        conf_state: Callable[[], bytes],
        on_ended: Callable[[int, bool], None],
        durations: Histogram | None = None,
    ) -> None:
        """`conf_state`: the current configuration, encoded. `durations`: of complete transfers, in seconds."""
        self._loop = loop
        self._backend = backend
        self._conf_state = conf_state
        self._on_ended = on_ended
        self._durations = durations
        self._open: dict[int, _OpenSnapshot] = {}
        self._expected: dict[int, float] = {}
        """Members that were offered a snapshot, or may have abandoned theirs -> deadline for their next read (loop
        time)."""
        self._kept: list[tuple[float, int]] = []
        """(expiry, index): the log from this index on is kept for a member that has received a snapshot."""
        self._receivers: set[int] = set()
        """Members that have received a whole snapshot."""
        self._checks = SnapshotChecks(loop, backend)
        self._check: asyncio.Task[Exception | None] | None = None
        self.sent = 0
        """Snapshots that were received completely."""
        self.failed = 0
        self.transfers = TransferTable("etcd_network_snapshot_send_total_duration_seconds")

    def __len__(self) -> int:
        return len(self._open)

    @property
    def oldest_index(self) -> int | None:
        """Members that are reading or have received a snapshot still need the log from this index on. None if there are
        none."""
        indexes = [each.snapshot.consistent_index for each in self._open.values()] + [index for _, index in self._kept]
        return min(indexes, default=None)

    def expect(self, member_id: int) -> None:
        """That member was offered a snapshot. If it does not start fetching in time, `on_ended` is called."""
        self._expected[member_id] = self._loop.time() + IDLE_S

    def on_member_connected(self, member_id: int) -> None:
        """That member has connected, perhaps after a restart. If it was reading a snapshot, check that it resumes. If
        it was offered one, its response that it needs none may have been lost with the previous connection."""
        if member_id in self._expected or any(each.reader == member_id for each in self._open.values()):
            soon_s = self._loop.time() + RESUME_TIMEOUT_S
            self._expected[member_id] = min(self._expected.get(member_id, soon_s), soon_s)

    def on_member_lost(self, member_id: int) -> None:
        """The connection to that member has broken, and the snapshot offer may be lost. Do not wait for a response."""
        if member_id in self._expected:
            self._give_up_waiting(member_id)

    # --- requests -----------------------------------------------------------------------------------------------------

    def open(self, call: Call, reader: int, request: peer_pb2.OpenCopyRequest) -> None:
        if request.schema_version < SCHEMA_VERSION:
            formats = f"it reads stores of format {request.schema_version}, and the snapshot has {SCHEMA_VERSION}"
            call.fail(Code.FAILED_PRECONDITION, f"upgrade this member first: {formats}")
        else:
            when_whole(self._loop, self._backend, call, lambda: self._open_now(call, reader, request))

    def _open_now(self, call: Call, reader: int, request: peer_pb2.OpenCopyRequest) -> None:
        for copy_id in [key for key, each in self._open.items() if each.reader == reader]:
            self._end_when_read(copy_id, received=None)
        if len(self._open) >= MAX_SNAPSHOTS:
            call.fail(Code.RESOURCE_EXHAUSTED, "too many snapshot transfers in progress; retry later")
            return
        try:
            snapshot = self._backend.begin_snapshot()
        except (BackendError, OSError) as failure:
            if isinstance(failure, CorruptionError):
                self._backend.report_corruption(failure)
            call.fail(Code.UNAVAILABLE, f"cannot create a snapshot: {failure}")
            return
        if snapshot.consistent_index < request.min_index:
            behind = (
                f"this member has applied entry {snapshot.consistent_index}, but entry {request.min_index} is required"
            )
            snapshot.close()
            call.fail(Code.OUT_OF_RANGE, behind)
            return
        self._expected.pop(reader, None)
        copy_id = secrets.randbits(64) or 1
        self._open[copy_id] = _OpenSnapshot(snapshot, reader, self._loop.time())
        self.transfers.of(reader).in_flight += 1
        fields = {"for": f"{reader:x}", "size_bytes": snapshot.size_bytes, "index": snapshot.consistent_index}
        _log.info("sending snapshot to peer", extra={"kv": fields})
        response = peer_pb2.OpenCopyResponse(
            copy_id=copy_id,
            size_bytes=snapshot.size_bytes,
            index=snapshot.consistent_index,
            term=snapshot.term,
            conf_state=self._conf_state(),
        )
        call.reply(response.SerializeToString())
        if reader in self._receivers:
            self._verify_own_store()

    def _verify_own_store(self) -> None:
        """A receiver verifies each snapshot. One that asks again may have rejected the last, and would reject all."""
        if self._check is None or self._check.done():
            with suppress(BackendError, OSError):  # the next request tries again
                snapshot = self._backend.begin_snapshot()  # its own pin, because the transfer may end first
                self._check = self._checks.start(snapshot)
                self._check.add_done_callback(lambda _: snapshot.close())

    def read(self, call: Call, request: peer_pb2.ReadCopyRequest) -> None:
        opened = self._open.get(request.copy_id)
        if opened is None or opened.ended:
            call.fail(Code.NOT_FOUND, "this snapshot is closed")
            return
        self._expected.pop(opened.reader, None)
        opened.used_s = self._loop.time()
        opened.reading += 1
        size = min(request.size_bytes, MAX_CHUNK_BYTES)
        reading = self._loop.run_in_executor(None, _read_chunk, opened.snapshot, request.offset, size)
        reading.add_done_callback(lambda done: self._on_read(call, request.copy_id, done))

    def _on_read(self, call: Call, copy_id: int, reading: asyncio.Future[tuple[bytes, int]]) -> None:
        opened = self._open[copy_id]
        opened.reading -= 1
        if opened.ended and not opened.reading:
            self._end(copy_id, received=opened.received)
        failure = reading.exception()
        if failure is not None:
            call.fail(Code.INTERNAL, f"cannot read the snapshot: {failure}")
            return
        data, crc = reading.result()
        call.reply(peer_pb2.ReadCopyResponse(data=data, crc32c=crc).SerializeToString())

    def close(self, call: Call, request: peer_pb2.CloseCopyRequest) -> None:
        """Closing twice is not an error: the response to the first request may have been lost."""
        if request.copy_id in self._open:
            self._end_when_read(request.copy_id, received=request.received)
        call.reply(b"")

    def _end_when_read(self, copy_id: int, received: bool | None) -> None:
        """Close the snapshot after the reads in progress, which use its file in threads."""
        opened = self._open[copy_id]
        if not opened.ended:
            opened.ended, opened.received = True, received
            if not opened.reading:
                self._end(copy_id, received=received)

    # --- closing snapshots --------------------------------------------------------------------------------------------

    def on_tick(self, now: float) -> None:
        for copy_id, opened in list(self._open.items()):
            if now - opened.used_s >= IDLE_S and not opened.reading:
                self._end(copy_id, received=False)
        for member_id in [each for each, until_s in self._expected.items() if now >= until_s]:
            self._give_up_waiting(member_id)
        if self._kept:
            self._kept = [each for each in self._kept if now < each[0]]

    def _give_up_waiting(self, member_id: int) -> None:
        del self._expected[member_id]
        self._on_ended(member_id, False)

    def _end(self, copy_id: int, received: bool | None) -> None:
        """`received` None: the reader has opened another snapshot, so the transfer continues."""
        opened = self._open.pop(copy_id)
        transfers = self.transfers.of(opened.reader)
        transfers.in_flight -= 1
        if received:
            _log.info("sent database snapshot", extra={"kv": {"to": f"{opened.reader:x}"}})
            self.sent += 1
            self._receivers.add(opened.reader)
            transfers.succeeded += 1
            transfers.durations.observe(self._loop.time() - opened.started_s)
            if self._durations is not None:
                self._durations.observe(self._loop.time() - opened.started_s)
            self._kept.append((self._loop.time() + KEEP_LOG_S, opened.snapshot.consistent_index))
        else:
            self.failed += 1
            transfers.failed += 1
        opened.snapshot.close()
        if received is not None:
            self._on_ended(opened.reader, received)

    async def stop(self) -> None:
        """Wait for the reads in progress, then close all snapshots."""
        if self._check is not None:
            self._check.cancel()
            await asyncio.wait((self._check,))
        while any(each.reading for each in self._open.values()):
            await asyncio.sleep(0.01)
        for opened in self._open.values():
            opened.snapshot.close()
        self._open.clear()


def _read_chunk(snapshot: SnapshotReader, offset: int, size: int) -> tuple[bytes, int]:
    """In a thread. One read may return less than requested. A chunk is only shorter at the end of the snapshot."""
    parts = []
    while size and (part := snapshot.read(offset, size)):
        parts.append(part)
        offset += len(part)
        size -= len(part)
    data = b"".join(parts)
    return data, google_crc32c.value(data)
