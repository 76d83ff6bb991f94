"""Maintenance.Snapshot in etcd's format: streams the output of a child process (raftkv/state/etcdfiles/snapshot.py).

The event loop reads the pipe no faster than the client reads, which applies backpressure to the child.

The child opens the newest commit, in which an entry may be partially applied. That is known before anything is sent.
Then a second child starts after that entry, and later entries stay whole until it has opened the store.
"""

from __future__ import annotations

import asyncio
import os
from typing import TYPE_CHECKING, Final

from raftkv.api.grpc.snapshot_sender import SnapshotCall, SnapshotSender
from raftkv.server.whole_entries import when_whole
from raftkv.state.etcdfiles.snapshot import SnapshotProcess
from raftkv.state.etcdfiles.snapshot_pipe import SnapshotPipeParser
from raftkv.storage.backend.errors import BackendError

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.rpc.service import Call
    from raftkv.storage.backend.snapshot.reader import SnapshotReader

READ_BYTES: Final = 256 << 10
"""Per loop iteration."""
LARGE_BYTES: Final = 64 << 20
FIRST_BYTES_DELAY_S: Final = 0.5
"""If the child takes longer to compute the size of a large snapshot, the client gets the first bytes early."""


class EtcdSnapshotStream(SnapshotCall):
    """Its snapshot stays pinned for the child."""

    def __init__(self, sender: SnapshotSender, call: Call) -> None:
        super().__init__(sender, call, sender.processes)
        self._process: SnapshotProcess | None = None
        """None before it has started, and after it has exited."""
        self._parser = SnapshotPipeParser()
        self._is_reading = False
        """Whether the event loop reads the pipe."""
        self._has_exited = False
        self._is_retrying = False
        """Whether it counts in `Backend.waiting_snapshots`."""
        self._timer: asyncio.TimerHandle | None = None
        self._sent_early = 0
        """Bytes that were sent before the child had written them."""

    def _start(self, snapshot: SnapshotReader) -> None:
        self._sender.loop.run_in_executor(None, SnapshotProcess, snapshot).add_done_callback(self._on_started)

    def _on_started(self, starting: asyncio.Future[SnapshotProcess]) -> None:
        failure = starting.exception()
        if failure is not None:
            self._on_exit(failure)
            return
        self._process = starting.result()
        if self._is_closed:
            self._stop(is_needed=False, on_exit=self._on_exit)
        else:
            self._set_reading(True)

    def _set_reading(self, wanted: bool) -> None:
        if self._process is not None and wanted != self._is_reading:
            self._is_reading = wanted
            if wanted:
                self._sender.loop.add_reader(self._process.fd, self._on_readable)
            else:
                self._sender.loop.remove_reader(self._process.fd)

    def _send_start(self) -> None:
        assert self._snapshot is not None
        if self._parser.size_bytes < 0:
            from raftkv.state.etcdfiles.bbolt.writer import file_start  # imported lazily: rarely needed

            start = file_start()
            self._sent_early = len(start)
            self._send(start, self._snapshot.size_bytes)  # an estimate; later messages have the exact size

    def _on_readable(self) -> None:
        assert self._process is not None
        chunk = os.read(self._process.fd, READ_BYTES)
        parser = self._parser
        was_open = parser.txn_id >= 0
        ready = parser.add(chunk)
        if not was_open and parser.txn_id >= 0:
            self._set_retrying(not self._sender.backend.is_consistent(parser.txn_id))
            if self._is_retrying:
                self._stop(is_needed=False, on_exit=self._retry)
                return
        if not chunk:
            self._stop(is_needed=True, on_exit=self._on_exit)
        elif parser.size_bytes < 0 and self._snapshot is not None and self._snapshot.size_bytes >= LARGE_BYTES:
            self._timer = self._sender.loop.call_later(FIRST_BYTES_DELAY_S, self._send_start)
        elif ready:
            if self._sent_early:
                known = min(self._sent_early, len(ready))
                self._sent_early -= known
                ready = ready[known:]
            self._set_reading(self._send(ready, parser.size_bytes))

    def on_writable(self) -> None:
        self._set_reading(True)

    def on_closed(self) -> None:
        self._is_closed = True
        self._set_retrying(False)
        self._stop(is_needed=False, on_exit=self._on_exit)
        if self._has_exited:
            self._end_snapshot()
        self._leave_if_done()

    def _set_retrying(self, is_retrying: bool) -> None:
        self._sender.backend.waiting_snapshots += is_retrying - self._is_retrying
        self._is_retrying = is_retrying

    def _retry(self, _failure: BaseException | None) -> None:
        self._end_snapshot()
        self._parser = SnapshotPipeParser()
        if not self._is_closed:
            when_whole(self._sender.loop, self._sender.backend, self._call, self._begin)

    def _stop(self, *, is_needed: bool, on_exit: Callable[[BaseException | None], None]) -> None:
        """The child has closed the pipe, or is no longer needed."""
        if self._process is not None:
            self._set_reading(False)
            process, self._process = self._process, None
            if not is_needed:
                process.kill()
            ending = self._sender.loop.run_in_executor(None, process.finish)
            ending.add_done_callback(lambda ended: on_exit(ended.exception()))

    def _on_exit(self, failure: BaseException | None) -> None:
        assert self._snapshot is not None
        if self._timer is not None:
            self._timer.cancel()
        self._has_exited = True
        if self._is_closed:
            self._end_snapshot()
            return
        try:
            if failure is not None:
                raise failure
            digest = self._parser.digest()
        except (BackendError, OSError) as reason:
            self._sender.fail(self._call, reason)
        else:
            self._sender.finish(self._call, self._snapshot, digest, self._started_s, self._sent_bytes)
