"""Turns the bytes of an HTTP/1.1 connection into requests, with httptools (llhttp).

Returns complete requests, one at a time. Rejects malformed requests, and also ambiguous ones, which attackers use for
request smuggling (RFC 9112 section 11.2). Writes no responses and has no socket.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final, cast

from httptools import HttpParserCallbackError, HttpParserError, HttpParserUpgrade, HttpRequestParser
from httptools.parser.errors import HttpParserInvalidMethodError

MAX_HEAD_BYTES: Final = 64 * 1024
"""Limit on the request line and headers, and on the chunk headers and trailers of a body. Checked after each call of
the parser, so it may be exceeded by PARSE_BYTES. If exceeded: 431."""
MAX_HEADERS: Final = 2048
"""As many as fit into a header list of HTTP/2. If exceeded: 431."""
PARSE_BYTES: Final = 16 * 1024
"""Bytes passed to the parser in one call. It does not stop after a request, so this bounds how many are parsed
ahead."""
_BLANK: Final = b" \t"
_WEBSOCKET_VERSION: Final = "13"
"""The only version that was ever standardised (RFC 6455)."""


class RequestError(Exception):
    """The client sent something that cannot be served. `status` is the status code of the response."""

    def __init__(self, status: int, text: str) -> None:
        super().__init__(text)
        self.status = status


class Request:
    """One complete request."""

    __slots__ = ("body", "headers", "is_http11", "keeps_alive", "method", "target", "wants_socket")

    def __init__(self) -> None:
        self.method = ""
        self.target = ""
        self.headers: list[tuple[str, str]] = []
        """Names are in lower case."""
        self.body = b""
        self.is_http11 = False
        self.keeps_alive = False
        """The client may send another request on this connection."""
        self.wants_socket = False
        """The client asks for a WebSocket. If it gets one, only WebSocket frames follow (RFC 6455 section 4.1)."""


class RequestReader:
    """Call `receive`, then `next` until it returns None. After a RequestError no more requests can be read."""

    __slots__ = (
        "_body",
        "_error",
        "_expects_continue",
        "_is_offer_declined",
        "_max_body_bytes",
        "_overhead_bytes",
        "_parser",
        "_request",
        "_target",
        "_unread",
        "_whole",
        "has_head",
    )

    def __init__(self, max_body_bytes: int) -> None:
        """A request with a body of more than `max_body_bytes` is rejected with 413."""
        self._max_body_bytes = max_body_bytes
        self._parser = HttpRequestParser(self)
        self._unread = bytearray()
        """Received and not yet parsed. The caller of `receive` bounds it while a request is being served."""
        self._whole: deque[Request] = deque()
        """Complete requests that `next` has not returned yet."""
        self._error: RequestError | None = None
        """The first parse error after the requests in `_whole`, if any."""
        self._request: Request | None = None
        """The request that is being read."""
        self.has_head = False
        """The head of a request has arrived, but not yet all of its body."""
        self._target = b""
        self._body = bytearray()
        self._overhead_bytes = 0
        """Bytes parsed since the last complete head, chunk header or body part. Bounded by MAX_HEAD_BYTES +
        PARSE_BYTES."""
        self._expects_continue = False
        self._is_offer_declined = False
        """The client offers to switch to a protocol other than WebSocket: see `_decline`."""

    @property
    def has_input(self) -> bool:
        """At least part of a request has arrived."""
        return self._request is not None or bool(self._unread) or bool(self._whole)

    @property
    def unread_bytes(self) -> int:
        """Received and not yet parsed."""
        return len(self._unread)

    def receive(self, data: bytes) -> None:
        self._unread += data

    def next(self, must_pause: Callable[[], bool] = lambda: False) -> Request | None:
        """The next complete request. None: more bytes are needed, or `must_pause` has left `unread_bytes`. Raises
        RequestError."""
        while not self._whole and self._error is None and self._unread:
            chunk = bytes(self._unread[:PARSE_BYTES])
            del self._unread[:PARSE_BYTES]
            try:
                self._parse(chunk)
            except RequestError as error:
                self._error = error
            if must_pause():
                break
        if self._whole:
            return self._whole.popleft()
        if self._error is not None:
            raise self._error
        return None

    def take_expectation(self) -> bool:
        """True once: the client waits for a `100 Continue` before it sends the body."""
        expects, self._expects_continue = self._expects_continue, False
        return expects

    def take_rest(self) -> bytes:
        """The bytes that came after a request that has become a WebSocket."""
        rest, self._unread = bytes(self._unread), bytearray()
        return rest

    def close(self) -> None:
        """Nothing more will be read. Parser and reader refer to each other: without this they would stay in memory
        until the garbage collector finds them."""
        self._parser = cast(HttpRequestParser, None)

    # --- parser callbacks

    def on_message_begin(self) -> None:
        self._request = Request()
        self._target = b""

    def on_url(self, part: bytes) -> None:
        self._target += part

    def on_header(self, name: bytes, value: bytes) -> None:
        if self._request is not None and not self.has_head:  # after a body they are trailers, which no handler uses
            field = name.lower().decode("ascii"), value.strip(_BLANK).decode("latin-1")
            self._request.headers.append(field)
            if len(self._request.headers) > MAX_HEADERS:
                raise RequestError(431, f"request head too large: more than {MAX_HEADERS} headers")

    def on_headers_complete(self) -> None:
        request, parser = self._request, self._parser
        assert request is not None, "headers completed before a message began"
        self._overhead_bytes = 0
        self.has_head = True
        request.method = parser.get_method().decode("ascii")
        request.target = self._target.decode("latin-1")
        version = parser.get_http_version()
        if version not in ("1.0", "1.1"):  # the parser reads a request line without a version as HTTP/0.9
            raise RequestError(505 if version > "1.1" else 400, "only HTTP/1.0 and HTTP/1.1 are supported")
        request.is_http11 = version == "1.1"
        fields = dict(reversed(request.headers))
        _check(request)
        if parser.should_upgrade():
            request.wants_socket = _asks_for_socket(request, fields)
            self._is_offer_declined = not request.wants_socket
        self._expects_continue = request.is_http11 and fields.get("expect", "").lower() == "100-continue"

    def on_chunk_header(self) -> None:
        self._overhead_bytes = 0

    def on_body(self, part: bytes) -> None:
        self._overhead_bytes = 0
        self._expects_continue = False
        self._body += part
        if len(self._body) > self._max_body_bytes:
            raise RequestError(413, "request body too large")

    def on_message_complete(self) -> None:
        request = self._request
        assert request is not None, "a message completed before it began"
        self._request = None
        self.has_head = self._expects_continue = False
        self._overhead_bytes = 0
        if self._is_offer_declined:
            self._request = request  # not read to its end yet: see `_decline`
            return
        # HTTP/1.0 connections could be kept open by an extension, but no client needs that.
        request.keeps_alive = request.is_http11 and self._parser.should_keep_alive()
        request.body = bytes(self._body)
        self._body.clear()
        self._whole.append(request)

    # --- internal

    def _parse(self, chunk: bytes) -> None:
        """Raises RequestError."""
        self._overhead_bytes += len(chunk)
        try:
            self._parser.feed_data(chunk)
        except HttpParserUpgrade as offer:
            self._overhead_bytes = 0
            self._unread[:0] = chunk[offer.args[0] :]
            self._parser = HttpRequestParser(self)
            if self._is_offer_declined:
                self._decline()
        except HttpParserCallbackError as failure:
            raise _cause(failure) from None
        except HttpParserInvalidMethodError as failure:
            raise RequestError(501, str(failure)) from None
        except HttpParserError as failure:
            raise RequestError(400, str(failure)) from None
        if self._overhead_bytes > MAX_HEAD_BYTES:
            raise RequestError(431, "request head too large")

    def _decline(self) -> None:
        """Parse the head again without its `upgrade` header. A server may ignore an offer to switch protocols (RFC 9110
        section 7.8), and then a body or the next request follows. But the parser would treat those bytes as the other
        protocol."""
        self._is_offer_declined = False
        request, self._request = self._request, None
        assert request is not None, "the head with the offer was complete"
        version = "1.1" if request.is_http11 else "1.0"
        lines = [f"{request.method} {request.target} HTTP/{version}"]
        lines += [f"{name}: {value}" for name, value in request.headers if name != "upgrade"]
        self._parse("\r\n".join([*lines, "", ""]).encode("latin-1"))


def _cause(failure: HttpParserCallbackError) -> Exception:
    """The exception that one of our callbacks raised."""
    cause = failure.__context__
    return cause if isinstance(cause, Exception) else failure


def _check(request: Request) -> None:
    """Rules that llhttp does not check. Raises RequestError."""
    hosts = sum(name == "host" for name, _ in request.headers)
    if hosts > 1 or (not hosts and request.is_http11):  # RFC 9112 section 3.2
        raise RequestError(400, "request must have exactly one Host header")
    if request.method == "CONNECT":
        raise RequestError(501, "CONNECT is not supported")
    codings = [value.lower() for name, value in request.headers if name == "transfer-encoding"]
    if codings and not request.is_http11:  # RFC 9112 section 6.1
        raise RequestError(400, "Transfer-Encoding is not allowed in HTTP/1.0")
    if codings not in ([], ["chunked"]):
        raise RequestError(501, "only chunked Transfer-Encoding is supported")


def _asks_for_socket(request: Request, fields: dict[str, str]) -> bool:
    return (
        request.is_http11
        and request.method == "GET"
        and fields.get("upgrade", "").lower() == "websocket"
        and fields.get("sec-websocket-version") == _WEBSOCKET_VERSION
        and "sec-websocket-key" in fields
        and fields.get("content-length", "0") == "0"
        and "transfer-encoding" not in fields
    )
