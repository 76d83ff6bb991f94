"""Adapts a JSON request to the `Call` interface of the gRPC handlers.

Converts responses to JSON, maps status codes to HTTP, and manages the call's lifetime.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from itertools import chain, islice
from json.encoder import encode_basestring_ascii
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from google.protobuf.message import Message

from raftkv.api.gateway.byte_strings import NotTextError
from raftkv.api.gateway.forms import TEXT
from raftkv.rpc.codes import Code
from raftkv.rpc.service import TEXT_DEADLINE, Release, StreamReceiver, UnaryWaiter
from raftkv.scheduler import Signal

if TYPE_CHECKING:
    import asyncio

    from raftkv.api.gateway.paths import Binding
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import Method
    from raftkv.rpc.stats import MethodStats
    from raftkv.scheduler import Flow, Job, Scheduler, Task
    from raftkv.steps import Steps

_log = logging.getLogger(__name__)

Headers: TypeAlias = Sequence[tuple[str, str]]

LONG_REPLY_BYTES: Final = 64 << 10
"""A larger response is converted in steps: JSON costs a hundred times as much per byte as gRPC."""
STEP_S: Final = 0.004
_CHUNKS_PER_CLOCK_CHECK: Final = 32
"""Chunks to encode between two reads of the clock."""

_JSON: Final = ("content-type", "application/json")

HTTP_STATUS: Final[Mapping[Code, int]] = {
    Code.OK: 200,
    Code.CANCELLED: 499,
    Code.UNKNOWN: 500,
    Code.INVALID_ARGUMENT: 400,
    Code.DEADLINE_EXCEEDED: 504,
    Code.NOT_FOUND: 404,
    Code.ALREADY_EXISTS: 409,
    Code.PERMISSION_DENIED: 403,
    Code.RESOURCE_EXHAUSTED: 429,
    Code.FAILED_PRECONDITION: 400,
    Code.ABORTED: 409,
    Code.OUT_OF_RANGE: 400,
    Code.UNIMPLEMENTED: 501,
    Code.INTERNAL: 500,
    Code.UNAVAILABLE: 503,
    Code.DATA_LOSS: 500,
    Code.UNAUTHENTICATED: 401,
}
"""As etcd's gateway maps them."""


def error_text(code: int, text: str) -> str:
    return f'{{"code":{int(code)},"message":{encode_basestring_ascii(text)}}}'


def respond_error(exchange: HttpExchange, headers: Headers, code: Code, text: str) -> None:
    exchange.respond(HTTP_STATUS[code], _error_headers(headers, code, text), error_text(code, text).encode())


def _error_headers(headers: Headers, code: Code, text: str) -> Headers:
    if code is Code.UNAUTHENTICATED:  # a 401 must have this header (RFC 9110 section 15.5.2)
        return [_JSON, ("www-authenticate", text), *headers]
    return [_JSON, *headers]


# --- responders -------------------------------------------------------------------------------------------------------


class Responder(Protocol):
    """Receives the JSON of each response. `fail` or `finish` is called once, at the end."""

    def send(self, text: str) -> bool:
        """False: wait until the exchange is writable again."""

    def fail(self, code: Code, text: str) -> None: ...

    def finish(self) -> None: ...


class UnaryResponder:
    """For a unary method."""

    __slots__ = ("_exchange", "_headers", "_started")

    def __init__(self, exchange: HttpExchange, headers: Headers) -> None:
        self._exchange = exchange
        self._headers = headers
        self._started = False

    def send(self, text: str) -> bool:
        self._exchange.respond(200, [_JSON, *self._headers], text.encode())
        return True

    def send_chunk(self, text: str) -> bool:
        """Send part of a response that is too large to hold in memory. `finish` completes it."""
        if not self._started:
            self._started = True
            self._exchange.start(200, [_JSON, *self._headers])
        return self._exchange.send(text.encode())

    def fail(self, code: Code, text: str) -> None:
        if self._started:
            self._exchange.finish()  # the client sees that the JSON is incomplete
        else:
            respond_error(self._exchange, self._headers, code, text)

    def finish(self) -> None:
        if self._started:
            self._exchange.finish()


class LinesResponder:
    """For a stream: each response is a line with a `result`. An error is the last line.

    Each line is sent immediately as one chunk, because some clients (etcd3gw) treat each HTTP/1.1 chunk as a line.
    """

    __slots__ = ("_exchange", "_headers", "_started")

    def __init__(self, exchange: HttpExchange, headers: Headers) -> None:
        self._exchange = exchange
        self._headers = headers
        self._started = False

    def send(self, text: str) -> bool:
        self._start(Code.OK, "")
        return self._exchange.send(f'{{"result":{text}}}\n'.encode())

    def fail(self, code: Code, text: str) -> None:
        self._start(code, text)
        self._exchange.send(f'{{"error":{error_text(code, text)}}}\n'.encode())
        self._exchange.finish()

    def finish(self) -> None:
        self._start(Code.OK, "")
        self._exchange.finish()

    def _start(self, code: Code, text: str) -> None:
        """Called with the first line, because the HTTP status depends on whether that is an error."""
        if not self._started:
            self._started = True
            self._exchange.start(HTTP_STATUS[code], _error_headers(self._headers, code, text))


class WebSocketResponder:
    """For a WebSocket: the same lines as messages. `is_stream`: responses are wrapped in a `result`."""

    __slots__ = ("_exchange", "_is_stream")

    def __init__(self, exchange: HttpExchange, is_stream: bool) -> None:
        self._exchange = exchange
        self._is_stream = is_stream

    def send(self, text: str) -> bool:
        return self._exchange.send((f'{{"result":{text}}}' if self._is_stream else text).encode())

    def fail(self, code: Code, text: str) -> None:
        error = error_text(code, text)
        self._exchange.send((f'{{"error":{error}}}' if self._is_stream else error).encode())
        self._exchange.finish()

    def finish(self) -> None:
        self._exchange.finish()


# --- the call ---------------------------------------------------------------------------------------------------------


class GatewayCall:
    """Implements `raftkv.rpc.service.Call`. Completes with its response, at its deadline, or when the client
    disconnects."""

    __slots__ = (
        "_exchange",
        "_form",
        "_is_rejected",
        "_metadata",
        "_receiver",
        "_responder",
        "_response",
        "_scheduler",
        "_stats",
        "_task",
        "_timer",
        "_writable",
        "cancelled",
        "deadline",
        "done",
        "full",
        "identity",
        "method",
    )

    tls_common_name = None
    """Clients of the gateway are identified by token only."""
    queued_bytes = 0

    def __init__(
        self,
        exchange: HttpExchange,
        method: Method,
        metadata: Mapping[str, str],
        binding: Binding,
        responder: Responder,
        stats: MethodStats,
        scheduler: Scheduler,
    ) -> None:
        self.method = method
        self.identity: Any = None
        self.cancelled = False
        self.deadline: float | None = None
        self.done = False
        self.full = False
        """`send` has returned False, and the exchange is not writable yet."""
        self._exchange = exchange
        self._metadata = metadata
        self._form = binding.form
        self._is_rejected = False
        """A response on the stream cannot be written as text. The call is about to fail."""
        self._response: Any = binding.response
        self._responder = responder
        self._stats = stats
        self._scheduler = scheduler
        self._receiver: StreamReceiver | None = None
        self._task: Task | None = None
        """Converts a long response. Cancelled when the call completes."""
        self._writable = Signal()
        self._timer: asyncio.TimerHandle | None = None
        stats.started += 1
        exchange.on_closed = self._on_disconnect

    # --- for the handlers: `Call`

    @property
    def flow(self) -> Flow | None:
        return self._exchange.flow

    @property
    def peer(self) -> str:
        return self._exchange.peer

    def metadata(self, key: str) -> str | None:
        return self._metadata.get(key)

    def when_closed(self, callback: Callable[[], None]) -> None:
        if self.done:
            callback()
        else:
            self._receiver = UnaryWaiter(callback)

    def reply(self, message: bytes) -> None:
        if self.done:
            return
        self._stats.sent += 1
        if len(message) > LONG_REPLY_BYTES:
            self._start(self._write_whole(self._form.chunks(self._response.FromString(message))))
            return
        try:
            text = self._form.to_json(self._response.FromString(message))
        except NotTextError as rejection:
            self._receiver = None
            self.reject(rejection)
        else:
            self.finish_reply(text)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        if self.done:
            release(sum(map(len, parts)))
        elif isinstance(self._responder, UnaryResponder):
            self._stats.sent += 1
            self._exchange.on_writable = self.on_writable
            self._start(self._write_parts(self._responder, deque(parts), release))
            parts.clear()
        else:  # a WebSocket message starts with its length, so it must be whole
            release(sum(map(len, parts)))
            self.reply(b"".join(parts))

    def finish_reply(self, text: str) -> None:
        """Send the unary response, now that it is JSON."""
        if self.done:
            return
        self._receiver = None
        self._complete(Code.OK)
        self._responder.send(text)
        self._responder.finish()

    def fail(self, code: Code, text: str) -> None:
        if self.done:
            return
        self._complete(code)
        self._responder.fail(code, text)
        self._notify_closed()

    def send(self, message: bytes) -> bool:
        if self.done or self._is_rejected:
            return True
        self._stats.sent += 1
        try:
            text = self._form.to_json(self._response.FromString(message))
        except NotTextError as rejection:
            self._is_rejected = True
            # Not now: the handler is still sending, and does not expect the call to end in the middle.
            self._scheduler.start(self._reject_later(rejection))
            return True
        if self._responder.send(text):
            return True
        self.full = True
        return False

    def send_counted(self, message: bytes, release: Release) -> bool:
        """Released immediately: the JSON has a different size, and is bounded by the queue's high-water mark."""
        release(len(message))
        return self.send(message)

    def cut_off(self) -> None:
        if not self.done:
            self.cancelled = True
            self.fail(Code.RESOURCE_EXHAUSTED, "the client is not reading the response")

    def finish(self) -> None:
        if self.done or self._is_rejected:
            return
        self._complete(Code.OK)
        self._responder.finish()
        self._notify_closed()

    # --- for the gateway

    def attach(self, receiver: StreamReceiver) -> None:
        """`receiver`: as returned by the stream's handler."""
        self._receiver = receiver
        if self.done:
            self._notify_closed()

    def reject(self, rejection: NotTextError) -> None:
        """The client asked for text, and the response is not UTF-8."""
        self.fail(Code.FAILED_PRECONDITION, str(rejection))

    def expire_in(self, loop: asyncio.AbstractEventLoop, timeout_s: float) -> None:
        self.deadline = loop.time() + timeout_s
        self._timer = loop.call_later(timeout_s, self._on_deadline)

    def guard(self, function: Callable[..., None], *args: Any) -> None:
        """Call a handler. An exception is a bug in raftkv, and fails only this call."""
        try:
            function(*args)
        except Exception:
            _log.exception(
                "request handler raised an exception", extra={"kv": {"method": self.method.path, "peer": self.peer}}
            )
            self.fail(Code.INTERNAL, "internal error")

    # --- long responses

    def _start(self, job: Job) -> None:
        self._receiver = None  # for the handler the call has ended
        self._task = self._scheduler.start(self._guarded(job), self.flow)

    def _guarded(self, job: Job) -> Job:
        try:
            yield from job
        except NotTextError as rejection:
            self.reject(rejection)
        except Exception:
            _log.exception("failed to encode response as JSON", extra={"kv": {"method": self.method.path}})
            self.fail(Code.INTERNAL, "internal error")

    def _write_whole(self, chunks: Iterator[str]) -> Steps[None]:
        """At the end the text is in memory twice, because the response needs a Content-Length."""
        texts, more = [], True
        while more:
            yield
            text, more = _next_chunks(chunks)
            texts.append(text)
        self.finish_reply("".join(texts))

    def _write_parts(self, responder: UnaryResponder, parts: deque[bytes], release: Release) -> Job:
        """Each part becomes JSON only when the client has read the previous one."""

        def messages() -> Iterator[Message]:
            while parts:
                yield self._response.FromString(parts[0])
                release(len(parts.popleft()))

        chunks = self._form.chunks_of_parts(messages())
        if self._form is TEXT:
            # Raise NotTextError before the response starts: later it could only be truncated.
            checking = ("" for part in parts for _ in self._form.chunks(self._response.FromString(part)))
            chunks = chain(checking, chunks)
        try:
            more = is_writable = True
            while more:
                yield None if is_writable else self._writable
                text, more = _next_chunks(chunks)
                is_writable = not text or responder.send_chunk(text)
            self.finish()
        finally:
            if parts:
                release(sum(map(len, parts)))

    def _reject_later(self, rejection: NotTextError) -> Steps[None]:
        yield
        self.reject(rejection)

    # --- events

    def on_writable(self) -> None:
        self.full = False
        self._writable.notify()
        if self._receiver is not None and not self.done:
            self.guard(self._receiver.on_writable)

    def _on_disconnect(self) -> None:
        if not self.done:
            self.cancelled = True
            self._complete(Code.CANCELLED)
            self._notify_closed()

    def _on_deadline(self) -> None:
        self.cancelled = True
        self.fail(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)

    def _complete(self, code: Code) -> None:
        """Complete the call with this status."""
        self.done = True
        self._stats.handled[code] += 1
        # The exchange refers to this call: break the cycle, so that both are freed immediately.
        self._exchange.on_closed = self._exchange.on_writable = _do_nothing
        if self._timer is not None:
            self._timer.cancel()
            self._timer = None
        if self._task is not None:
            self._task.cancel()
            self._task = None

    def _notify_closed(self) -> None:
        receiver, self._receiver = self._receiver, None
        if receiver is not None:
            self.guard(receiver.on_closed)


def _do_nothing() -> None: ...


def _next_chunks(chunks: Iterator[str]) -> tuple[str, bool]:
    """As many chunks as STEP_S allows, and whether there are more."""
    end_s = monotonic() + STEP_S
    taken: list[str] = []
    while monotonic() < end_s:
        some = list(islice(chunks, _CHUNKS_PER_CLOCK_CHECK))
        if not some:
            return "".join(taken), False
        taken += some
    return "".join(taken), True
