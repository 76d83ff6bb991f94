"""The JSON gateway: the gRPC services for clients that speak HTTP and JSON.

Routes a request to its handler, with the metadata and the messages in its body. It calls the same handlers as gRPC
does, in process and with the same admission checks. `forms` converts between messages and JSON; `call` sends responses.
"""

from __future__ import annotations

import base64
import binascii
from collections import deque
from collections.abc import Callable, Mapping
from http import HTTPStatus
from typing import TYPE_CHECKING, Any, Final, cast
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
from raftkv.api.gateway.forms import MalformedJSON, decode_text, next_value
from raftkv.api.gateway.paths import BINDINGS, Binding, in_text
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpc.protocol import message_too_large, parse_timeout
from raftkv.rpc.service import MethodKind, StreamHandler, StreamReceiver, UnaryHandler

if TYPE_CHECKING:
    import asyncio

    from raftkv.rpc.http_exchange import HttpExchange
    from raftkv.rpc.service import Routes
    from raftkv.rpc.stats import Stats
    from raftkv.scheduler import Scheduler
    from raftkv.state.auth import AuthStore

PREFIXES: Final = ("/v3/", "/v3beta/")
_OLD_PREFIX: Final = "/v3beta/"

MESSAGES_PER_ITERATION: Final = 64
"""Messages of one body that are delivered to a stream per loop iteration."""
MAX_WAITING_TEXTS: Final = 1000
"""Messages that may queue on a WebSocket whose client sends faster than it reads. More fail the call."""
MAX_WAITING_CHARS: Final = 16 << 20
"""No further message is queued once this much text is waiting."""

_METADATA: Final = "grpc-metadata-"
_TEXT: Final = ("content-type", "text/plain; charset=utf-8")
_IGNORED_NAME: Final = (
    b"The JSON gateway does not identify users by their client certificate. Send a token (/v3/auth/authenticate) "
    b"over a connection whose certificate has no common name, or call over gRPC.\n"
)
_TOO_FAST: Final = "too many queued messages: read the responses before sending more"


class Gateway:
    def __init__(
        self,
        routes: Routes,
        stats: Stats,
        auth: AuthStore,
        scheduler: Scheduler,
        loop: asyncio.AbstractEventLoop,
        max_message_bytes: int,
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
        self._max_message_bytes = max_message_bytes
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
            elif self._routes[binding.path].kind is MethodKind.UNARY:
                message = self.encode(binding, decode_text(exchange.body))
                self.call_unary(exchange, binding, metadata_of(exchange), message, UnaryResponder(exchange, headers))
            else:
                self._stream(exchange, binding, LinesResponder(exchange, headers))
        except MalformedJSON as error:
            respond_error(exchange, headers, Code.INVALID_ARGUMENT, str(error))
        except RpcError as rejection:
            respond_error(exchange, headers, rejection.code, rejection.text)

    # --- one message --------------------------------------------------------------------------------------------------

    def encode(self, binding: Binding, text: str) -> bytes:
        """The first object in the text as a message; an empty text is an empty object. As in etcd, the rest is ignored.

        Raises MalformedJSON, RpcError.
        """
        found = next_value(text, 0)
        return self.encode_value(binding, () if found is None else found[0])

    def encode_value(self, binding: Binding, value: Any) -> bytes:
        """Raises MalformedJSON, RpcError."""
        message = binding.request()
        binding.form.fill(message, value)
        encoded = message.SerializeToString()
        limit = self._max_message_bytes
        if len(encoded) > limit:
            raise message_too_large(len(encoded), limit)
        return encoded

    # --- calls --------------------------------------------------------------------------------------------------------

    def call_unary(
        self,
        exchange: HttpExchange,
        binding: Binding,
        metadata: Mapping[str, str],
        message: bytes,
        responder: Responder,
    ) -> None:
        """Raises RpcError."""
        call = self.open(exchange, binding, metadata, responder)
        call.guard(cast(UnaryHandler, call.method.handler), call, message)

    def _stream(self, exchange: HttpExchange, binding: Binding, responder: Responder) -> None:
        """Serve a stream whose requests are all in the body.

        Raises MalformedJSON or RpcError if the first one is invalid, before the response has started.
        """
        text = decode_text(exchange.body)
        first = next_value(text, 0)
        if first is not None:
            self.encode_value(binding, first[0])
        self.open_stream(exchange, binding, metadata_of(exchange), responder).take_all(text)

    def open_stream(
        self, exchange: HttpExchange, binding: Binding, metadata: Mapping[str, str], responder: Responder
    ) -> Feed:
        """Raises RpcError."""
        call = self.open(exchange, binding, metadata, responder)
        feed = Feed(self, call, binding)
        exchange.on_writable = feed.on_writable
        call.guard(feed.attach, cast(StreamHandler, call.method.handler))
        return feed

    def open(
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

    def later(self, step: Callable[[], None]) -> None:
        self._loop.call_soon(step)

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
            self._guard(self._open_stream)

    def take(self, text: str) -> None:
        if self._feed is not None:
            self._feed.take(text)
        elif not self._is_stream and not self._taken:
            self._taken = True
            self._guard(self._call, text)

    def _open_stream(self) -> None:
        self._feed = self._gateway.open_stream(self._exchange, self._binding, self._metadata, self._responder)

    def _call(self, text: str) -> None:
        message = self._gateway.encode(self._binding, text)
        self._gateway.call_unary(self._exchange, self._binding, self._metadata, message, self._responder)

    def _guard(self, function: Callable[..., None], *args: Any) -> None:
        try:
            function(*args)
        except MalformedJSON as error:
            self._responder.fail(Code.INVALID_ARGUMENT, str(error))
        except RpcError as rejection:
            self._responder.fail(rejection.code, rejection.text)


class Feed:
    """Delivers a stream's requests a few at a time, and no faster than the client reads the responses."""

    __slots__ = ("_at", "_binding", "_call", "_gateway", "_is_last", "_receiver", "_scheduled", "_texts")

    def __init__(self, gateway: Gateway, call: GatewayCall, binding: Binding) -> None:
        self._gateway = gateway
        self._call = call
        self._binding = binding
        self._receiver: StreamReceiver | None = None
        self._texts: deque[str] = deque()
        """The body, or messages of a WebSocket: at most MAX_WAITING_TEXTS, and MAX_WAITING_CHARS before the last."""
        self._at = 0
        """Position in the first of `_texts`."""
        self._is_last = False
        """Nothing comes after `_texts`."""
        self._scheduled = False

    def attach(self, handler: StreamHandler) -> None:
        self._receiver = handler(self._call)
        self._call.attach(self._receiver)

    def take_all(self, text: str) -> None:
        """A whole body."""
        self._is_last = True
        self._texts.append(text)
        self._advance()

    def take(self, text: str) -> None:
        """One message of a WebSocket."""
        if self._call.done or self._is_last:  # a server stream has one request
            return
        if len(self._texts) >= MAX_WAITING_TEXTS or sum(map(len, self._texts)) > MAX_WAITING_CHARS:
            self._call.fail(Code.RESOURCE_EXHAUSTED, _TOO_FAST)
            return
        self._texts.append(text)
        self._advance()

    def on_writable(self) -> None:
        self._call.on_writable()
        self._advance()

    def _advance(self) -> None:
        if not self._scheduled:
            self._call.guard(self._deliver)

    def _deliver_later(self) -> None:
        self._scheduled = False
        self._call.guard(self._deliver)

    def _deliver(self) -> None:
        for _ in range(MESSAGES_PER_ITERATION):
            if self._call.done:
                self._texts.clear()
                return
            if self._call.full or not self._texts:
                return
            self._deliver_one()
        if self._texts and not self._call.done:
            self._scheduled = True
            self._gateway.later(self._deliver_later)

    def _deliver_one(self) -> None:
        assert self._receiver is not None, "only a stream that was opened is fed"
        is_bidi = self._call.method.kind is MethodKind.BIDI
        try:
            found = next_value(self._texts[0], self._at)
            if found is None and not is_bidi:
                found = (), len(self._texts[0])  # an empty body is an empty object
            message = None if found is None else self._gateway.encode_value(self._binding, found[0])
        except MalformedJSON as error:
            self._call.fail(Code.INVALID_ARGUMENT, str(error))
            return
        except RpcError as rejection:
            self._call.fail(rejection.code, rejection.text)
            return
        if found is None:
            self._texts.popleft()
            self._at = 0
        else:
            self._at = found[1]
            assert message is not None, "a value was found"
            self._receiver.on_message(message)
        if not is_bidi:
            self._texts.clear()  # a server stream has one request
            self._is_last = True
        if self._is_last and not self._texts and not self._call.done:
            self._receiver.on_half_close()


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
