"""The client's side of one stream: a unary or streaming call as the channel's users see it.

Turns response frames into messages and a status. A call exists before it has a stream: it waits while the channel
connects, and can be cancelled or expire meanwhile. Knows nothing of sockets or reconnecting.
"""

from __future__ import annotations

from collections.abc import Callable
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, Protocol

from raftkv.rpc.causes import TEXT_RESET, Cause
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.message_sender import MESSAGE_HEAD, enqueue_message, write_message
from raftkv.rpc.grpc.protocol import (
    PREFIX,
    MessageReader,
    is_grpc_content_type,
    percent_decode,
)
from raftkv.rpc.http2.connection import Http2Connection, Stream
from raftkv.rpc.http2.frames import END_STREAM, ErrorCode
from raftkv.rpc.http2.headers import Header, MalformedHeadersError, check_response
from raftkv.rpc.service import TEXT_CANCELLED, TEXT_DEADLINE

if TYPE_CHECKING:
    from raftkv.rpc.deadlines import Deadlines
    from raftkv.rpc.limits import Limits

Metadata = tuple[tuple[str, str], ...]
OnDone = Callable[[Any, Code, str, bytes], None]
"""on_done(context, code, text, response). `response` is empty unless the code is OK."""

MAX_RESPONSE_BYTES: Final = 2**31 - 1

_HTTP_TO_CODE: Final = {
    400: Code.INTERNAL,
    401: Code.UNAUTHENTICATED,
    403: Code.PERMISSION_DENIED,
    404: Code.UNIMPLEMENTED,
    429: Code.UNAVAILABLE,
    502: Code.UNAVAILABLE,
    503: Code.UNAVAILABLE,
    504: Code.UNAVAILABLE,
}
_RESET_TO_CODE: Final = {
    ErrorCode.REFUSED_STREAM: Code.UNAVAILABLE,
    ErrorCode.CANCEL: Code.CANCELLED,
    ErrorCode.ENHANCE_YOUR_CALM: Code.RESOURCE_EXHAUSTED,
    ErrorCode.INADEQUATE_SECURITY: Code.PERMISSION_DENIED,
}
"""gRPC's "HTTP2 Transport Mapping". All other codes become INTERNAL."""


class ResponseHead:
    """A decoded header block of a response, shared by all responses with the same block."""

    __slots__ = ("code", "is_grpc", "malformed", "status", "text")

    def __init__(self, headers: list[Header]) -> None:
        self.malformed = False
        self.status: int | None = None
        """None in trailers."""
        self.code: Code | None = None
        """None without grpc-status. UNKNOWN for a number that gRPC does not define."""
        self.text = ""
        self.is_grpc = False
        try:
            fields = check_response(headers)
        except MalformedHeadersError:
            self.malformed = True
            return
        status = fields.pseudo.get(b":status")
        if status is not None:
            self.malformed = not (len(status) == 3 and status.isdigit())
            self.status = 0 if self.malformed else int(status)
        for name, value in fields.fields:
            if name == b"grpc-status":
                known = value.isdigit() and len(value) <= 2 and int(value) < len(Code)
                self.code = Code(int(value)) if known else Code.UNKNOWN
            elif name == b"grpc-message":
                self.text = percent_decode(value)
            elif name == b"content-type":
                self.is_grpc = is_grpc_content_type(value)


class StreamClient(Protocol):
    """The caller's side of a stream opened by `Channel.stream`."""

    def on_message(self, message: bytes) -> None: ...

    def on_writable(self) -> None:
        """The queue fell below the low watermark after `send` had returned False."""

    def on_closed(self, code: Code, text: str) -> None:
        """The call is over. Called exactly once, whatever the reason."""


class CallOwner(Protocol):
    """The interface of a channel that its calls use."""

    @property
    def limits(self) -> Limits: ...

    @property
    def deadlines(self) -> Deadlines: ...

    def on_call_ended(self) -> None: ...

    def on_callback_error(self, path: bytes, error: Exception) -> None:
        """A user callback raised `error`. May re-raise it."""


class ClientCall(Stream):
    """Base class of unary and streaming calls. `id` is 0 until the call has a stream."""

    __slots__ = (
        "_reader",
        "_responded",
        "cause",
        "channel",
        "deadline",
        "done",
        "metadata",
        "path",
        "tick",
        "timeout_s",
    )

    def __init__(self, channel: CallOwner, path: bytes, metadata: Metadata, timeout_s: float | None) -> None:
        # `Stream.__init__` runs only later. Compiled, a subclass crashes if it sets or reads any other field of it.
        self.id = 0
        self.queued_bytes = 0
        self.channel = channel
        self.path = path
        self.metadata = metadata
        self.timeout_s = timeout_s
        self.deadline: float | None = None
        self.tick = 0
        self.done = False
        self.cause: Cause = Cause.NONE
        self._responded = False
        self._reader: MessageReader | None = None

    def attach(self, connection: Http2Connection[ClientCall], stream_id: int, head: bytes) -> None:
        """The call now has a stream: set up what Stream needs, then send `head`, the HEADERS frame, and the
        messages that the call holds. `head` is empty if it has been sent."""
        raise NotImplementedError

    def cancel(self) -> None:
        """Fail the call with CANCELLED and reset its stream. No effect on a finished call."""
        self._abandon(Code.CANCELLED, TEXT_CANCELLED)

    def on_deadline(self) -> None:
        self._abandon(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)

    def fail_unsent(self, code: Code, text: str, cause: Cause = Cause.NONE) -> None:
        """Fail a call that has no stream, or no longer has one."""
        if not self.done:
            self.cause = cause
        self._settle(code, text)

    # --- called by the connection

    def on_head(self, head: ResponseHead, end_stream: bool) -> None:
        """A header block: informational, the head, trailers, or head and trailers in one."""
        if not self._responded:
            if head.status is None or head.malformed:
                self.connection.stream_error(self.id, ErrorCode.PROTOCOL_ERROR)
                return
            if 100 <= head.status < 200 and not end_stream:
                return
            self._responded = True
            if head.status != 200:
                code = _HTTP_TO_CODE.get(head.status, Code.UNKNOWN)
                phrase = HTTPStatus(head.status).phrase if head.status in HTTPStatus._value2member_map_ else ""
                text = f"unexpected HTTP status code received from server: {head.status} ({phrase})"
                self._end(head.code if head.code is not None else code, head.text or text, end_stream)
                return
            if not head.is_grpc:
                self._end(Code.UNKNOWN, "malformed header: missing HTTP content-type", end_stream)
                return
            if not end_stream:
                return
        elif not end_stream or head.malformed or head.status is not None:
            self.connection.stream_error(self.id, ErrorCode.PROTOCOL_ERROR)
            return
        if head.code is None:
            self._end(Code.UNKNOWN, "server closed the stream without sending a status", True)
        else:
            self._end(head.code, head.text, True)

    def on_data(self, payload: bytes | memoryview, end_stream: bool) -> None:
        if self.done:
            return
        if not self._responded:
            self.connection.stream_error(self.id, ErrorCode.PROTOCOL_ERROR)
            return
        # The common case: one whole, uncompressed message.
        if self._reader is None and len(payload) >= 5:
            compressed, size = PREFIX.unpack_from(payload)
            if not compressed and size == len(payload) - 5:
                self._on_message(bytes(payload[5:]))
                if end_stream:
                    self._end_without_status()
                return
        if payload:
            self._read(payload)
        if end_stream:
            self._end_without_status()

    def on_reset(self, code: int) -> None:
        known = ErrorCode(code) if code in ErrorCode._value2member_map_ else ErrorCode.INTERNAL_ERROR
        status = _RESET_TO_CODE.get(known, Code.INTERNAL)
        self._settle(status, f"{TEXT_RESET}: {known.name}")

    def on_disconnect(self, text: str) -> None:
        # Not TEXT_NOT_SENT: the server may have executed the call.
        self._settle(Code.UNAVAILABLE, f"error reading from server: {text}")

    def on_writable(self) -> None:
        """Only streaming calls are subject to backpressure."""

    # --- internal

    def _on_message(self, message: bytes) -> None:
        raise NotImplementedError

    def _on_settled(self, code: Code, text: str) -> None:
        """Call the user's callback."""
        raise NotImplementedError

    def _read(self, payload: bytes | memoryview) -> None:
        if self._reader is None:
            self._reader = MessageReader(MAX_RESPONSE_BYTES, gzip=False)
        try:
            for message in self._reader.feed(payload):
                self._on_message(message)
                if self.done:
                    return
        except RpcError as error:
            self._abandon(error.code, error.text)

    def _end(self, code: Code, text: str, end_stream: bool) -> None:
        """The server sent the status of the call."""
        if self._reader is not None and self._reader.buffered_bytes and code is Code.OK:
            code, text = Code.INTERNAL, "unexpected EOF"
        if end_stream and self.local_closed:
            self.connection.forget(self)
            self._settle(code, text)
        else:
            self._abandon(code, text)

    def _end_without_status(self) -> None:
        self._end(Code.UNKNOWN, "server closed the stream without sending trailers", True)

    def _abandon(self, code: Code, text: str) -> None:
        """Fail the call while its stream is still open, at least on one side."""
        if self.done:
            return
        if self.id:
            self.connection.reset(self.id, ErrorCode.CANCEL)
            self.connection.forget(self)
        self._settle(code, text)

    def _settle(self, code: Code, text: str) -> None:
        if self.done:
            return
        self.done = True
        if self.deadline is not None:
            self.channel.deadlines.discard(self, self.tick)
        try:
            self._on_settled(code, text)
        except Exception as error:
            self.channel.on_callback_error(self.path, error)
        self.channel.on_call_ended()


class UnaryCall(ClientCall):
    __slots__ = ("_ctx", "_on_done", "_request", "_response")

    def __init__(
        self,
        channel: CallOwner,
        path: bytes,
        metadata: Metadata,
        timeout_s: float | None,
        request: bytes,
        on_done: OnDone,
        ctx: object,
    ) -> None:
        super().__init__(channel, path, metadata, timeout_s)
        self._request = request
        self._on_done = on_done
        self._ctx = ctx
        self._response: bytes | None = None

    def attach(self, connection: Http2Connection[ClientCall], stream_id: int, head: bytes) -> None:
        Stream.__init__(self, connection, stream_id)
        request = self._request
        framed = len(request) + 5
        outbox = self.outbox
        if framed <= outbox.fast_bytes and framed <= outbox.window and framed <= self.send_window:
            message_head = MESSAGE_HEAD.pack(framed << 8, END_STREAM, stream_id, 0, framed - 5)
            outbox.send_whole((head, message_head, request), framed)
            self.local_closed = True
        else:
            outbox.send_whole((head,), 0)
            enqueue_message(self, request)
            outbox.end(self, b"")

    def _on_message(self, message: bytes) -> None:
        if self._response is not None:
            self._abandon(Code.INTERNAL, "cardinality violation: more than one response message")
        else:
            self._response = message

    def _on_settled(self, code: Code, text: str) -> None:
        response = self._response
        if code is not Code.OK:
            self._on_done(self._ctx, code, text, b"")
        elif response is None:
            self._on_done(self._ctx, Code.INTERNAL, "cardinality violation: no response message", b"")
        else:
            self._on_done(self._ctx, Code.OK, "", response)


class StreamCall(ClientCall):
    """A stream in both directions. Also serves calls with one request: send it and half-close."""

    __slots__ = ("_client", "_early", "_early_bytes", "_half_closed", "_is_paused")

    def __init__(
        self, channel: CallOwner, path: bytes, metadata: Metadata, timeout_s: float | None, client: StreamClient
    ) -> None:
        super().__init__(channel, path, metadata, timeout_s)
        self._client = client
        self._early: list[bytes] = []
        """Messages sent before the call has a stream. `send` returns False above the high watermark."""
        self._early_bytes = 0
        self._half_closed = False
        self._is_paused = False

    def attach(self, connection: Http2Connection[ClientCall], stream_id: int, head: bytes) -> None:
        Stream.__init__(self, connection, stream_id)
        self.outbox.send_whole((head,), 0)
        early, self._early = self._early, []
        for message in early:
            write_message(self, message)
        if self._half_closed:
            self.outbox.end(self, b"")
        elif self._early_bytes >= connection.limits.stream_high_bytes:
            # `send` has returned False: the sender waits for `on_writable`.
            if self.queued_bytes:
                self.throttled = True
            else:
                self.outbox.schedule_writable(self)

    def send(self, message: bytes) -> bool:
        """Queue one message. False: the queue is above the high watermark; stop until `on_writable`."""
        if self.done or self._half_closed:
            return True
        if self.id:
            return write_message(self, message)
        self._early.append(message)
        self._early_bytes += len(message)
        return self._early_bytes < self.channel.limits.stream_high_bytes

    def half_close(self) -> None:
        """Nothing more will be sent."""
        if self.done or self._half_closed:
            return
        self._half_closed = True
        if self.id:
            self.outbox.end(self, b"")

    def accepts_more(self) -> bool:
        return not self._is_paused

    def pause_reading(self) -> None:
        """Apply backpressure: the server may only use up what is left of the window."""
        self._is_paused = True

    def resume_reading(self) -> None:
        """Reopen the window after `pause_reading`."""
        self._is_paused = False
        if not self.done and self.id and self.recv_window < self.connection.stream_refill_bytes:
            self.connection.refill(self)

    def on_writable(self) -> None:
        if not self.done:
            try:
                self._client.on_writable()
            except Exception as error:
                self._on_client_error(error)

    def _on_message(self, message: bytes) -> None:
        try:
            self._client.on_message(message)
        except Exception as error:
            self._on_client_error(error)

    def _on_client_error(self, error: Exception) -> None:
        self.channel.on_callback_error(self.path, error)
        self.cancel()

    def _on_settled(self, code: Code, text: str) -> None:
        self._client.on_closed(code, text)
