"""The JSON gateway: the gRPC services for clients that speak HTTP and JSON.

Routes a request to its handler, with the metadata and the messages in its body. It calls the same handlers as gRPC
does, in process and with the same admission checks. `requests` reads the JSON; `call` sends responses.
"""

from __future__ import annotations

import base64
import binascii
from collections.abc import Mapping
from functools import partial
from http import HTTPStatus
from typing import TYPE_CHECKING, Final, cast
from urllib.parse import parse_qs

from raftkv.api.gateway.call import (
    GatewayCall,
    Headers,
    LinesResponder,
    Responder,
    UnaryResponder,
    WebSocketResponder,
    respond_error,
)
from raftkv.api.gateway.paths import BINDINGS, Binding, in_text
from raftkv.api.gateway.requests import Feed, Reading, RequestParser
from raftkv.api.gateway.values import decode_text
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.protocol import parse_timeout
from raftkv.rpc.service import MethodKind, StreamHandler, UnaryHandler

if TYPE_CHECKING:
    import asyncio

    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import Routes
    from raftkv.rpc.stats import Stats
    from raftkv.scheduler import Scheduler
    from raftkv.state.auth import AuthStore

PREFIXES: Final = ("/v3/", "/v3beta/")
_OLD_PREFIX: Final = "/v3beta/"

_METADATA: Final = "grpc-metadata-"
_TEXT: Final = ("content-type", "text/plain; charset=utf-8")
_IGNORED_NAME: Final = (
    b"The JSON gateway does not identify users by their client certificate. Send a token (/v3/auth/authenticate) "
    b"over a connection whose certificate has no common name (raftkv certs --browser), or call over gRPC.\n"
)


class Gateway:
    def __init__(
        self,
        routes: Routes,
        stats: Stats,
        auth: AuthStore,
        scheduler: Scheduler,
        loop: asyncio.AbstractEventLoop,
        parser: RequestParser,
        *,
        by_certificate: bool,
    ) -> None:
        """`stats`: shared with the gRPC methods. `by_certificate`: over gRPC, client
        certificates name users."""
        self._routes = routes
        self._stats = stats
        self._auth = auth
        self._scheduler = scheduler
        self._loop = loop
        self.parser: Final = parser
        self._by_certificate = by_certificate

    def handle(self, exchange: HttpExchange, headers: Headers) -> None:
        """Serve a request whose path starts with one of PREFIXES. `headers` are added to every response."""
        path = exchange.path
        if path.startswith(_OLD_PREFIX):  # used by older clients
            path = "/v3/" + path[len(_OLD_PREFIX) :]
        # The gateway does not identify users by certificate. A client that relies on that gets an explicit error.
        if exchange.tls_common_name and self._by_certificate and self._auth.enabled:
            exchange.respond(HTTPStatus.BAD_REQUEST, [_TEXT, *headers], _IGNORED_NAME)
            return
        binding = BINDINGS.get(path)
        if binding is None:
            respond_error(exchange, headers, Code.NOT_FOUND, "Not Found")
            return
        try:
            if _wants_text(exchange.query):
                binding = in_text(binding)
            if exchange.wants_socket:
                self._open_socket(exchange, binding)
            elif exchange.method != "POST":
                respond_error(exchange, headers, Code.UNIMPLEMENTED, "Method Not Allowed")
            else:
                reading = self._read_body(exchange, binding, headers)
                self.parser.start(exchange, reading, partial(respond_error, exchange, headers))
        except RpcError as rejection:
            respond_error(exchange, headers, rejection.code, rejection.text)

    # --- calls --------------------------------------------------------------------------------------------------------

    def _read_body(self, exchange: HttpExchange, binding: Binding, headers: Headers) -> Reading[None]:
        """A stream's requests are all in the body. If the first one is invalid, the stream is not opened."""
        metadata = metadata_of(exchange)
        yield from self.parser.check_credentials(exchange, metadata, len(exchange.body))
        text = decode_text(exchange.body)
        first = yield from self.parser.read(exchange, binding, text, 0)
        if self._routes[binding.path].kind is MethodKind.UNARY:
            self.call_unary(exchange, binding, metadata, first, UnaryResponder(exchange, headers))
        else:
            self.open_stream(exchange, binding, metadata, LinesResponder(exchange, headers)).take_body(text, first)

    def call_unary(
        self,
        exchange: HttpExchange,
        binding: Binding,
        metadata: Mapping[str, str],
        first: tuple[bytes, int] | None,
        responder: Responder,
    ) -> None:
        """`first`: the first object in the text; an empty text is an empty object. As in etcd, the rest is ignored.
        Raises RpcError."""
        call = self._open(exchange, binding, metadata, responder)
        call.guard(cast(UnaryHandler, call.method.handler), call, b"" if first is None else first[0])

    def open_stream(
        self, exchange: HttpExchange, binding: Binding, metadata: Mapping[str, str], responder: Responder
    ) -> Feed:
        """Raises RpcError."""
        call = self._open(exchange, binding, metadata, responder)
        feed = Feed(self.parser, exchange, binding, metadata, call)
        call.guard(feed.attach, cast(StreamHandler, call.method.handler))
        return feed

    def _open(
        self, exchange: HttpExchange, binding: Binding, metadata: Mapping[str, str], responder: Responder
    ) -> GatewayCall:
        """Raises RpcError when the metadata is not acceptable."""
        method = self._routes[binding.path]
        rejection = None if method.admit is None else method.admit(metadata.get)
        if rejection is not None:
            raise RpcError(*rejection)
        timeout = exchange.header("grpc-timeout")
        timeout_s = 0.0 if timeout is None else _timeout_s(timeout)
        stats = self._stats.of_method(binding.path)
        call = GatewayCall(exchange, method, metadata, binding, responder, stats, self._scheduler)
        if timeout_s:  # as in etcd's gateway, zero means no deadline
            call.expire_in(self._loop, timeout_s)
        return call

    # --- WebSockets ---------------------------------------------------------------------------------------------------

    def _open_socket(self, exchange: HttpExchange, binding: Binding) -> None:
        """Serve a call over a WebSocket. Browsers cannot send an Authorization header with one, so they send the
        token as a subprotocol."""
        if parse_qs(exchange.query).get("method", ["POST"])[0] != "POST":
            raise RpcError(Code.UNIMPLEMENTED, "Method Not Allowed")
        metadata = metadata_of(exchange)
        offered = [each.strip() for each in (exchange.header("sec-websocket-protocol") or "").split(",")]
        if len(offered) == 2 and offered[0].lower() == "bearer":
            metadata["authorization"] = f"Bearer {offered[1]}"
        session = _SocketSession(self, exchange, binding, metadata, self._routes[binding.path].kind)
        exchange.open_socket(offered[0] or None, session.take)
        session.start()


class _SocketSession:
    """A call over a WebSocket. For a unary method, the first message is the request."""

    __slots__ = ("_binding", "_exchange", "_feed", "_gateway", "_is_stream", "_metadata", "_responder", "_taken")

    def __init__(
        self,
        gateway: Gateway,
        exchange: HttpExchange,
        binding: Binding,
        metadata: Mapping[str, str],
        kind: MethodKind,
    ) -> None:
        self._gateway = gateway
        self._exchange = exchange
        self._binding = binding
        self._metadata = metadata
        self._is_stream = kind is not MethodKind.UNARY
        self._responder = WebSocketResponder(exchange, self._is_stream)
        self._feed: Feed | None = None
        self._taken = False

    def start(self) -> None:
        if self._is_stream:
            try:
                self._feed = self._gateway.open_stream(self._exchange, self._binding, self._metadata, self._responder)
            except RpcError as rejection:
                self._responder.fail(rejection.code, rejection.text)

    def take(self, text: str) -> None:
        if self._feed is not None:
            self._feed.take(text)
        elif not self._is_stream and not self._taken:
            self._taken = True
            self._gateway.parser.start(self._exchange, self._call(text), self._responder.fail)

    def _call(self, text: str) -> Reading[None]:
        gateway, exchange = self._gateway, self._exchange
        yield from gateway.parser.check_credentials(exchange, self._metadata, len(text))
        first = yield from gateway.parser.read(exchange, self._binding, text, 0)
        gateway.call_unary(exchange, self._binding, self._metadata, first, self._responder)


# --- the query --------------------------------------------------------------------------------------------------------

_BYTES: Final[Mapping[str, bool]] = {"base64": False, "utf-8": True, "utf8": True}


def _wants_text(query: str) -> bool:
    """Whether the client asks for text and not base64, with ?bytes=utf-8. Raises RpcError."""
    chosen = parse_qs(query, keep_blank_values=True).get("bytes") if query else None
    if chosen is None:
        return False
    wants_text = _BYTES.get(chosen[-1].lower())
    if wants_text is None:
        raise RpcError(Code.INVALID_ARGUMENT, f'invalid bytes parameter "{chosen[-1]}": use base64 or utf-8')
    return wants_text


# --- metadata ---------------------------------------------------------------------------------------------------------


def metadata_of(exchange: HttpExchange) -> dict[str, str]:
    """The metadata that handlers get from the HTTP headers, in the form of `Call.metadata`.

    Raises RpcError for a binary value that is not base64.
    """
    # Always present, because it also tells handlers that the call came through the gateway.
    found = {"grpcgateway-accept": ""}
    for name, value in reversed(exchange.headers):  # so that the first header of a name wins
        if name.startswith(_METADATA):
            key = name[len(_METADATA) :]
            found[key] = _binary(key, value) if key.endswith("-bin") else _text(value)
    for name, key in (("authorization", "authorization"), ("accept", "grpcgateway-accept")):
        given = exchange.header(name)
        if given is not None:
            found[key] = _text(given)
    return found


def _text(value: str) -> str:
    return value if value.isascii() else value.encode("latin-1").decode("utf-8", "surrogateescape")


def _binary(key: str, value: str) -> str:
    try:
        raw = base64.b64decode(value + "=" * (-len(value) % 4), validate=True)
    except (binascii.Error, ValueError):
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid binary header {key}: it is not base64") from None
    return raw.decode("utf-8", "surrogateescape")


def _timeout_s(value: str) -> float:
    try:
        return parse_timeout(value.encode("latin-1"), max_digits=18)
    except RpcError:
        raise RpcError(Code.INVALID_ARGUMENT, f"invalid grpc-timeout: {value}") from None
