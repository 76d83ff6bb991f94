"""Records the spans of a sampled call: its own, one for each operation in it, and the stages of that operation."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import TYPE_CHECKING, Final

from google.protobuf.message import DecodeError

from raftkv.api.forwarded_call import ObservedCall
from raftkv.api.tracing import operations
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.service import TEXT_DEADLINE, MethodKind

if TYPE_CHECKING:
    from raftkv.api.tracing.spans import Span
    from raftkv.rpc.service import Call, Release

QUEUE: Final = "queue"
APPLY: Final = "apply"
MAX_ERROR_CHARS: Final = 256
MAX_CONTROL_BYTES: Final = 1024
"""A longer WatchResponse has events, so it neither creates nor cancels a watcher."""
MAX_WATCHERS: Final = 1000
"""Further ones of a stream get no span, which would take more memory than the watcher."""
_SERVER_ERRORS: Final = frozenset(
    {Code.UNKNOWN, Code.DEADLINE_EXCEEDED, Code.UNIMPLEMENTED, Code.INTERNAL, Code.UNAVAILABLE, Code.DATA_LOSS}
)
"""As in etcd, only these mark a span as failed."""
_GAVE_UP: Final = frozenset({Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.UNAVAILABLE})


class TracedCall(ObservedCall):
    """A call with one request."""

    __slots__ = ("_has_ended", "_is_inner", "_operation", "_span", "_stages")

    def __init__(self, call: Call, span: Span, is_inner: bool = False) -> None:
        """`is_inner`: Lock or Election has made the call. Then `span` is not exported, only its children are."""
        super().__init__(call)
        self._span = span
        self._operation = span
        self._is_inner = is_inner
        self._stages: dict[str, Span] = {}
        """Those that have begun and not ended."""
        self._has_ended = False

    def on_request(self, message: bytes) -> None:
        with suppress(DecodeError):  # the handler rejects it
            self._start_operation(message)

    def _start_operation(self, message: bytes) -> None:
        found = operations.OPERATIONS.get(self.method.path)
        if found is not None:
            self._operation = self._span.child(found.name, found.attributes(found.request.FromString(message)))
            if self.method.is_write and not self._operation.attributes.get("read_only"):
                self.begin(QUEUE)

    # --- stages

    def begin(self, stage: str) -> None:
        if not self._has_ended:
            self._give_up(stage)  # if a write is proposed again
            self._stages[stage] = self._operation.child(stage, {})

    def end(self, stage: str) -> None:
        span = self._stages.pop(stage, None)
        if span is not None:
            span.end()

    def _give_up(self, stage: str) -> None:
        if stage in self._stages:
            self._stages[stage].attributes["unfinished"] = True
            self.end(stage)

    def on_proposed(self) -> None:
        if not self._has_ended:
            self.end(QUEUE)
            self._operation.add_event("Send raft proposal")

    # --- the outcome

    def metadata(self, key: str) -> str | None:
        return self._span.traceparent() if key == "traceparent" else self._call.metadata(key)

    def when_closed(self, callback: Callable[[], None]) -> None:
        def on_closed() -> None:
            self.on_closed()
            callback()

        self._call.when_closed(on_closed)

    def reply(self, message: bytes) -> None:
        if self.method.path == "/etcdserverpb.Lease/LeaseGrant":  # the member may have chosen the id
            self._operation.attributes["id"] = rpc_pb2.LeaseGrantResponse.FromString(message).ID
        self._end_call(Code.OK)
        self._call.reply(message)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        self._end_call(Code.OK)
        self._call.reply_in_parts(parts, release)

    def finish(self) -> None:
        self._end_call(Code.OK)
        self._call.finish()

    def fail(self, code: Code, text: str) -> None:
        self._end_call(code, text)
        self._call.fail(code, text)

    def on_closed(self) -> None:
        """The call is over. If its handler has not ended it, the client or the gRPC server has."""
        if not self.cancelled and self.method.kind is MethodKind.UNARY:  # its handler has raised an exception
            self._end_call(Code.INTERNAL)
        elif self.deadline is not None and self.deadline <= asyncio.get_running_loop().time():
            self._end_call(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)
        else:
            self._end_call(Code.CANCELLED)

    def _end_call(self, code: Code, text: str = "") -> None:
        if self._has_ended:
            return
        self._has_ended = True
        if code not in _GAVE_UP:
            self._stages.pop(QUEUE, None)  # a rejected write has waited for nothing
            if APPLY in self._stages:
                self.end(APPLY)
                self._operation.add_event("Receive raft result")
        for stage in list(self._stages):
            self._give_up(stage)
        self._end_operations()
        if not self._is_inner:
            self._span.attributes["rpc.response.status_code"] = code.name
            self._span.end(is_call=True, error=text[:MAX_ERROR_CHARS] if code in _SERVER_ERRORS else None)

    def _end_operations(self) -> None:
        if self._operation is not self._span:
            self._operation.end()


class TracedKeepAlive(TracedCall):
    """Has a span for each renewal. Responses are in the order of the requests."""

    __slots__ = ("_unanswered",)

    def __init__(self, call: Call, span: Span) -> None:
        super().__init__(call, span)
        self._unanswered: deque[Span] = deque()

    def _start_operation(self, message: bytes) -> None:
        lease_id = rpc_pb2.LeaseKeepAliveRequest.FromString(message).ID
        self._unanswered.append(self._span.child("lease_renew", {"id": lease_id}))

    def send(self, message: bytes) -> bool:
        if self._unanswered:
            self._unanswered.popleft().end()
        return self._call.send(message)

    def _end_operations(self) -> None:
        while self._unanswered:
            self._unanswered.popleft().end()


class TracedWatch(TracedCall):
    """Has a span for the life of each watcher. They are created in the order of the requests."""

    __slots__ = ("_unanswered", "_watchers")

    def __init__(self, call: Call, span: Span) -> None:
        super().__init__(call, span)
        self._unanswered: deque[Span | None] = deque()
        self._watchers: dict[int, Span] = {}

    def _start_operation(self, message: bytes) -> None:
        request = rpc_pb2.WatchRequest.FromString(message)
        if not request.HasField("create_request"):
            return
        is_full = len(self._unanswered) + len(self._watchers) >= MAX_WATCHERS
        self._unanswered.append(
            None if is_full else self._span.child("watch", operations.watch(request.create_request))
        )

    def send(self, message: bytes) -> bool:
        if len(message) <= MAX_CONTROL_BYTES:
            response = rpc_pb2.WatchResponse.FromString(message)
            if response.created and self._unanswered:
                span = self._unanswered.popleft()
                if span is not None and not response.canceled:
                    self._watchers[response.watch_id] = span
            elif response.canceled and response.watch_id in self._watchers:
                self._watchers.pop(response.watch_id).end()
        return self._call.send(message)

    def _end_operations(self) -> None:
        while self._watchers:
            self._watchers.popitem()[1].end()


STREAMS: Final[Mapping[str, type[TracedCall]]] = {
    "/etcdserverpb.Lease/LeaseKeepAlive": TracedKeepAlive,
    "/etcdserverpb.Watch/Watch": TracedWatch,
}
