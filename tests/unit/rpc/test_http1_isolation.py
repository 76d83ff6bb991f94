"""An HTTP/1.1 client that floods its connection, or never reads, gets bounded work and memory."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

from wsproto.connection import Connection, ConnectionType
from wsproto.events import TextMessage

from raftkv.rpc.http1.connection import MAX_PIPELINED_BYTES, Http1Connection
from raftkv.rpc.http1.requests import MAX_HEADERS, PARSE_BYTES
from raftkv.rpc.http_exchange import HttpExchange, HttpHandler
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats

GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
UPGRADE = GET[:-2] + (
    b"Connection: Upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\n"
    b"Sec-WebSocket-Key: dGhlIHNhbXBsZSBub25jZQ==\r\n\r\n"
)
LIMITS = Limits(stream_high_bytes=10_000)


def connect(handler: HttpHandler) -> Http1Connection:
    """Its flow has always used up its share."""
    flow: Any = SimpleNamespace(is_exhausted=lambda: True)
    return Http1Connection(handler, LIMITS, Stats(), "peer:1", False, None, lambda: None, 0.0, flow)


def receive(connection: Http1Connection, data: bytes, now: float = 0.0) -> int:
    """Returns the number of turns."""
    connection.receive_data(data, now)
    turns = 1
    while connection.has_backlog:
        connection.receive_data(b"", now)
        turns += 1
    return turns


def test_pipelined_requests_take_turns() -> None:
    connection = connect(lambda exchange: exchange.respond(200))
    assert receive(connection, GET * 10) == 10
    assert connection.take_output().count(b"200 OK") == 10


def test_continuous_pipelining_is_not_a_slow_request_head() -> None:
    connection = connect(lambda exchange: exchange.respond(200))
    receive(connection, GET[:5])
    receive(connection, GET[5:] + GET + GET[:5], now=LIMITS.handshake_timeout_s)
    connection.on_tick(LIMITS.handshake_timeout_s + 1)
    assert not connection.closing


def test_pipelined_requests_wait_until_the_client_reads() -> None:
    served: list[HttpExchange] = []

    def serve(exchange: HttpExchange) -> None:
        served.append(exchange)
        exchange.respond(200, (), bytes(LIMITS.stream_high_bytes))

    connection = connect(serve)
    connection.pause()
    receive(connection, GET * 5)
    assert len(served) == 1
    connection.resume()
    output = b""
    while part := connection.take_output():
        output += part
        receive(connection, b"")
    assert output.count(b"200 OK") == 5


def test_client_that_pipelines_and_never_reads_is_disconnected() -> None:
    connection = connect(lambda exchange: exchange.respond(200, (), bytes(LIMITS.stream_high_bytes)))
    connection.pause()
    receive(connection, GET * 2)
    receive(connection, GET * (MAX_PIPELINED_BYTES // len(GET) + 1))
    assert connection.finished


def test_tiny_chunks_take_turns() -> None:
    bodies: list[bytes] = []
    connection = connect(lambda exchange: bodies.append(exchange.body))
    data = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n" + b"1\r\nx\r\n" * 10_000 + b"0\r\n\r\n"
    assert receive(connection, data) > len(data) // PARSE_BYTES
    assert bodies == [b"x" * 10_000]


def test_too_many_headers() -> None:
    connection = connect(lambda exchange: exchange.respond(200))
    receive(connection, GET[:-2] + b"a: b\r\n" * MAX_HEADERS + b"\r\n")
    assert connection.take_output().startswith(b"HTTP/1.1 431")


def test_websocket_messages_take_turns() -> None:
    texts: list[str] = []
    connection = connect(lambda exchange: exchange.open_socket(None, texts.append))
    client = Connection(ConnectionType.CLIENT)
    sent = [str(number) for number in range(10)]
    assert receive(connection, UPGRADE + b"".join(client.send(TextMessage(text)) for text in sent)) >= 10
    assert texts == sent


def test_websocket_message_in_fragments() -> None:
    def serve(exchange: HttpExchange) -> None:
        exchange.open_socket(None, lambda _text: None)
        exchange.send_fragment(b"one")
        exchange.send(b"")

    connection = connect(serve)
    receive(connection, UPGRADE)
    client = Connection(ConnectionType.CLIENT)
    client.receive_data(connection.take_output().partition(b"\r\n\r\n")[2])
    events: list[Any] = list(client.events())
    assert [(event.data, event.message_finished) for event in events] == [("one", False), ("", True)]
