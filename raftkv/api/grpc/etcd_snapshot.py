"""Maintenance.Snapshot in etcd's format: passes on what a child process writes (raftkv/state/etcdfiles/snapshot.py).

The event loop reads the pipe no faster than the client takes the snapshot, and the child waits meanwhile.
"""

from __future__ import annotations

import asyncio
import os
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.api.grpc.snapshot_sender import NOT_COPIED, SnapshotSender
from raftkv.rpc.codes import Code
from raftkv.state.etcdfiles.snapshot import SnapshotProcess
from raftkv.state.etcdfiles.snapshot_pipe import SnapshotPipeParser
from raftkv.storage.backend import BackendError

if TYPE_CHECKING:
    from raftkv.rpc.service import Call
    from raftkv.storage.backend import SnapshotReader

MAX_AT_ONCE: Final = 8
"""Each snapshot takes a process."""
READ_BYTES: Final = 256 << 10
"""In one turn of the event loop."""
LARGE_BYTES: Final = 64 << 20
PATIENCE_S: Final = 0.5
"""If the child needs longer to add up the sizes in a large store, the client gets the first bytes before that."""


class EtcdSnapshotStream:
    """The receiver of one call."""

    __slots__ = (
        "_arriving",
        "_began_s",
        "_call",
        "_copy",
        "_is_closed",
        "_is_watching",
        "_process",
        "_sender",
        "_sent_bytes",
        "_sent_early",
        "_timer",
    )

    def __init__(self, sender: SnapshotSender, call: Call) -> None:
        self._sender = sender
        self._call = call
        self._copy: SnapshotReader | None = None
        """Pins the snapshot for the child."""
        self._process: SnapshotProcess | None = None
        """None before it has started, and from its end on."""
        self._arriving = SnapshotPipeParser()
        self._is_watching = False
        """Whether the event loop reads the pipe."""
        self._is_closed = False
        """The call is over."""
        self._timer: asyncio.TimerHandle | None = None
        self._sent_bytes = 0
        self._sent_early = 0
        """Bytes that were sent before the child had written them."""
        self._began_s = perf_counter()

    def on_message(self, _message: bytes) -> None:
        sender = self._sender
        if sender.processes >= MAX_AT_ONCE:
            text = f"{MAX_AT_ONCE} snapshots are already in progress; retry later"
            self._call.fail(Code.RESOURCE_EXHAUSTED, text)
            return
        self._copy = sender.begin_snapshot(self._call)
        if self._copy is not None:
            sender.processes += 1
            starting = sender.loop.run_in_executor(None, SnapshotProcess, self._copy)
            starting.add_done_callback(self._on_started)

    def _on_started(self, starting: asyncio.Future[SnapshotProcess]) -> None:
        failure = starting.exception()
        if failure is not None:
            self._end(failure)
            return
        self._process = starting.result()
        if self._is_closed:
            self._stop()
        else:
            self._watch(True)

    def _watch(self, wanted: bool) -> None:
        if self._process is not None and wanted != self._is_watching:
            self._is_watching = wanted
            if wanted:
                self._sender.loop.add_reader(self._process.fd, self._on_readable)
            else:
                self._sender.loop.remove_reader(self._process.fd)

    def _send_start(self) -> None:
        assert self._copy is not None
        if self._arriving.size_bytes < 0:
            from raftkv.state.etcdfiles.bbolt.writer import file_start  # here, because few members need it

            start = file_start()
            self._sent_early = len(start)
            self._send(start, self._copy.size_bytes)  # a guess; what is sent from then on has the true size

    def _on_readable(self) -> None:
        assert self._process is not None
        piece = os.read(self._process.fd, READ_BYTES)
        arriving = self._arriving
        ready = arriving.add(piece)
        if not self._sender.backend.is_consistent(arriving.txn_id):
            self._call.fail(Code.INTERNAL, f"{NOT_COPIED}: a large write is being applied; retry later")
        elif not piece:
            self._stop()
        elif arriving.size_bytes < 0 and self._copy is not None and self._copy.size_bytes >= LARGE_BYTES:
            self._timer = self._sender.loop.call_later(PATIENCE_S, self._send_start)
        elif ready:
            if self._sent_early:
                known = min(self._sent_early, len(ready))
                self._sent_early -= known
                ready = ready[known:]
            self._watch(self._send(ready, arriving.size_bytes))

    def _send(self, data: bytes, size_bytes: int) -> bool:
        """Whether there is room for more."""
        sent_bytes, self._sent_bytes = self._sent_bytes, self._sent_bytes + len(data)
        return self._sender.send(self._call, data, sent_bytes, size_bytes)

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None:
        self._watch(True)

    def on_closed(self) -> None:
        self._is_closed = True
        self._stop()

    def _stop(self) -> None:
        """The child has closed the pipe, or is no longer needed."""
        if self._process is not None:
            self._watch(False)
            process, self._process = self._process, None
            if self._is_closed:
                process.kill()
            ending = self._sender.loop.run_in_executor(None, process.finish)
            ending.add_done_callback(lambda ended: self._end(ended.exception()))

    def _end(self, failure: BaseException | None) -> None:
        """The child has ended."""
        assert self._copy is not None
        if self._timer is not None:
            self._timer.cancel()
        self._copy.close()
        self._sender.processes -= 1
        if self._is_closed:
            return
        try:
            if failure is not None:
                raise failure
            digest = self._arriving.digest()
        except (BackendError, OSError) as reason:
            self._call.fail(Code.INTERNAL, f"{NOT_COPIED}: {reason}")
            return
        self._sender.send_blob(self._call, digest, 0)
        self._sender.note_sent(self._began_s, self._sent_bytes)
        self._call.finish()
