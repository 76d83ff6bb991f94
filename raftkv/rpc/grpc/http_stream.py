"""A plain HTTP request over HTTP/2: browsers use it for the console and the gateway when TLS negotiates `h2`.

Collects the body and writes the response, whole or in chunks. The status is 415 on ports that serve no HTTP, and on
plaintext ports, because etcd treats every HTTP/2 request there as gRPC.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence

from raftkv.rpc.grpc.server_call import ServerStream
from raftkv.rpc.grpc.server_context import ConnectionInfo
from raftkv.rpc.http2.connection import Http2Connection
from raftkv.rpc.http2.frames import ErrorCode
from raftkv.rpc.http2.headers import HeaderFields, literal, literal_indexed_name
from raftkv.rpc.http_exchange import HttpExchange

logger = logging.getLogger(__name__)


class HttpStream(ServerStream):
    __slots__ = ("_body", "_exchange", "_fields", "_held_bytes", "_received_bytes", "_responded")

    def __init__(
        self, connection: Http2Connection[ServerStream], info: ConnectionInfo, stream_id: int, fields: HeaderFields
    ) -> None:
        super().__init__(connection, stream_id)
        self.info = info
        self._fields = fields
        self._body = bytearray()
        """At most Limits.max_http_body_bytes. Counts towards the connection's incomplete messages."""
        self._held_bytes = 0
        """The complete body counts too, until the response starts: it may wait for its turn to be parsed."""
        self._received_bytes = 0
        self._exchange: HttpExchange | None = None
        self._responded = False

    def on_data(self, payload: bytes | memoryview, end_stream: bool) -> None:
        connection = self.connection
        if self._responded:
            # The client is sending the rest of a body that was too large. We do not reset the stream: curl 7 would
            # treat that as an error, and would not show the response.
            if end_stream and self.local_closed:
                connection.forget(self)
            return
        self._received_bytes += len(payload)
        expected_bytes = self._fields.content_length
        if expected_bytes is not None and (
            self._received_bytes > expected_bytes or (end_stream and self._received_bytes != expected_bytes)
        ):
            connection.stream_error(self.id, ErrorCode.PROTOCOL_ERROR)
            return
        if payload:
            self._body += payload
            connection.partial_bytes += len(payload)
        limits = connection.limits
        if self._received_bytes > limits.max_http_body_bytes or connection.partial_bytes > limits.max_partial_bytes:
            connection.stats.http_bodies_rejected += 1
            self._respond(413, (("content-type", "text/plain"),), b"request body too large\n")
        elif end_stream:
            self._dispatch()

    def on_reset(self, code: int) -> None:
        self._release_body()
        self._responded = True
        if self._exchange is not None:
            self._guard(self._exchange.disconnect)

    def on_writable(self) -> None:
        if self._exchange is not None:
            self._guard(self._exchange.on_writable)

    # --- streamed responses: this stream is the exchange's ResponseSink

    def start(self, status: int, headers: Sequence[tuple[str, str]]) -> None:
        if not self._responded:
            self._responded = True
            self._release_body()
            self.outbox.headers(self.id, _head_block(status, headers), end_stream=False)

    def send(self, data: bytes) -> bool:
        self.outbox.enqueue(self, data)
        return self.has_capacity()

    def send_fragment(self, data: bytes) -> bool:
        return self.send(data)

    def finish(self) -> None:
        self.outbox.end(self, b"")

    def open_socket(self, protocol: str | None, on_text: Callable[[str], None]) -> None:
        raise AssertionError("a request over HTTP/2 cannot become a WebSocket")

    def _dispatch(self) -> None:
        handler = self.info.context.http_handler
        if handler is None or not self.info.is_tls:
            text = b"HTTP/2 on this port is for gRPC only: content-type must start with application/grpc\n"
            self._respond(415, (("content-type", "text/plain"),), text)
            return
        self._exchange = self._make_exchange()
        try:
            handler(self._exchange)
        except Exception:
            self.connection.stats.handler_errors += 1
            logger.exception("HTTP handler raised an exception", extra={"kv": {"target": self._exchange.target}})
            self._exchange.respond(500)

    def _make_exchange(self) -> HttpExchange:
        pseudo = self._fields.pseudo
        headers = [(name.decode("latin-1"), value.decode("latin-1")) for name, value in self._fields.fields]
        if b":authority" in pseudo:
            headers.insert(0, ("host", pseudo[b":authority"].decode("latin-1")))
        body = bytes(self._body)
        self._held_bytes = len(body)
        self._body.clear()
        return HttpExchange(
            pseudo[b":method"].decode("latin-1"),
            pseudo[b":path"].decode("latin-1"),
            headers,
            body,
            self.info.peer,
            self.info.tls_common_name,
            self._respond,
            self,
            is_tls=self.info.is_tls,
            flow=self.connection.flow,
        )

    def _release_body(self) -> None:
        self.connection.partial_bytes -= len(self._body) + self._held_bytes
        self._held_bytes = 0
        self._body.clear()

    def _respond(self, status: int, headers: Sequence[tuple[str, str]], body: bytes) -> None:
        if self._responded:
            return
        self._responded = True
        self._release_body()
        # 28 is the index of `content-length` in the static table.
        block = _head_block(status, headers) + literal_indexed_name(28, b"%d" % len(body))
        if not body or self._fields.pseudo[b":method"] == b"HEAD":
            self.outbox.headers(self.id, block, end_stream=True)
            self.on_end_sent()
            return
        self.outbox.headers(self.id, block, end_stream=False)
        self.outbox.enqueue(self, body)
        self.outbox.end(self, b"")

    def _guard(self, function: Callable[[], None]) -> None:
        """Run a handler's callback. An exception from it is a bug: log it and continue."""
        try:
            function()
        except Exception:
            self.connection.stats.handler_errors += 1
            logger.exception("HTTP handler raised an exception", extra={"kv": {"peer": self.info.peer}})


def _head_block(status: int, headers: Sequence[tuple[str, str]]) -> bytes:
    # 8 is the index of `:status` in the static table.
    return literal_indexed_name(8, b"%d" % status) + b"".join(
        literal(name.lower().encode("latin-1"), value.encode("latin-1")) for name, value in headers
    )
