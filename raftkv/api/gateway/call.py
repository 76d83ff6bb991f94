"""Adapts a JSON request to the `Call` interface of the gRPC handlers.

Converts responses to JSON, maps status codes to HTTP, and manages the call's lifetime.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import chain, islice
from json.encoder import encode_basestring_ascii
from time import monotonic
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias

from raftkv.api.gateway.byte_strings import NotTextError
from raftkv.api.gateway.forms import CHUNK_BYTES, TEXT
from raftkv.api.gateway.parsing import parse, parse_parts
from raftkv.rpc.codes import Code
from raftkv.rpc.service import TEXT_DEADLINE, MethodKind, Release, StreamReceiver, UnaryWaiter, fail_after_exception
from raftkv.scheduler import Signal

if TYPE_CHECKING:
    import asyncio

    from raftkv.api.gateway.paths import Binding
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import Method
    from raftkv.rpc.stats import Stats
    from raftkv.scheduler import Flow, Job, Scheduler, Task
    from raftkv.steps import Steps

_log = logging.getLogger(__name__)

Headers: TypeAlias = Sequence[tuple[str, str]]

LONG_REPLY_BYTES: Final = 64 << 10
"""A larger response is converted by a job: JSON costs a hundred times as much per byte as gRPC."""
MAX_UNCONVERTED_BYTES: Final = 256 << 10
"""Messages that wait to become JSON. From here on a stream is not writable."""
STEP_S: Final = 0.003
_CHUNKS_PER_CLOCK_CHECK: Final = 4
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


class _HttpResponder:
    __slots__ = ("_exchange", "_headers", "_started")

    def __init__(self, exchange: HttpExchange, headers: Headers) -> None:
        self._exchange = exchange
        self._headers = headers
        self._started = False

    def _start(self, code: Code, text: str) -> None:
        """Called with the first part of the body, because the HTTP status depends on whether that is an error."""
        if not self._started:
            self._started = True
            self._exchange.start(HTTP_STATUS[code], _error_headers(self._headers, code, text))


class UnaryResponder(_HttpResponder):
    """For a unary method."""

    __slots__ = ()

    def send(self, text: str) -> bool:
        self._exchange.respond(200, [_JSON, *self._headers], text.encode())
        return True

    def send_chunk(self, text: str) -> bool:
        """Send part of a response that is too large to hold in memory. `finish` completes it."""
        self._start(Code.OK, "")
        return self._exchange.send(text.encode())

    def fail(self, code: Code, text: str) -> None:
        if self._started:
            self._exchange.finish()  # the client sees that the JSON is incomplete
        else:
            respond_error(self._exchange, self._headers, code, text)

    def finish(self) -> None:
        if self._started:
            self._exchange.finish()


class LinesResponder(_HttpResponder):
    """For a stream: each response is a line with a `result`. An error is the last line.

    Each line is sent immediately as one chunk, because some clients (etcd3gw) treat each HTTP/1.1 chunk as a line.
    """

    __slots__ = ()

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


class WebSocketResponder:
    """For a WebSocket: the same lines as messages. `is_stream`: responses are wrapped in a `result`."""

    __slots__ = ("_exchange", "_is_fragmented", "_is_stream")

    def __init__(self, exchange: HttpExchange, is_stream: bool) -> None:
        self._exchange = exchange
        self._is_stream = is_stream
        self._is_fragmented = False

    def send(self, text: str) -> bool:
        return self._exchange.send((f'{{"result":{text}}}' if self._is_stream else text).encode())

    def send_chunk(self, text: str) -> bool:
        """Send a fragment of a unary response. `finish` completes the message."""
        self._is_fragmented = True
        return self._exchange.send_fragment(text.encode())

    def fail(self, code: Code, text: str) -> None:
        if not self._is_fragmented:  # otherwise the client sees that the message is incomplete
            error = error_text(code, text)
            self._exchange.send((f'{{"error":{error}}}' if self._is_stream else error).encode())
        self._exchange.finish()

    def finish(self) -> None:
        if self._is_fragmented:
            self._exchange.send(b"")
        self._exchange.finish()


# --- the call ---------------------------------------------------------------------------------------------------------


class GatewayCall:
    """Implements `raftkv.rpc.service.Call`. Completes with its response, at its deadline, or when the client
    disconnects."""

    __slots__ = (
        "_chunks",
        "_end",
        "_exchange",
        "_form",
        "_is_blocked",
        "_is_rejected",
        "_metadata",
        "_on_resumed",
        "_port_stats",
        "_receiver",
        "_responder",
        "_response",
        "_scheduler",
        "_stats",
        "_task",
        "_texts",
        "_timer",
        "_unconverted",
        "_unconverted_bytes",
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
        stats: Stats,
        scheduler: Scheduler,
    ) -> None:
        self.method = method
        self.identity: Any = None
        self.cancelled = False
        self.deadline: float | None = None
        self.done = False
        self.full = False
        """`send` has returned False, and the stream is not writable yet."""
        self._is_blocked = False
        """The client is not reading."""
        self._on_resumed: Callable[[], None] = _do_nothing
        self._unconverted: deque[bytes] = deque()
        """Responses that wait for the flow's turn to become JSON."""
        self._unconverted_bytes = 0
        self._chunks: Iterator[str] | None = None
        self._texts: list[str] = []
        """The rest of the first unconverted response, and its beginning."""
        self._end: Callable[[], None] | None = None
        """Finishes or fails the response, after those messages."""
        self._exchange = exchange
        self._metadata = metadata
        self._form = binding.form
        self._is_rejected = False
        """A response on the stream cannot be written as text. The call is about to fail."""
        self._response: Any = binding.response
        self._responder = responder
        self._port_stats = stats
        self._stats = stats.of_method(binding.path)
        self._scheduler = scheduler
        self._receiver: StreamReceiver | None = None
        self._task: Task | None = None
        """Converts a long response. Cancelled when the call completes."""
        self._writable = Signal()
        self._timer: asyncio.TimerHandle | None = None
        self._stats.started += 1
        exchange.on_closed = self._on_disconnect
        exchange.on_writable = self.on_writable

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
            self._start(self._write_whole(message))
        else:
            self._receiver = None
            self._enqueue(message)

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        if self.done:
            release(sum(map(len, parts)))
            return
        assert isinstance(self._responder, UnaryResponder | WebSocketResponder), "only a unary method has parts"
        self._stats.sent += 1
        self._start(self._write_parts(self._responder, deque(parts), release))
        parts.clear()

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
        self._end_with(partial(self._responder.fail, code, text))
        self._notify_closed()

    def send(self, message: bytes) -> bool:
        if self.done or self._is_rejected:
            return True
        self._stats.sent += 1
        self._enqueue(message)
        if self._is_blocked or self._unconverted_bytes >= MAX_UNCONVERTED_BYTES:
            self.full = True
        return not self.full

    def send_counted(self, message: bytes, release: Release) -> bool:
        """Released immediately: the JSON has a different size, and is bounded by the queue's high-water mark."""
        release(len(message))
        return self.send(message)

    def cut_off(self) -> None:
        if not self.done:
            self.cancelled = True
            self.fail(*self.method.undelivered(Code.RESOURCE_EXHAUSTED, "the client is not reading the response"))

    def finish(self) -> None:
        if self.done or self._is_rejected:
            return
        self._complete(Code.OK)
        self._end_with(self._responder.finish)
        self._notify_closed()

    # --- for the gateway

    def attach(self, receiver: StreamReceiver, on_resumed: Callable[[], None]) -> None:
        """`receiver`: as returned by the stream's handler. `on_resumed`: called when the call is no longer `full`."""
        self._on_resumed = on_resumed
        self._receiver = receiver
        if self.done:
            self._notify_closed()

    def expire_in(self, loop: asyncio.AbstractEventLoop, timeout_s: float) -> None:
        self.deadline = loop.time() + timeout_s
        self._timer = loop.call_later(timeout_s, self._on_deadline)

    def guard(self, function: Callable[..., None], *args: Any) -> None:
        """Call a handler. An exception is a bug in raftkv, and fails only this call."""
        try:
            function(*args)
        except Exception as error:
            fail_after_exception(self, error, self._port_stats)

    # --- short responses, and the messages of a stream

    def _enqueue(self, message: bytes) -> None:
        self._unconverted.append(message)
        self._unconverted_bytes += len(message)
        if len(self._unconverted) == 1:
            self._convert_in_turn()

    def _convert_in_turn(self) -> None:
        """Handlers respond outside the flow's share, when a write is applied. One write may wake all its watchers."""
        flow = self.flow
        if flow is None:
            self._convert(None)
        else:
            flow.run(self._convert, flow)

    def _convert(self, flow: Flow | None) -> None:
        try:
            while self._unconverted and not self._exchange.cancelled:
                self._convert_step()
                if self._unconverted and flow is not None and flow.is_exhausted():
                    self._convert_in_turn()
                    return
        except Exception as error:
            self._unconverted.clear()
            self._reject(*self._status_of(error))
        end, self._end = self._end, None
        if end is not None:
            end()
        elif self.full and not self._is_blocked:
            self._resume()

    def _convert_step(self) -> None:
        message = self._unconverted[0]
        if len(message) <= CHUNK_BYTES:
            text = self._form.to_json(parse(self._response, message))
        else:
            self._chunks = self._chunks or self._form.chunks(parse(self._response, message))
            text, more = _next_chunks(self._chunks)
            self._texts.append(text)
            if more:
                return
            text, self._chunks, self._texts = "".join(self._texts), None, []
        self._unconverted_bytes -= len(self._unconverted.popleft())
        if self.method.kind is MethodKind.UNARY:
            self.finish_reply(text)
        elif not self._responder.send(text):
            self._is_blocked = self.full = True

    def _reject(self, code: Code, text: str) -> None:
        if self._end is not None:
            self._end = partial(self._responder.fail, code, text)
        elif self.method.kind is MethodKind.UNARY:
            self.fail(code, text)
        else:
            self._is_rejected = True
            # Not now: the handler may still be sending, and does not expect the call to end in the middle.
            self._scheduler.start(self._reject_later(code, text), self.flow)

    def _end_with(self, end: Callable[[], None]) -> None:
        if self._unconverted:
            self._end = end
        else:
            end()

    # --- long responses

    def _start(self, job: Job) -> None:
        self._receiver = None  # for the handler the call has ended
        self._task = self._scheduler.start(self._guarded(job), self.flow)

    def _guarded(self, job: Job) -> Job:
        try:
            yield from job
        except Exception as error:
            self.fail(*self._status_of(error))

    def _status_of(self, error: Exception) -> tuple[Code, str]:
        """Why a response cannot be written as JSON."""
        if isinstance(error, NotTextError):
            return Code.FAILED_PRECONDITION, str(error)
        self._port_stats.handler_errors += 1
        _log.error("failed to encode response as JSON", exc_info=error, extra={"kv": {"method": self.method.path}})
        return Code.INTERNAL, "internal error"

    def _write_whole(self, message: bytes) -> Steps[None]:
        """At the end the text is in memory twice, because the response needs a Content-Length."""
        chunks = self._form.chunks(parse(self._response, message))
        texts, more = [], True
        while more:
            yield
            text, more = _next_chunks(chunks)
            texts.append(text)
        self.finish_reply("".join(texts))

    def _write_parts(
        self, responder: UnaryResponder | WebSocketResponder, parts: deque[bytes], release: Release
    ) -> Job:
        """Each part becomes JSON only when the client has read the previous one."""

        def consume() -> Iterator[bytes]:
            while parts:
                yield parts[0]
                release(len(parts.popleft()))

        chunks = self._form.chunks_of_parts(parse_parts(self._response, consume()))
        if self._form is TEXT:
            # Raise NotTextError before the response starts: later it could only be truncated.
            checking = ("" for _ in self._form.chunks_of_parts(parse_parts(self._response, iter(parts))))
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

    def _reject_later(self, code: Code, text: str) -> Steps[None]:
        yield
        self.fail(code, text)

    # --- events

    def on_writable(self) -> None:
        self._is_blocked = False
        self._writable.notify()
        if not self._unconverted:
            self._resume()

    def _resume(self) -> None:
        self.full = False
        if self._receiver is not None and not self.done:
            self.guard(self._receiver.on_writable)
            self._on_resumed()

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
        receiver, self._receiver, self._on_resumed = self._receiver, None, _do_nothing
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
