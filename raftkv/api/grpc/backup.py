"""raftkvpb.Backup: streams the applied entries of the Raft log to a backup.

It adds nothing to the apply path: each tick polls for new entries. Each chunk carries the state hash after its last
entry, with which a restore verifies that it reached the same state. While idle, the member periodically confirms with a
quorum that there are no new entries, so that a backup never trusts a partitioned member.
"""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import LOG_DIFFERS, LOG_TOO_SHORT, reject, status_of
from raftkv.api.long_call import run_for
from raftkv.pb import backup_pb2
from raftkv.raft.codec.records import encode_entries
from raftkv.raft.errors import Compacted, Unavailable

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handlers
    from raftkv.rpc.service import Call

CHUNK_BYTES: Final = 1 << 20
"""Entry bytes per message; a larger entry is sent alone."""
CHUNKS_PER_TICK: Final = 16
CONFIRM_EVERY_S: Final = 2.0


class Backup:
    def __init__(self, context: ApiContext) -> None:
        self.context = context
        self.streams: dict[EntryStream, None] = {}

    def handlers(self) -> Handlers:
        return {"raftkvpb.Backup/Entries": self.open}

    def open(self, call: Call) -> EntryStream:
        return EntryStream(self, call)

    def on_tick(self, now_s: float) -> None:
        for stream in list(self.streams):
            stream.on_tick(now_s)


class EntryStream:
    __slots__ = (
        "_confirmed_s",
        "_index",
        "_is_confirming",
        "_is_sending",
        "_is_writable",
        "_node",
        "_service",
        "_term",
        "call",
    )

    def __init__(self, service: Backup, call: Call) -> None:
        self._service = service
        self._node = service.context.node
        self.call = call
        self._index = self._term = 0
        """The last entry that was sent, or that the caller had before."""
        self._is_writable = True
        self._is_sending = False
        """A call of `_send_chunks` waits for the connection's turn."""
        self._is_confirming = False
        self._confirmed_s = 0.0
        """When the latest confirmation that was sent to the caller was requested."""

    def on_message(self, message: bytes) -> None:
        request = self._service.context.parse(self.call, backup_pb2.EntriesRequest.FromString, message)
        if request is not None:
            # Catch up first: otherwise an entry may be missing only because this member is behind.
            self._node.linearizable(self._start, request)

    def _start(self, request: backup_pb2.EntriesRequest, error: Exception | None) -> None:
        if self.call.cancelled:
            return
        if error is not None:
            reject(self.call, status_of(error))
            return
        applier = self._node.applier
        self._index, self._term = request.index, request.term
        if not request.index:
            self._index, self._term = applier.index, applier.term
        elif not self._has_entry(request.index, request.term):
            return
        assert self not in self._service.streams, "a call has one request"
        self._service.streams[self] = None
        self._node.peer_manager.log_readers.enter()
        self._send_up_to_date(self._node.now())

    def _has_entry(self, index: int, term: int) -> bool:
        """Whether this member has applied that entry, and its log continues from there. Rejects the call if not."""
        try:
            if index <= self._node.applier.index and self._node.log.term(index) == term:
                return True
            reject(self.call, LOG_DIFFERS)
        except Unavailable:
            reject(self.call, LOG_DIFFERS)
        except Compacted:
            reject(self.call, LOG_TOO_SHORT)
        return False

    def _is_permitted(self) -> bool:
        """Rejects the call unless the caller is still root. Checked repeatedly, because the stream is unbounded and
        carries the token of every login."""
        context = self._service.context
        return context.permits(self.call, context.auth.check_root)

    def on_tick(self, now_s: float) -> None:
        self._send_new()
        is_idle = self._index == self._node.applier.index and self._is_writable
        if is_idle and not self._is_confirming and now_s - self._confirmed_s >= CONFIRM_EVERY_S:
            self._is_confirming = True
            self._node.linearizable(self._on_confirmed, now_s)

    def _on_confirmed(self, requested_s: float, error: Exception | None) -> None:
        self._is_confirming = False
        if error is not None:
            reject(self.call, status_of(error))  # the client can retry on another member
            return
        self._send_new()  # under load there are always new ones
        if self._index == self._node.applier.index and self._is_permitted():
            self._send_up_to_date(requested_s)

    def _send_up_to_date(self, now_s: float) -> None:
        self._confirmed_s = now_s
        self._send(b"", self._index)

    def _send_new(self) -> None:
        if not self._is_sending:
            self._is_sending = True
            run_for(self.call, self._send_chunks)

    def _send_chunks(self) -> None:
        self._is_sending = False
        if self not in self._service.streams or not self._is_permitted():
            return
        for _ in range(CHUNKS_PER_TICK):
            applied = self._node.applier.index
            if not self._is_writable or self._index >= applied:
                return
            try:
                entries = self._node.log.entries(self._index + 1, applied + 1, CHUNK_BYTES)
            except Compacted:
                reject(self.call, LOG_TOO_SHORT)
                return
            assert entries[0].index == self._index + 1, "a backup has no gaps"
            assert entries[-1].index <= applied, "only applied entries are sent"
            self._send(encode_entries(entries), entries[-1].index)
            self._index, self._term = entries[-1].index, entries[-1].term

    def _send(self, entries: bytes, last: int) -> None:
        # A partially applied store has revisions of an entry that is not complete yet, and so not in the backup.
        is_current = last == self._node.applier.index and not self._node.backend.is_partially_applied
        chunk = backup_pb2.LogPiece(
            cluster_id=self._node.cluster_id,
            index=self._index,
            term=self._term,
            entries=entries,
            state_hash=self._node.applier.hashes.at(last) or 0,
            revision=self._node.store.current_revision if is_current else 0,
            time=int(time.time()),
        )
        self._is_writable = self.call.send(chunk.SerializeToString())

    def on_half_close(self) -> None: ...

    def on_writable(self) -> None:
        self._is_writable = True

    def on_closed(self) -> None:
        if self in self._service.streams:
            del self._service.streams[self]
            self._node.peer_manager.log_readers.leave(self._node.now())
