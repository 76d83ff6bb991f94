"""One HTTP/1.1 connection without a socket: bytes in, exchanges to the handler, bytes out.

It serves health, version, metrics and the JSON gateway. The requests of a connection are served sequentially, so that
pipelined responses keep their order. A request that upgrades to a WebSocket is the last one. `requests` parses the
input; responses are written here.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Callable
from http import HTTPStatus
from typing import TYPE_CHECKING, Final

from raftkv.rpc.http1.requests import Request, RequestError, RequestReader
from raftkv.rpc.http_exchange import Headers, HttpExchange, HttpHandler
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats
from raftkv.scheduler import Flow

if TYPE_CHECKING:
    from raftkv.rpc.http1.websocket import WebSocket

logger = logging.getLogger(__name__)

OPENING_BYTES = 8192
"""How many of a connection's first bytes are kept to detect whether it is HTTP/1 at all."""
MAX_PIPELINED_BYTES = 512 * 1024
"""Bytes of pipelined requests that are buffered while one is served. If exceeded, the connection is closed."""

_STATUS_LINES: Final = {status.value: f"HTTP/1.1 {status.value} {status.phrase}" for status in HTTPStatus}
_STATUS_LINES[413] = "HTTP/1.1 413 Request Entity Too Large"  # Python 3.13 changed the phrase
_CLOSE: Final = ("connection", "close")
_CONTINUE: Final = b"HTTP/1.1 100 Continue\r\n\r\n"


class Http1Connection:
    __slots__ = (
        "_advancing",
        "_exchange",
        "_flow",
        "_handler",
        "_is_tls",
        "_limits",
        "_opening",
        "_out",
        "_paused",
        "_peer",
        "_queued_bytes",
        "_reader",
        "_request",
        "_socket",
        "_stats",
        "_throttled",
        "_tls_common_name",
        "_waiting_since",
        "_wake",
        "_was_busy",
        "closing",
        "draining",
        "has_backlog",
        "is_interrupted",
    )

    def __init__(
        self,
        handler: HttpHandler | None,
        limits: Limits,
        stats: Stats,
        peer: str,
        is_tls: bool,
        tls_common_name: str | None,
        wake: Callable[[], None],
        now: float,
        flow: Flow | None = None,
    ) -> None:
        self._flow = flow
        self.has_backlog = False
        """Input waits for the flow's next turn. Call `receive_data` without data until it is processed."""
        self._handler = handler
        self._limits = limits
        self._stats = stats
        self._peer = peer
        self._is_tls = is_tls
        self._tls_common_name = tls_common_name
        self._wake = wake
        self._reader = RequestReader(limits.max_http_body_bytes)
        self._opening: bytes | None = b""
        """The first bytes of the connection, until they have turned out to be a request. Then None."""
        self._request: Request | None = None
        """The request that is being served."""
        self._exchange: HttpExchange | None = None
        """`_request` as its handler sees it. The next request waits until this is None."""
        self._advancing = False
        self._out: list[bytes] = []
        """Output that the client has not read yet. The next request waits while it is above the high watermark. A
        streamed response grows until its handler reacts to a False from `send`."""
        self._queued_bytes = 0
        """Size of `_out`."""
        self._throttled = False
        """`send` returned False, so `on_writable` must be called when the handler may resume."""
        self._socket: WebSocket | None = None
        """Set once the connection has become a WebSocket."""
        self._paused = False
        self._waiting_since = now
        self._was_busy = False
        """At the last tick, which may be long ago."""
        self.closing = False
        self.draining = False
        self.is_interrupted = False
        """The client may still be sending when the connection closes."""

    @property
    def finished(self) -> bool:
        idle = self._exchange is None and not self._reader.has_head
        return not self._out and (self.closing or (self.draining and idle))

    def receive_data(self, data: bytes, now: float) -> None:
        had_backlog, self.has_backlog = self.has_backlog, False
        if self.closing:
            return
        self._stats.bytes_received += len(data)
        if self._socket is not None:
            self._receive_frames(self._socket, data)
            return
        if self._exchange is None and (had_backlog or self._reader.has_head or not self._reader.has_input):
            # The timeout for a head starts with its first byte, and further bytes do not extend it. A body may take any
            # time, but must not stall.
            self._waiting_since = now
        if self._is_busy and data and self._reader.unread_bytes + len(data) > MAX_PIPELINED_BYTES:
            self._stats.http_pipelining_closes += 1
            self._out.clear()  # a client that does not read its responses must not keep the connection open
            self._close()
            return
        if self._opening is not None and len(self._opening) < OPENING_BYTES:
            self._opening += data[:OPENING_BYTES]
        self._reader.receive(data)
        self._advance()

    def take_output(self) -> bytes:
        if self._paused:
            return b""
        was_backed_up = self._is_backed_up
        out = b"".join(self._out)
        self._out.clear()
        self._queued_bytes = 0
        self._stats.bytes_sent += len(out)
        if self._throttled:
            self._throttled = False
            if self._exchange is not None:
                self._guard(self._exchange.on_writable)  # what it sends goes out with the next output
        if was_backed_up:
            self._advance()
        return out

    def take_parts(self) -> list[bytes | memoryview]:
        output = self.take_output()
        return [output] if output else []

    def connection_lost(self) -> None:
        self.closing = True
        self._reader.close()
        exchange, self._exchange = self._exchange, None
        if exchange is not None:
            self._guard(exchange.disconnect)

    @property
    def idle_until(self) -> float:
        if self.closing or self.draining:
            return 0.0
        return math.inf if self._is_busy else self._waiting_since + self._timeout_s

    def on_tick(self, now: float) -> None:
        was_busy = self._was_busy
        self._was_busy = self._is_busy
        if self.closing or self._is_busy or was_busy:
            self._waiting_since = now
        elif now - self._waiting_since > self._timeout_s:
            if self._reader.has_input:
                self._stats.handshake_timeouts += 1
            else:
                self._stats.http_idle_closes += 1
            self._close()

    def drain(self, now: float) -> None:
        """Close the connection once the current request, if any, is served."""
        self.draining = True

    def pause(self) -> None:
        self._paused = True

    def resume(self) -> None:
        self._paused = False
        self._wake()

    # --- internal

    @property
    def _is_backed_up(self) -> bool:
        """The client is not reading its responses."""
        return self._queued_bytes >= self._limits.stream_high_bytes

    @property
    def _is_busy(self) -> bool:
        """The next request has to wait."""
        return self._exchange is not None or (self._is_backed_up and self._reader.has_input)

    @property
    def _timeout_s(self) -> float:
        """For the rest of a request, or for the next one."""
        return self._limits.handshake_timeout_s if self._reader.has_input else self._limits.idle_http_timeout_s

    def _must_pause(self) -> bool:
        return self._flow is not None and self._flow.is_exhausted()

    def _advance(self) -> None:
        """Serve received requests until a response has to wait, more bytes are needed, or a request is rejected."""
        if self._advancing:
            return  # called by a handler that responds immediately: the loop below continues, without recursion
        self._advancing = True
        try:
            while self._exchange is None and not self.closing and not self._is_backed_up:
                request = self._reader.next(self._must_pause)
                if request is None:
                    self.has_backlog = self._reader.unread_bytes > 0
                    if self._reader.take_expectation():
                        self._write(_CONTINUE)
                    return
                self._dispatch(request)
                if self._exchange is None and self._flow is not None and self._reader.has_input:
                    self.has_backlog = True  # the next request is already here: it must take its turn
                    return
        except RequestError as error:
            self._reject(error)
        finally:
            self._advancing = False

    def _dispatch(self, request: Request) -> None:
        self._request = request
        self._opening = None
        self._exchange = exchange = HttpExchange(
            request.method,
            request.target,
            request.headers,
            request.body,
            self._peer,
            self._tls_common_name,
            self._respond,
            self,
            request.wants_socket,
            is_tls=self._is_tls,
            flow=self._flow,
        )
        if self._handler is None:
            exchange.respond(404, (("content-type", "text/plain"),), b"404 page not found\n")
            return
        try:
            self._handler(exchange)
        except Exception:
            self._stats.handler_errors += 1
            logger.exception("HTTP handler raised an exception", extra={"kv": {"target": exchange.target}})
            exchange.respond(500)
            if self._exchange is exchange:
                self._close()  # the response had already started
        if self._socket is not None:
            self._receive_frames(self._socket, b"")  # those that came directly after the request

    def _respond(self, status: int, headers: Headers, body: bytes) -> None:
        """Write a complete response, and continue with the next request."""
        if self.closing:
            return
        assert self._request is not None, "a response needs a request"
        self._write(self._head(status, [*headers, ("content-length", str(len(body)))]))
        if self._request.method != "HEAD":
            self._write(body)
        self._next_request()

    # --- streamed responses: this connection is the exchange's ResponseSink

    def start(self, status: int, headers: Headers) -> None:
        if not self.closing:
            # For an HTTP/1.0 client the response ends when the connection closes.
            chunked = [("transfer-encoding", "chunked")] if self._sends_chunks else []
            self._write(self._head(status, [*headers, *chunked]))

    def open_socket(self, protocol: str | None, on_text: Callable[[str], None]) -> None:
        exchange = self._exchange
        if self.closing or exchange is None:
            return
        # Imported lazily: few members ever serve a WebSocket, and wsproto would slow down every start.
        from raftkv.rpc.http1.websocket import WebSocket, accept_token

        headers = [
            ("upgrade", "websocket"),
            ("connection", "Upgrade"),
            ("sec-websocket-accept", accept_token(exchange.header("sec-websocket-key") or "")),
        ]
        if protocol is not None:
            headers.append(("sec-websocket-protocol", protocol))
        self._write(_encode_head(101, headers))
        self.is_interrupted = True  # the client may send at any time
        limit = self._limits.max_http_body_bytes
        self._socket = WebSocket(self._reader.take_rest(), self._write, on_text, limit)

    def send(self, data: bytes) -> bool:
        if self.closing:
            return True
        if self._socket is not None:
            self._socket.send(data.decode())
        elif self._sends_chunks:
            if data:  # an empty chunk would end the response
                self._write(b"%x\r\n%b\r\n" % (len(data), data))
        elif self._request is not None and self._request.method != "HEAD":
            self._write(data)
        return self._has_capacity()

    def send_fragment(self, data: bytes) -> bool:
        if self._socket is None or self.closing:
            return self.send(data)
        self._socket.send(data.decode(), is_last=False)
        return self._has_capacity()

    def _has_capacity(self) -> bool:
        self._throttled |= self._is_backed_up
        return not self._is_backed_up

    def finish(self) -> None:
        if self.closing:
            return
        if self._socket is not None:
            self._socket.close()
            self._exchange = None
            self._close()
            return
        if self._sends_chunks:
            self._write(b"0\r\n\r\n")
        else:
            self._wake()  # without output, the listener would not learn that `idle_until` has changed
        self._next_request()

    @property
    def _sends_chunks(self) -> bool:
        request = self._request
        return request is not None and request.is_http11 and request.method != "HEAD"

    def _receive_frames(self, socket: WebSocket, data: bytes) -> None:
        def receive() -> None:
            self.has_backlog = socket.receive(data, not self._paused, self._must_pause)

        self._guard(receive)
        if socket.closed:
            self._close()

    # --- finishing a response

    def _next_request(self) -> None:
        is_last = self._is_last
        self._throttled = False
        self._exchange = self._request = None
        if is_last:
            self.is_interrupted = self._reader.has_input
            self._close()
        else:
            self._advance()

    @property
    def _is_last(self) -> bool:
        """The connection closes after the response to this request."""
        return self.draining or self._request is None or not self._request.keeps_alive

    def _head(self, status: int, headers: Headers) -> bytes:
        return _encode_head(status, [*headers, _CLOSE] if self._is_last else headers)

    def _reject(self, error: RequestError) -> None:
        """Respond to a request that is invalid or too large, then close."""
        if error.status == HTTPStatus.REQUEST_ENTITY_TOO_LARGE:
            self._stats.http_bodies_rejected += 1
        else:
            self._stats.protocol_errors += 1
        # Input that is not HTTP/1 at all, such as a corrupt HTTP/2 preface, gets no response.
        if self._opening is None or b" HTTP/1." in self._opening.partition(b"\n")[0]:
            body = f"{error}\n".encode()
            headers = [("content-type", "text/plain"), ("content-length", str(len(body))), _CLOSE]
            self._write(_encode_head(error.status, headers) + body)
            self.is_interrupted = True
        self._close()

    def _close(self) -> None:
        self.closing = True
        self._wake()

    def _write(self, data: bytes) -> None:
        if data:
            self._out.append(data)
            self._queued_bytes += len(data)
            self._wake()

    def _guard(self, function: Callable[[], None]) -> None:
        """Run a handler's callback. An exception from it is a bug: log it and close the connection."""
        try:
            function()
        except Exception:
            self._stats.handler_errors += 1
            logger.exception("HTTP handler raised an exception", extra={"kv": {"peer": self._peer}})
            self._close()


def _encode_head(status: int, headers: Headers) -> bytes:
    lines = [_STATUS_LINES.get(status) or f"HTTP/1.1 {status} "]
    lines += [f"{name}: {value}" for name, value in headers]
    head = "\r\n".join(lines)
    assert head.count("\n") == len(headers), "a line break in a header would inject another header"
    return f"{head}\r\n\r\n".encode("latin-1", "replace")
