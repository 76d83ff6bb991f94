"""The protocol state of one watch: builds its requests, and turns responses into events.

It tracks the next revision needed, so that a new stream resumes exactly where the last one broke.
"""

from __future__ import annotations

import re
from typing import Final

from raftkv.client._errors import TEXT_COMPACTED, ClusterRestored, Compacted
from raftkv.client._namespace import interval_in, strip_namespace
from raftkv.client._values import Event, Header, WatchAnswer, header_of, kv_of
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.rpc.codes import Code, RpcError

_GO_ERROR: Final = re.compile(r"rpc error: code = (\w+) desc = (.*)", re.DOTALL)
"""The format of an error in `cancel_reason`."""
_GO_CODES: Final = {"PermissionDenied": Code.PERMISSION_DENIED, "Unauthenticated": Code.UNAUTHENTICATED}


class WatchReader:
    def __init__(
        self,
        first: bytes,
        last: bytes,
        revision: int,
        previous: bool,
        puts: bool,
        deletes: bool,
        namespace: bytes = b"",
    ) -> None:
        self._namespace: Final = namespace
        self.first: Final = first
        self._last: Final = last
        self._previous: Final = previous
        self._filters: Final = [
            *([] if puts else [rpc_pb2.WatchCreateRequest.NOPUT]),
            *([] if deletes else [rpc_pb2.WatchCreateRequest.NODELETE]),
        ]
        self.next_revision = revision
        """All changes before it were returned. 0: the watch has not started."""
        self.is_created = False
        """The server has confirmed the watch. Before that it ignores progress requests."""
        self.has_reached_start = False
        """The server has reached the start revision of the stream."""
        self.rejection: RpcError | Compacted | None = None
        """Why the server cancelled the watch."""
        self.may_be_restored = False
        """The member of the new stream is behind what this watch has seen. Pass the header of a linearizable read to
        `check_history` before reading on."""
        self._cluster_id = 0
        self._seen_revision = 0
        """A revision that the cluster is known to have reached."""
        self._fragments: list[Event] = []
        """Events of an incomplete fragmented response. A new stream delivers them again."""

    def start_after(self, header: Header) -> None:
        """Note a response of the cluster whose history this watch follows."""
        self._cluster_id = self._cluster_id or header.cluster_id
        self._seen_revision = max(self._seen_revision, header.revision)

    def check_history(self, newest: Header) -> None:
        """Tell a lagging member from a cluster that went back in time."""
        if newest.revision < self._seen_revision:
            self.rejection = _restored(f"its revision went back from {self._seen_revision} to {newest.revision}")
        self.may_be_restored = False

    def create_request(self) -> bytes:
        self._fragments.clear()
        self.is_created = self.has_reached_start = self.may_be_restored = False
        first, last = interval_in(self._namespace, self.first, self._last)
        create = rpc_pb2.WatchCreateRequest(
            key=first,
            range_end=last,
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
        """None for a message without new information, or for an incomplete fragment."""
        response = rpc_pb2.WatchResponse.FromString(message)
        header = response.header
        if header.cluster_id != self._cluster_id and header.cluster_id and self._cluster_id:  # a proxy may send none
            self.rejection = _restored(f"its id changed from {self._cluster_id:x} to {header.cluster_id:x}")
            return None
        if response.canceled:
            self.rejection = self._rejection(response)
            return None
        if response.created:
            self.may_be_restored = 0 < header.revision < self._seen_revision
            self.is_created = True
            return None
        self.has_reached_start = True
        self._seen_revision = max(self._seen_revision, header.revision)
        if self._namespace:
            strip_namespace(self._namespace, response)
        if not response.events:
            # Progress: everything up to this revision was sent.
            self.next_revision = max(self.next_revision, response.header.revision + 1)
            return WatchAnswer(header_of(response.header), ())
        events = [_event(each) for each in response.events]
        if response.fragment:
            self._fragments += events
            return None
        if self._fragments:
            events = self._fragments + events
            self._fragments = []
        result = WatchAnswer(header_of(response.header), tuple(events))
        # Updated last, because a signal handler may interrupt this function. `max`, because etcd before 3.5.13 may
        # report progress while older events are still queued.
        self.next_revision = max(self.next_revision, events[-1].revision + 1)
        return result

    def _rejection(self, response: rpc_pb2.WatchResponse) -> RpcError | Compacted:
        if response.compact_revision:
            return Compacted(TEXT_COMPACTED, Code.OUT_OF_RANGE, response.compact_revision)
        found = _GO_ERROR.fullmatch(response.cancel_reason)
        if found:
            return RpcError(_GO_CODES.get(found[1], Code.INVALID_ARGUMENT), found[2])
        return RpcError(Code.INVALID_ARGUMENT, response.cancel_reason or "the server cancelled the watch")


def _restored(evidence: str) -> ClusterRestored:
    return ClusterRestored(
        f"the cluster was restored or replaced: {evidence}; read the keys again and start a new watch"
    )


def _event(event: kv_pb2.Event) -> Event:
    previous = kv_of(event.prev_kv) if event.HasField("prev_kv") else None
    return Event("delete" if event.type == kv_pb2.Event.DELETE else "put", kv_of(event.kv), previous)
