"""One HTTP request and its response, the same over HTTP/1.1 and HTTP/2.

A response is either complete (`respond`), or streamed (`start`, `send`, `finish`), or a WebSocket if the client asked
for one (`open_socket`, then `send` and `finish`). Independent of both protocols: the connection receives the response
through a ResponseSink.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final, Protocol, TypeAlias

from raftkv.scheduler import Flow

Headers: TypeAlias = Sequence[tuple[str, str]]
Respond: TypeAlias = Callable[[int, Headers, bytes], None]


class ResponseSink(Protocol):
    """The connection, as the destination of a streamed response."""

    def start(self, status: int, headers: Headers) -> None: ...

    def send(self, data: bytes) -> bool: ...

    def send_fragment(self, data: bytes) -> bool: ...

    def finish(self) -> None: ...

    def open_socket(self, protocol: str | None, on_text: Callable[[str], None]) -> None: ...


_SLASHES: Final = re.compile("//+")
_ORIGIN: Final = re.compile("[a-z]+://[^/]*", re.IGNORECASE)
"""Precedes the path in a request for a proxy (RFC 9112 section 3.2.2)."""


def _do_nothing() -> None: ...


def _split(target: str) -> tuple[str, str]:
    path, _, query = target.partition("#")[0].partition("?")
    if (origin := _ORIGIN.match(path)) is not None:
        path = path[origin.end() :] or "/"
    return _SLASHES.sub("/", path), query


class HttpExchange:
    """Names in `headers` are in lower case. Over HTTP/2 `:authority` appears as `host`."""

    __slots__ = (
        "_respond",
        "_sink",
        "body",
        "cancelled",
        "flow",
        "headers",
        "is_tls",
        "method",
        "on_closed",
        "on_writable",
        "path",
        "peer",
        "query",
        "target",
        "tls_common_name",
        "wants_socket",
    )

    def __init__(
        self,
        method: str,
        target: str,
        headers: list[tuple[str, str]],
        body: bytes,
        peer: str,
        tls_common_name: str | None,
        respond: Respond,
        sink: ResponseSink | None = None,
        wants_socket: bool = False,
        is_tls: bool = False,
        flow: Flow | None = None,
    ) -> None:
        self.flow = flow
        """See `Call.flow`."""
        self.method = method
        self.target = target
        """As sent."""
        self.path, self.query = _split(target)
        """Repeated slashes are merged: clients often join an endpoint that ends with a slash and a path that begins
        with one."""
        self.headers = headers
        self.body = body
        """Complete. At most Limits.max_http_body_bytes."""
        self.peer = peer
        self.tls_common_name = tls_common_name
        self.is_tls = is_tls
        self.cancelled = False
        """The client has disconnected. Whatever is sent now is discarded."""
        self.wants_socket = wants_socket
        """The client asks for a WebSocket, so that `open_socket` is allowed."""
        self.on_writable: Callable[[], None] = _do_nothing
        """Called when `send` may be called again after it returned False."""
        self.on_closed: Callable[[], None] = _do_nothing
        """Called once if the client disconnects before the end of the response."""
        self._respond: Respond | None = respond
        """None once the response has started."""
        self._sink = sink
        """None: nothing can be sent, or the response is complete."""

    def header(self, name: str) -> str | None:
        """First value of a lower-case name."""
        for known, value in self.headers:
            if known == name:
                return value
        return None

    def respond(self, status: int, headers: Headers = (), body: bytes = b"") -> None:
        """Send the whole response, now or later. `content-length` is added. A second response is ignored, and so is one
        to a client that has disconnected."""
        respond, self._respond = self._respond, None
        if respond is not None and not self.cancelled:
            self._sink = None
            respond(status, headers, body)

    def start(self, status: int, headers: Headers = ()) -> None:
        """Start a streamed response, instead of `respond`."""
        if self._respond is not None and self._sink is not None and not self.cancelled:
            self._respond = None
            self._sink.start(status, headers)

    def open_socket(self, protocol: str | None, on_text: Callable[[str], None]) -> None:
        """Upgrade to a WebSocket, instead of `respond`. `protocol` is one of those that the client offers.

        From now on `send` sends its argument, UTF-8 text, as one message, and `on_text` is called with each message
        received.
        """
        assert self.wants_socket, "the client did not ask for a WebSocket"
        if self._respond is not None and self._sink is not None and not self.cancelled:
            self._respond = None
            self._sink.open_socket(protocol, on_text)

    def send(self, data: bytes) -> bool:
        """Send a part of the body. False: the queue is above the high watermark; stop until `on_writable`."""
        if self._respond is not None or self._sink is None or self.cancelled:
            return True
        return self._sink.send(data)

    def send_fragment(self, data: bytes) -> bool:
        """Like `send`, but on a WebSocket the message continues until the next `send`."""
        if self._respond is not None or self._sink is None or self.cancelled:
            return True
        return self._sink.send_fragment(data)

    def finish(self) -> None:
        """Finish a streamed response or close the WebSocket. Nothing can be sent afterwards."""
        sink = self._sink
        if self._respond is None and sink is not None and not self.cancelled:
            self._sink = None
            sink.finish()

    def disconnect(self) -> None:
        """Called by the connection when the client has disconnected."""
        if not self.cancelled:
            ended = self._respond is None and self._sink is None
            self.cancelled = True
            if not ended:
                self.on_closed()


HttpHandler = Callable[[HttpExchange], None]
