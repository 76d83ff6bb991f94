"""One HTTP request and its answer, the same over HTTP/1.1 and HTTP/2.

An answer is either complete (`respond`), or has a body of unknown length (`start`, `send`, `finish`), or is a WebSocket
if the client asked for one (`open_socket`, then `send` and `finish`). Knows neither protocol: the connection receives
the answer through an Outlet.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Sequence
from typing import Final, Protocol, TypeAlias

Headers: TypeAlias = Sequence[tuple[str, str]]
Respond: TypeAlias = Callable[[int, Headers, bytes], None]


class Outlet(Protocol):
    """Where the exchange sends the parts of a streamed answer: its connection."""

    def start(self, status: int, headers: Headers) -> None: ...

    def send(self, data: bytes) -> bool: ...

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
        "_outlet",
        "_respond",
        "body",
        "cancelled",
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
        outlet: Outlet | None = None,
        wants_socket: bool = False,
        is_tls: bool = False,
    ) -> None:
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
        """Called once if the client disconnects before the end of the answer."""
        self._respond: Respond | None = respond
        """None once the answer has begun."""
        self._outlet = outlet
        """None: nothing can be sent, or the answer is complete."""

    def header(self, name: str) -> str | None:
        """First value of a lower-case name."""
        for known, value in self.headers:
            if known == name:
                return value
        return None

    def respond(self, status: int, headers: Headers = (), body: bytes = b"") -> None:
        """Send the whole answer, now or later. `content-length` is added. A second answer is ignored, and so is one to
        a client that has disconnected."""
        respond, self._respond = self._respond, None
        if respond is not None and not self.cancelled:
            self._outlet = None
            respond(status, headers, body)

    def start(self, status: int, headers: Headers = ()) -> None:
        """Begin an answer of unknown length, in place of `respond`."""
        if self._respond is not None and self._outlet is not None and not self.cancelled:
            self._respond = None
            self._outlet.start(status, headers)

    def open_socket(self, protocol: str | None, on_text: Callable[[str], None]) -> None:
        """Answer with a WebSocket, in place of `respond`. `protocol` is one of those that the client offers.

        From now on `send` sends its argument, UTF-8 text, as one message, and `on_text` is called with each message
        that comes.
        """
        assert self.wants_socket, "the client did not ask for a WebSocket"
        if self._respond is not None and self._outlet is not None and not self.cancelled:
            self._respond = None
            self._outlet.open_socket(protocol, on_text)

    def send(self, data: bytes) -> bool:
        """Send a part of the body. False: the client reads slowly and much is queued; stop until `on_writable`."""
        if self._respond is not None or self._outlet is None or self.cancelled:
            return True
        return self._outlet.send(data)

    def finish(self) -> None:
        """End what `start` or `open_socket` began. Nothing can be sent afterwards."""
        outlet = self._outlet
        if self._respond is None and outlet is not None and not self.cancelled:
            self._outlet = None
            outlet.finish()

    def disconnect(self) -> None:
        """Called by the connection when the client has disconnected."""
        if not self.cancelled:
            ended = self._respond is None and self._outlet is None
            self.cancelled = True
            if not ended:
                self.on_closed()


HttpHandler = Callable[[HttpExchange], None]
