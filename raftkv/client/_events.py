"""One watch as a sequence of messages: what to ask for, and which events an answer brings.

It knows the next revision that is needed, so that a new stream goes on exactly where the last one broke.
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.client._errors import TEXT_COMPACTED, Compacted
from raftkv.client._values import Event, WatchAnswer, header_of, kv_of
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.rpc.codes import Code, RpcError

_GO_ERROR: Final = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)
"""How the server writes an error into `cancel_reason`."""
_GO_CODES: Final = {"PermissionDenied": Code.PERMISSION_DENIED, "Unauthenticated": Code.UNAUTHENTICATED}


class WatchReader:
    def __init__(self, first: bytes, last: bytes, revision: int, previous: bool, puts: bool, deletes: bool) -> None:
        self.first: Final = first
        self._last: Final = last
        self._previous: Final = previous
        self._filters: Final = [
            *([] if puts else [rpc_pb2.WatchCreateRequest.NOPUT]),
            *([] if deletes else [rpc_pb2.WatchCreateRequest.NODELETE]),
        ]
        self.next_revision = revision
        """All changes before it were returned. 0: the watch has not begun."""
        self.is_known = False
        """The server has confirmed the watch. Before that it ignores requests for progress."""
        self.has_news = False
        """The server has reached the revision from which the stream was asked for."""
        self.rejection: RpcError | Compacted | None = None
        """Why the server ended the watch."""
        self._pieces: list[Event] = []
        """Events of an answer that came in pieces and is not complete: a new stream sends them again."""

    def create_request(self) -> bytes:
        self._pieces.clear()
        self.is_known = self.has_news = False
        create = rpc_pb2.WatchCreateRequest(
            key=self.first,
            range_end=self._last,
            start_revision=self.next_revision,
            progress_notify=True,
            prev_kv=self._previous,
            filters=self._filters,
            fragment=True,
        )
        return rpc_pb2.WatchRequest(create_request=create).SerializeToString()

    def progress_request(self) -> bytes:
        return rpc_pb2.WatchRequest(progress_request=rpc_pb2.WatchProgressRequest()).SerializeToString()

    def read(self, message: bytes) -> WatchAnswer | None:
        """None for a message that says nothing new, or not yet all."""
        answer = rpc_pb2.WatchResponse.FromString(message)
        if answer.canceled:
            self.rejection = self._rejection(answer)
            return None
        if answer.created:
            self.is_known = True
            return None
        self.has_news = True
        if not answer.events:
            # Progress: everything up to this revision was sent.
            self.next_revision = max(self.next_revision, answer.header.revision + 1)
            return WatchAnswer(header_of(answer.header), ())
        events = [_event(each) for each in answer.events]
        if answer.fragment:
            self._pieces += events
            return None
        if self._pieces:
            events = self._pieces + events
            self._pieces = []
        news = WatchAnswer(header_of(answer.header), tuple(events))
        # Last, because a signal handler may end this function. And etcd before 3.5.13 may report progress while events
        # wait that are not newer.
        self.next_revision = max(self.next_revision, events[-1].revision + 1)
        return news

    def _rejection(self, answer: rpc_pb2.WatchResponse) -> RpcError | Compacted:
        if answer.compact_revision:
            return Compacted(TEXT_COMPACTED, Code.OUT_OF_RANGE, answer.compact_revision)
        found = _GO_ERROR.fullmatch(answer.cancel_reason)
        if found:
            return RpcError(_GO_CODES.get(found[1], Code.INVALID_ARGUMENT), found[2])
        return RpcError(Code.INVALID_ARGUMENT, answer.cancel_reason or "the server has cancelled the watch")


def _event(event: kv_pb2.Event) -> Event:
    previous = kv_of(event.prev_kv) if event.HasField("prev_kv") else None
    return Event("delete" if event.type == kv_pb2.Event.DELETE else "put", kv_of(event.kv), previous)
