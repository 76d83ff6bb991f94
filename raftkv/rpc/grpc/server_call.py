"""The server's side of one stream: a gRPC call as handlers see it.

Turns DATA frames into messages for a handler, and its response into frames. For a small unary request with a small
response, the call is the only object allocated.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterator
from struct import Struct
from time import perf_counter
from typing import Any, Final, cast

from raftkv.observability.limit_hits import HITS, Limit
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.message_sender import enqueue_message, write_message
from raftkv.rpc.grpc.protocol import (
    OK_TRAILERS,
    PREFIX,
    PREFIX_BYTES,
    RESPONSE_BLOCK,
    MessageReader,
    error_trailers,
)
from raftkv.rpc.grpc.server_context import CallHead, ConnectionInfo
from raftkv.rpc.http2.connection import Http2Connection, Stream
from raftkv.rpc.http2.frames import END_HEADERS, END_STREAM, HEADERS, ErrorCode
from raftkv.rpc.request_budget import RequestShare
from raftkv.rpc.service import (
    TEXT_DEADLINE,
    Method,
    MethodKind,
    Release,
    StreamHandler,
    StreamReceiver,
    UnaryHandler,
    UnaryWaiter,
    fail_after_exception,
)
from raftkv.scheduler import Flow

# One unary reply: HEADERS with a constant block, the head of DATA and the message's prefix; then the message; then
# HEADERS with constant trailers. Each word is `length << 8 | type`.
_REPLY_HEAD: Final = Struct(f">IBI{len(RESPONSE_BLOCK)}sIBIBI")
_REPLY_TAIL: Final = Struct(f">IBI{len(OK_TRAILERS)}s")
_HEAD_WORD: Final = len(RESPONSE_BLOCK) << 8 | HEADERS
_TAIL_WORD: Final = len(OK_TRAILERS) << 8 | HEADERS
_END_ALL: Final = END_HEADERS | END_STREAM

SMALL_BYTES: Final = 1024
"""Messages up to this size are covered by the limit on open streams."""
_TEXT_UNREAD: Final = "too many bytes of unread responses on one connection"
_TEXT_PENDING: Final = "too many bytes of pending requests on one connection"


class ServerStream(Stream):
    """Base class of gRPC calls and HTTP requests."""

    __slots__ = ("info",)

    info: ConnectionInfo

    def on_disconnect(self, text: str) -> None:
        self.on_reset(ErrorCode.CANCEL)


class ServerCall(ServerStream):
    """One gRPC call. See `raftkv.rpc.service.Call` for what handlers may do with it."""

    __slots__ = (
        "_messages",
        "_partial_bytes",
        "_reader",
        "_received_bytes",
        "_receiver",
        "_request",
        "_responded",
        "_share",
        "_tick",
        "cancelled",
        "deadline",
        "done",
        "head",
        "identity",
    )

    def __init__(
        self, connection: Http2Connection[ServerStream], info: ConnectionInfo, stream_id: int, head: CallHead
    ) -> None:
        super().__init__(connection, stream_id)
        self.info = info
        self.head = head
        self.cancelled = False
        self.done = False
        """The status is decided. The trailers may still wait behind queued messages."""
        self.deadline: float | None = None
        self.identity: Any = None
        self._tick = 0
        self._reader: MessageReader | None = None
        self._messages: Iterator[bytes] | None = None
        """The rest of the DATA frame that is being delivered."""
        self._receiver: StreamReceiver | None = None
        self._request: bytes | None = None
        """A whole unary request that waits for END_STREAM."""
        self._responded = False
        self._partial_bytes = 0
        self._received_bytes = 0
        self._share: RequestShare | None = None

    # --- called by handlers

    @property
    def method(self) -> Method:
        assert self.head.method is not None, "a rejected call reaches no handler"
        return self.head.method

    @property
    def peer(self) -> str:
        return self.info.peer

    @property
    def tls_common_name(self) -> str | None:
        return self.info.tls_common_name

    @property
    def flow(self) -> Flow | None:
        return self.connection.flow

    @property
    def last_received_at(self) -> float:
        """When the connection last received bytes, even of an incomplete message (loop time)."""
        return self.connection.last_received_at

    def metadata(self, key: str) -> str | None:
        return self.head.metadata(key)

    def when_closed(self, callback: Callable[[], None]) -> None:
        if self.done:
            callback()
        else:
            self._receiver = UnaryWaiter(callback)

    def reply(self, message: bytes) -> None:
        if self.done:
            return
        stats = self.head.stats
        stats.sent += 1
        size = len(message)
        framed = size + 5
        outbox = self.outbox
        if framed > outbox.fast_bytes or framed > outbox.window or framed > self.send_window:
            self._reply_queued(message)
            return
        stream_id = self.id
        head = _REPLY_HEAD.pack(_HEAD_WORD, END_HEADERS, stream_id, RESPONSE_BLOCK, framed << 8, 0, stream_id, 0, size)
        tail = _REPLY_TAIL.pack(_TAIL_WORD, _END_ALL, stream_id, OK_TRAILERS)
        outbox.send_whole((head, message, tail), framed)
        self.done = True
        self._receiver = None  # a UnaryWaiter may refer to this call, which would be a cycle
        stats.handled[0] += 1
        if self.deadline is not None:
            self.info.context.deadlines.discard(self, self._tick)
        if self._partial_bytes:
            self._hold(0)
        del self.connection.streams[stream_id]

    def _reply_queued(self, message: bytes) -> None:
        """Send a response that exceeds a frame or a window, or that a slow client holds up."""
        if self._rejects_unread(message):
            return
        self._respond()
        enqueue_message(self, message)
        self._receiver = None
        self._settle(Code.OK)
        self.outbox.end(self, OK_TRAILERS)

    def _rejects_unread(self, message: bytes) -> bool:
        """Fail the call if its connection has no memory left for `message`. Refusing new streams is not enough, because
        a client may start any number of calls before the first one responds."""
        outbox, max_bytes = self.outbox, self.connection.limits.max_queued_bytes
        if outbox.queued_bytes <= max_bytes or outbox.unbudgeted_bytes <= max_bytes:
            return False
        if self.queued_bytes + len(message) <= SMALL_BYTES:
            return False
        receiver, self._receiver = self._receiver, None
        HITS.add(Limit.UNREAD_BYTES)
        self.fail(*self.method.undelivered(Code.RESOURCE_EXHAUSTED, _TEXT_UNREAD))
        if receiver is not None:  # later, because a sender does not expect to be closed inside `send`
            self._receiver = receiver
            asyncio.get_running_loop().call_soon(self._notify_closed)
        return True

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        size = sum(map(len, parts))
        if self.done:
            release(size)
            return
        self.head.stats.sent += 1
        self._respond()
        outbox = self.outbox
        outbox.report(self, release, size + PREFIX_BYTES)
        outbox.enqueue(self, PREFIX.pack(0, size))
        for part in parts:
            outbox.enqueue(self, part)
        parts.clear()
        self._receiver = None  # so that the handler, and the memory that it holds, can be freed
        self._settle(Code.OK)
        outbox.end(self, OK_TRAILERS)

    def fail(self, code: Code, text: str) -> None:
        self.fail_with(code, text, b"")

    def fail_with(self, code: Code, text: str, extra_trailers: bytes) -> None:
        if self.done:
            return
        self._settle(code)
        trailers = error_trailers(code, text) + extra_trailers
        if self._responded:
            self.outbox.end(self, trailers)
        else:
            self.outbox.headers(self.id, RESPONSE_BLOCK + trailers, end_stream=True)
            self.on_end_sent()
        self._notify_closed()

    def send(self, message: bytes) -> bool:
        if self.done:
            return True
        if self.outbox.queued_bytes and self._rejects_unread(message):
            return False
        if not self._responded:
            self._respond()
        self.head.stats.sent += 1
        return write_message(self, message)

    def send_counted(self, message: bytes, release: Release) -> bool:
        before = self.queued_bytes
        has_capacity = self.send(message)
        queued_bytes = self.queued_bytes - before
        if queued_bytes:
            self.outbox.report(self, release, queued_bytes)
        else:  # it was sent immediately, or the call is over
            release(len(message))
        return has_capacity

    def cut_off(self) -> None:
        connection = self.connection
        if connection.streams.get(self.id) is self:
            # gRPC clients report ENHANCE_YOUR_CALM as RESOURCE_EXHAUSTED, which says that nothing has changed.
            code = ErrorCode.INTERNAL_ERROR if self.method.is_write else ErrorCode.ENHANCE_YOUR_CALM
            connection.reset(self.id, code)
            connection.forget(self)
            self.on_reset(code)
        else:
            self.outbox.abandon()
            connection.fail(ErrorCode.ENHANCE_YOUR_CALM, "client does not read responses")

    def finish(self) -> None:
        if self.done:
            return
        if not self._responded:
            self._respond()
        self._settle(Code.OK)
        self.outbox.end(self, OK_TRAILERS)
        self._notify_closed()

    # --- called by the connection

    def open(self) -> None:
        """The request head has been read: reject the call or, if it is a stream, call its handler."""
        head = self.head
        if head.rejection is not None:
            self.connection.stats.calls_rejected += 1
            self.fail_with(*head.rejection)
            return
        method = self.method
        if method.kind is MethodKind.UNARY:
            return
        try:
            self._receiver = cast(StreamHandler, method.handler)(self)
        except Exception as error:
            self._on_handler_error(error)
            return
        if self.done:
            # The handler finished the call before it returned the receiver.
            self._notify_closed()

    def on_data(self, payload: bytes | memoryview, end_stream: bool) -> None:
        head = self.head
        if end_stream and head.fast and self._reader is None and len(payload) >= 5:
            compressed, size = PREFIX.unpack_from(payload)
            if not compressed and size == len(payload) - 5 and size <= self.connection.limits.max_message_bytes:
                head.stats.received += 1
                if size > SMALL_BYTES:
                    self._hold(size)
                    if self.connection.partial_bytes > self.connection.limits.max_partial_bytes:
                        HITS.add(Limit.REQUEST_BYTES)
                        self.fail(Code.RESOURCE_EXHAUSTED, _TEXT_PENDING)
                        return
                try:
                    head.method.handler(self, bytes(payload[5:]))  # type: ignore[union-attr, call-arg]  # fast: unary
                except Exception as error:
                    self._on_handler_error(error)
                return
        self._on_data_slow(bytes(payload), end_stream)

    def accepts_more(self) -> bool:
        """Requests cause responses, so a client that does not read those cannot send more than one window. A
        large write gets more only with its share of the request budget."""
        reader, connection = self._reader, self.connection
        if self.done or reader is None or not self.method.is_budgeted:
            return not self.throttled
        if self._share is None:
            if reader.expected_bytes <= connection.first_window_bytes or not connection.limits.request_budget_bytes:
                return True  # it cannot be made to wait, so with a share it would starve those that can
            self._share = RequestShare(connection, reader.expected_bytes, self._on_granted)
            self._share.received_bytes = self._partial_bytes
        if self._share.is_reserved:
            return True
        self.info.context.request_budget.request_window(self._share)
        return False

    def _on_granted(self, is_reserved: bool) -> None:
        connection = self.connection
        if not connection.closing and not connection.closed:
            connection.refill(self, 0 if is_reserved else connection.first_window_bytes)

    def on_end_sent(self) -> None:
        self.local_closed = True
        if not self.remote_closed:
            # The client need not send the rest of its request (RFC 9113 section 8.1).
            self.connection.reset(self.id, ErrorCode.NO_ERROR)
        self.connection.forget(self)

    def on_reset(self, code: int) -> None:
        if self.done:
            return
        self.cancelled = True
        self._settle(Code.CANCELLED)
        self._notify_closed()

    def on_deadline(self) -> None:
        self.cancelled = True
        self.connection.stats.calls_expired += 1
        self.outbox.drop(self)
        self.fail(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)

    def on_writable(self) -> None:
        if self._receiver is None or self.done:
            return
        if self.recv_window < self.connection.stream_refill_bytes and not self.remote_closed:
            self.connection.refill(self)
        try:
            self._receiver.on_writable()
        except Exception as error:
            self._on_handler_error(error)

    def expire_at(self, deadline: float) -> None:
        self.deadline = deadline
        self._tick = self.info.context.deadlines.add(self, deadline, self.connection.now)

    # --- internal

    def _on_data_slow(self, payload: bytes, end_stream: bool) -> None:
        if self.done:
            return
        fields = self.head.fields
        assert fields is not None, "a malformed head creates no call"
        expected_bytes = fields.content_length
        if expected_bytes is not None:
            self._received_bytes += len(payload)
            if self._received_bytes > expected_bytes or (end_stream and self._received_bytes != expected_bytes):
                self.connection.stream_error(self.id, ErrorCode.PROTOCOL_ERROR)
                return
        if self._reader is None:
            self._reader = MessageReader(self.connection.limits.max_message_bytes, self.head.gzip)
        self._messages = self._reader.feed(payload)
        self.resume_data()

    def resume_data(self) -> None:
        try:
            if not self.done:
                self._read()
        except RpcError as error:
            self.fail(error.code, error.text)
        except Exception as error:
            self._on_handler_error(error)

    def _read(self) -> None:
        """Raises RpcError when the request violates the gRPC protocol."""
        reader, messages, flow = self._reader, self._messages, self.connection.flow
        assert reader is not None, "a DATA frame was fed"
        assert messages is not None, "a DATA frame was fed"
        for message in messages:
            self._on_message(message)
            if self.done:
                return
            if flow is not None and flow.is_exhausted():  # one frame can hold thousands of messages
                self.connection.interrupted = self
                return
        self._messages = None
        if self.remote_closed and reader.buffered_bytes:
            raise RpcError(Code.INTERNAL, "unexpected EOF")
        # A request counts until its call completes, because it may wait in memory for a leader or for its turn.
        self._hold(reader.buffered_bytes + len(self._request or b""))
        if self.connection.partial_bytes > self.connection.limits.max_partial_bytes:
            HITS.add(Limit.REQUEST_BYTES)
            raise RpcError(Code.RESOURCE_EXHAUSTED, _TEXT_PENDING)
        if self._share is not None:
            self._share.received_bytes = self._partial_bytes
            if self.remote_closed:
                self.info.context.request_budget.on_received(self._share)
        if self.remote_closed:
            self._on_half_close()

    def _on_message(self, message: bytes) -> None:
        if self.method.kind is not MethodKind.BIDI:
            if self._request is not None:
                raise RpcError(Code.INTERNAL, "cardinality violation: more than one request message")
            self._request = message
        self.head.stats.received += 1
        if self._receiver is not None:
            self._receiver.on_message(message)

    def _on_half_close(self) -> None:
        if self.method.kind is not MethodKind.BIDI and self._request is None:
            raise RpcError(Code.INTERNAL, "cardinality violation: no request message")
        if self._receiver is not None:
            self._receiver.on_half_close()
        else:
            assert self._request is not None, "only a stream has no request here"
            cast(UnaryHandler, self.method.handler)(self, self._request)

    def _hold(self, size_bytes: int) -> None:
        """Account for request bytes that this call keeps in memory."""
        self.connection.partial_bytes += size_bytes - self._partial_bytes
        self._partial_bytes = size_bytes
        if not size_bytes and self._share is not None:
            share, self._share = self._share, None
            self.info.context.request_budget.release(share)

    def _respond(self) -> None:
        self._responded = True
        self.outbox.headers(self.id, RESPONSE_BLOCK, end_stream=False)

    def _settle(self, code: Code) -> None:
        """The call's status is decided."""
        self.done = True
        self.head.stats.handled[code] += 1
        if self.deadline is not None:
            self.info.context.deadlines.discard(self, self._tick)
        if self._partial_bytes:
            self._hold(0)

    def _notify_closed(self) -> None:
        receiver, self._receiver = self._receiver, None
        if receiver is None:
            return
        try:
            receiver.on_closed()
        except Exception as error:
            self._on_handler_error(error)

    def _on_handler_error(self, error: Exception) -> None:
        fail_after_exception(self, error, self.connection.stats)


class TimedServerCall(ServerCall):
    """A call whose duration is measured (--metrics=extensive). A subclass, so that other calls pay nothing."""

    __slots__ = ("_started_s",)

    def __init__(
        self, connection: Http2Connection[ServerStream], info: ConnectionInfo, stream_id: int, head: CallHead
    ) -> None:
        super().__init__(connection, info, stream_id, head)
        self._started_s = perf_counter()

    def reply(self, message: bytes) -> None:
        if not self.done:
            super().reply(message)
            self._observe()

    def _settle(self, code: Code) -> None:
        super()._settle(code)
        self._observe()

    def _observe(self) -> None:
        """Runs twice for a reply that had to be queued, because `_settle` calls it too. Only the first run counts."""
        durations = self.head.stats.durations
        if durations is not None and self._started_s:
            durations.observe(perf_counter() - self._started_s)
        self._started_s = 0.0
