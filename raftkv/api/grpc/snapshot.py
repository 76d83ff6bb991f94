"""Maintenance.Snapshot: the store at one moment as a stream of bytes, with their SHA-256 at the end.

The stream has etcd's format (etcd_snapshot.py), so that etcd's tools can read it. With the metadata
`raftkv-snapshot-format: raftkv` it is raftkv's own data file, which takes less time to make and to restore. A thread
reads one piece of that at a time, no faster than the client takes it. So one piece is in memory, however large the
store is, and writes go on meanwhile.
"""

from __future__ import annotations

import asyncio
import hashlib
from time import perf_counter
from typing import TYPE_CHECKING, Final

from raftkv.api.grpc.etcd_snapshot import EtcdSnapshotStream
from raftkv.api.grpc.snapshot_sender import SnapshotSender
from raftkv.rpc.codes import Code
from raftkv.state.etcdfiles.snapshot import FORMAT_KEY, RAFTKV_FORMAT

if TYPE_CHECKING:
    from raftkv.api.context import Handlers
    from raftkv.rpc.service import Call, StreamReceiver
    from raftkv.storage.backend import SnapshotReader

PIECE_BYTES: Final = 1 << 20
"""The thread reads and hashes this much in one go."""
_FIRST_USER_AGENT: Final = "raftkv-snapshot"


class Snapshots:
    """The handler of that method."""

    def __init__(self, sender: SnapshotSender) -> None:
        self._sender = sender

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Maintenance/Snapshot": self.open}

    def open(self, call: Call) -> StreamReceiver:
        return SnapshotStream(self._sender, call) if _wants_own_format(call) else EtcdSnapshotStream(self._sender, call)


def _wants_own_format(call: Call) -> bool:
    wanted = call.metadata(FORMAT_KEY)
    if wanted is None:
        # `raftkv snapshot save` of earlier releases says nothing, and could not restore a file of etcd.
        return (call.metadata("user-agent") or "").startswith(_FIRST_USER_AGENT)
    return wanted == RAFTKV_FORMAT


class SnapshotStream:
    """The receiver of one Snapshot call."""

    __slots__ = ("_began_s", "_call", "_copy", "_hash", "_offset", "_reading", "_sender", "_waits_for_client")

    def __init__(self, sender: SnapshotSender, call: Call) -> None:
        self._sender = sender
        self._call = call
        self._copy: SnapshotReader | None = None
        self._offset = 0
        self._hash = hashlib.sha256()
        self._reading: asyncio.Future[bytes] | None = None
        self._waits_for_client = False
        self._began_s = perf_counter()

    def on_message(self, _message: bytes) -> None:
        self._copy = self._sender.begin_snapshot(self._call)
        if self._copy is not None:
            self._read()

    def _read(self) -> None:
        self._reading = self._sender.loop.run_in_executor(None, self._read_piece)
        self._reading.add_done_callback(self._on_piece)

    def _read_piece(self) -> bytes:
        """Runs in a thread. The event loop does not touch the copy or the hash until `_on_piece`."""
        assert self._copy is not None
        piece = self._copy.read(self._offset, PIECE_BYTES)
        self._hash.update(piece)
        return piece

    def _on_piece(self, reading: asyncio.Future[bytes]) -> None:
        self._reading = None
        if self._call.cancelled:
            self._close()
            return
        failure = reading.exception()
        if failure is not None:
            self._call.fail(Code.INTERNAL, f"failed to read snapshot: {failure}")
            return
        piece = reading.result()
        if not piece:
            self._sender.send_blob(self._call, self._hash.digest(), 0)
            self._sender.note_sent(self._began_s, self._offset)
            self._call.finish()
        elif self._send_piece(piece):
            self._read()
        else:
            self._waits_for_client = True

    def _send_piece(self, piece: bytes) -> bool:
        assert self._copy is not None
        sent_bytes, self._offset = self._offset, self._offset + len(piece)
        return self._sender.send(self._call, piece, sent_bytes, self._copy.size_bytes)

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None:
        if self._waits_for_client:
            self._waits_for_client = False
            self._read()

    def on_closed(self) -> None:
        self._waits_for_client = False
        if self._reading is None:  # otherwise the thread still reads, and `_on_piece` closes
            self._close()

    def _close(self) -> None:
        if self._copy is not None:
            self._copy.close()
            self._copy = None
