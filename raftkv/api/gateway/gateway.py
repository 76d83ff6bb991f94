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
    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import Routes
    from raftkv.rpc.stats import Stats
    from raftkv.server.node import Node

PREFIXES: Final = ("/v3/", "/v3beta/")
_OLD_PREFIX: Final = "/v3beta/"

_METADATA: Final = "grpc-metadata-"
_TEXT: Final = ("content-type", "text/plain; charset=utf-8")
_IGNORED_NAME: Final = (
    b"The JSON gateway does not identify users by their client certificate. Send a token (/v3/auth/authenticate) "
    b"over a connection whose certificate has no common name (raftkv certs --browser), or call over gRPC.\n"
)


class Gateway:
    def __init__(self, node: Node, routes: Routes, stats: Stats) -> None:
        """`stats`: shared with the gRPC methods."""
        self._node = node
        self._routes = routes
        self._stats = stats
        self._parser = RequestParser(node, stats)

    def handle(self, exchange: HttpExchange, headers: Headers) -> None:
        """Serve a request whose path starts with one of PREFIXES. `headers` are added to every response."""
        path = exchange.path
        if path.startswith(_OLD_PREFIX):  # used by older clients
            path = "/v3/" + path[len(_OLD_PREFIX) :]
        # The gateway does not identify users by certificate. A client that relies on that gets an explicit error.
        if exchange.tls_common_name and self._node.config.client_tls.client_cert_auth and self._node.auth.enabled:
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
                self._parser.start(exchange, reading, partial(respond_error, exchange, headers))
        except RpcError as rejection:
            respond_error(exchange, headers, rejection.code, rejection.text)

    # --- calls --------------------------------------------------------------------------------------------------------

    def _read_body(self, exchange: HttpExchange, binding: Binding, headers: Headers) -> Reading[None]:
        """A stream's requests are all in the body. If the first one is invalid, the stream is not opened."""
        metadata = metadata_of(exchange)
        yield from self._parser.check_credentials(exchange, metadata, len(exchange.body))
        text = decode_text(exchange.body)
        first = yield from self._parser.read(exchange, binding, text, 0)
        if self._routes[binding.path].kind is MethodKind.UNARY:
            self._call_unary(exchange, binding, metadata, first, UnaryResponder(exchange, headers))
        else:
            self._open_stream(exchange, binding, metadata, LinesResponder(exchange, headers)).take_body(text, first)

    def _call_unary(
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

    def _open_stream(
        self, exchange: HttpExchange, binding: Binding, metadata: Mapping[str, str], responder: Responder
    ) -> Feed:
        """Raises RpcError."""
        call = self._open(exchange, binding, metadata, responder)
        feed = Feed(self._parser, exchange, binding, metadata, call)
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
        call = GatewayCall(exchange, method, metadata, binding, responder, self._stats, self._node.scheduler)
        if timeout_s:  # as in etcd's gateway, zero means no deadline
            call.expire_in(self._node.loop, timeout_s)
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
        is_stream = self._routes[binding.path].kind is not MethodKind.UNARY
        responder = WebSocketResponder(exchange, is_stream)
        feed: Feed | None = None
        awaits_request = not is_stream

        def take(text: str) -> None:
            """For a unary method, the first message is the request."""
            nonlocal awaits_request
            if feed is not None:
                feed.take(text)
            elif awaits_request:
                awaits_request = False
                self._parser.start(exchange, read_request(text), responder.fail)

        def read_request(text: str) -> Reading[None]:
            yield from self._parser.check_credentials(exchange, metadata, len(text))
            first = yield from self._parser.read(exchange, binding, text, 0)
            self._call_unary(exchange, binding, metadata, first, responder)

        exchange.open_socket(offered[0] or None, take)
        if is_stream:
            try:
                feed = self._open_stream(exchange, binding, metadata, responder)
            except RpcError as rejection:
                responder.fail(rejection.code, rejection.text)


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
