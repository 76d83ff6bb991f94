"""Streamed responses over HTTP/1.1, HTTP/2 and WebSockets (H-27, H-28): chunks, slow clients and disconnects."""

from __future__ import annotations

import base64
from collections.abc import Callable, Iterator
from itertools import pairwise

import h11
import pytest
from hypothesis import given, settings
from hypothesis import strategies as st
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Event, Ping, Pong, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import generate_accept_token

from raftkv.rpc.http1.connection import Http1Connection
from raftkv.rpc.http2 import frames
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats
from tests.support.examples import examples
from tests.unit.rpc.kit import HTTP_REQUEST, Peer

GET = b"GET / HTTP/1.1\r\nhost: x\r\n\r\n"
KEY = base64.b64encode(bytes(16))
UPGRADE = (
    b"GET /socket HTTP/1.1\r\nhost: x\r\nupgrade: websocket\r\nconnection: Upgrade\r\n"
    b"sec-websocket-version: 13\r\nsec-websocket-key: " + KEY + b"\r\n\r\n"
)
LIMITS = Limits(stream_high_bytes=1000, max_http_body_bytes=500)


class Browser:
    """A client of an Http1Connection, without a socket. The test responds to the exchanges."""

    def __init__(self, on_http: Callable[[HttpExchange], None] | None = None) -> None:
        self.exchanges: list[HttpExchange] = []
        self.stats = Stats()
        self.texts: list[str] = []
        self.callbacks: list[str] = []
        handler = on_http or self.exchanges.append
        self.connection = Http1Connection(handler, LIMITS, self.stats, "peer:1", False, None, lambda: None, 0.0)

    def send(self, data: bytes) -> None:
        self.connection.receive_data(data, 0.0)

    def request(self, data: bytes = GET) -> HttpExchange:
        self.send(data)
        exchange = self.exchanges[-1]
        exchange.on_closed = lambda: self.callbacks.append("closed")
        exchange.on_writable = lambda: self.callbacks.append("writable")
        return exchange

    def take(self) -> bytes:
        return self.connection.take_output()

    def open_socket(self) -> tuple[HttpExchange, Connection]:
        exchange = self.request(UPGRADE)
        assert exchange.wants_socket
        exchange.open_socket(None, self.texts.append)
        self.take()
        return exchange, Connection(ConnectionType.CLIENT)

    def events(self, client: Connection) -> list[Event]:
        client.receive_data(self.take())
        return list(client.events())


def responses(data: bytes, count: int = 1) -> Iterator[tuple[int, dict[bytes, bytes], bytes]]:
    """The responses, parsed by h11."""
    client = h11.Connection(h11.CLIENT)
    for number in range(count):
        client.send(h11.Request(method="GET", target="/", headers=[("host", "x")]))
        client.send(h11.EndOfMessage())
        if number == 0:
            client.receive_data(data)
        response = client.next_event()
        assert isinstance(response, h11.Response)
        body = b""
        while isinstance(event := client.next_event(), h11.Data):
            body += event.data
        assert isinstance(event, h11.EndOfMessage)
        yield response.status_code, dict(response.headers), body
        if number + 1 < count:
            client.start_next_cycle()


# --- HTTP/1.1 -----------------------------------------------------------------------------------------------------


def test_chunks_are_sent_immediately_and_the_connection_is_kept() -> None:
    browser = Browser()
    exchange = browser.request()
    assert browser.take() == b""
    exchange.start(202, [("x-a", "b")])
    assert exchange.send(b"one")
    out = browser.take()
    assert b"one" in out
    assert exchange.send(b"two")
    exchange.finish()
    exchange.send(b"too late")
    exchange.finish()
    exchange.respond(500)
    out += browser.take()
    browser.request().respond(200, (), b"next")
    out += browser.take()
    [first, second] = responses(out, 2)
    assert first[0] == 202
    assert first[1][b"transfer-encoding"] == b"chunked"
    assert first[1][b"x-a"] == b"b"
    assert first[2] == b"onetwo"
    assert second[2] == b"next"
    assert browser.callbacks == []


def test_http_1_0_response_ends_with_the_connection() -> None:
    browser = Browser()
    exchange = browser.request(b"GET / HTTP/1.0\r\n\r\n")
    exchange.start(200)
    exchange.send(b"one")
    exchange.finish()
    out = browser.take()
    assert out.endswith(b"\r\n\r\none")
    assert b"chunked" not in out
    assert browser.connection.finished


def test_a_draining_server_announces_that_the_connection_closes() -> None:
    browser = Browser()
    exchange = browser.request()
    browser.connection.drain(0.0)
    assert not browser.connection.finished
    exchange.start(200)
    exchange.finish()
    assert b"connection: close" in browser.take().lower()
    assert browser.connection.finished


def test_slow_client_applies_backpressure_to_the_handler() -> None:
    """The queue holds no more than the high watermark and the part that exceeded it."""
    browser = Browser()
    exchange = browser.request()
    browser.connection.pause()
    exchange.start(200)
    sent = 0
    while exchange.send(bytes(300)):
        sent += 300
    assert sent < LIMITS.stream_high_bytes
    assert browser.take() == b""
    assert browser.callbacks == []
    browser.connection.resume()
    assert len(browser.take()) < LIMITS.stream_high_bytes + 600
    assert browser.callbacks == ["writable"]
    assert exchange.send(b"x")
    browser.take()
    assert browser.callbacks == ["writable"]


def test_parts_sent_from_on_writable_are_in_the_next_output() -> None:
    browser = Browser()
    exchange = browser.request()
    exchange.on_writable = lambda: exchange.send(b"more") and None
    exchange.start(200)
    assert not exchange.send(bytes(2000))
    assert b"more" not in browser.take()
    assert b"more" in browser.take()


@pytest.mark.parametrize("started", [False, True])
def test_disconnect_notifies_the_handler_once(started: bool) -> None:
    browser = Browser()
    exchange = browser.request()
    if started:
        exchange.start(200)
        exchange.send(b"x")
    browser.connection.connection_lost()
    browser.connection.connection_lost()
    assert exchange.cancelled
    assert browser.callbacks == ["closed"]
    exchange.send(b"x")
    exchange.finish()
    exchange.respond(200)


def test_disconnect_after_the_response_does_not_notify_the_handler() -> None:
    browser = Browser()
    browser.request().respond(200)
    exchange = browser.request()
    exchange.start(200)
    exchange.finish()
    browser.connection.connection_lost()
    assert browser.callbacks == []


def test_exception_in_the_middle_of_a_response_closes_the_connection() -> None:
    def on_http(exchange: HttpExchange) -> None:
        exchange.start(200)
        raise ValueError("on purpose")

    browser = Browser(on_http)
    browser.send(GET)
    browser.take()
    assert browser.connection.finished
    assert browser.stats.handler_errors == 1


def test_exceptions_in_callbacks_are_contained() -> None:
    browser = Browser()
    exchange = browser.request()
    exchange.start(200)
    exchange.on_writable = exchange.on_closed = lambda: 1 / 0 and None
    exchange.send(bytes(2000))
    browser.take()
    browser.connection.connection_lost()
    assert browser.stats.handler_errors == 2


def test_input_during_a_response_is_bounded() -> None:
    browser = Browser()
    browser.request().start(200)
    for _ in range(600):
        browser.send(bytes(1024))
    assert browser.connection.finished
    assert len(browser.exchanges) == 1


def test_pipelined_requests_are_bounded() -> None:
    browser = Browser()
    sent_bytes = 0
    while not browser.connection.finished:
        browser.send(GET * 4000)
        sent_bytes += len(GET) * 4000
        browser.exchanges[-1].respond(200)
        browser.take()
        assert sent_bytes < 1_000_000
    assert browser.stats.http_pipelining_closes == 1


def test_slow_body_is_allowed_but_a_slow_head_times_out() -> None:
    def upload(head: bytes, rest: bytes) -> int:
        """Seconds until the connection closes, if one byte arrives per second. 0 if the request was complete before."""
        browser = Browser()
        browser.send(head)
        for now, byte in enumerate(rest, 1):
            browser.connection.on_tick(now)
            if browser.connection.closing:
                return now
            browser.connection.receive_data(bytes((byte,)), now)
        assert browser.exchanges
        return 0

    assert upload(b"POST / HTTP/1.1\r\nhost: x\r\ncontent-length: 30\r\n\r\n", bytes(30)) == 0
    assert upload(b"POST / HTTP/1.1\r\nhost: x\r\n", b"content-length: 0\r\n\r\n") == 11


# --- HTTP/2 -------------------------------------------------------------------------------------------------------


class SecurePeer(Peer):
    """A client over HTTP/2. The test responds to the exchanges."""

    def __init__(self) -> None:
        super().__init__(LIMITS, is_tls=True)

    def _on_http(self, exchange: HttpExchange) -> None:
        self.exchanges.append(exchange)

    def request(self) -> HttpExchange:
        self.headers(1, HTTP_REQUEST, frames.END_HEADERS | frames.END_STREAM)
        return self.exchanges[-1]


def test_parts_over_http2() -> None:
    """H-03, H-27."""
    peer = SecurePeer()
    exchange = peer.request()
    exchange.start(202, [("x-a", "b")])
    exchange.send(b"one")
    fields, body = peer.replies()[1]
    assert (fields[b":status"], fields[b"x-a"], body) == (b"202", b"b", b"one")
    exchange.send(b"two")
    exchange.finish()
    last = [frame for frame in peer.frames() if frame[2] == 1][-1]
    assert last[0] == frames.DATA
    assert last[1] & frames.END_STREAM
    assert not peer.connection.streams


def test_a_client_with_a_closed_window() -> None:
    peer = SecurePeer()
    exchange = peer.request()
    callbacks: list[str] = []
    exchange.on_writable = lambda: callbacks.append("writable")
    exchange.start(200)
    sent = 0
    while exchange.send(bytes(100)):
        sent += 100
        peer.frames()
    # The client's window, and the queue.
    assert 65_000 < sent < 65_535 + LIMITS.stream_high_bytes + 100
    assert callbacks == []
    peer.send(frames.window_update(0, 100_000) + frames.window_update(1, 100_000))
    peer.frames()
    assert callbacks == ["writable"]


def test_the_client_resets_a_stream() -> None:
    peer = SecurePeer()
    exchange = peer.request()
    callbacks: list[str] = []
    exchange.on_closed = lambda: callbacks.append("closed")
    exchange.start(200)
    peer.send(frames.rst_stream(1, frames.ErrorCode.CANCEL))
    exchange.send(b"x")
    exchange.finish()
    assert callbacks == ["closed"]
    assert peer.connection.outbox.queued_bytes == 0


def test_client_that_is_still_sending_gets_its_response_without_a_reset() -> None:
    """curl 7.88 treats the reset as an error, and does not show the response."""
    peer = SecurePeer()
    peer.headers(1, HTTP_REQUEST)
    peer.data(1, bytes(600))
    [*_, last] = peer.frames()
    assert last == (frames.DATA, frames.END_STREAM, 1, b"request body too large\n")
    peer.data(1, bytes(600))
    peer.data(1, bytes(600), end=True)
    assert peer.frames() == []
    assert not peer.connection.streams
    assert peer.connection.partial_bytes == 0


@pytest.mark.parametrize("timeout", [b"5S", b"soon"])
def test_the_handler_sees_a_timeout_over_http2(timeout: bytes) -> None:
    """The JSON gateway serves it, and rejects one that is malformed."""
    peer = SecurePeer()
    peer.headers(1, [*HTTP_REQUEST, (b"grpc-timeout", timeout)], frames.END_HEADERS | frames.END_STREAM)
    [exchange] = peer.exchanges
    assert exchange.header("grpc-timeout") == timeout.decode()


# --- WebSockets ---------------------------------------------------------------------------------------------------


def test_a_websocket_opens() -> None:
    browser = Browser()
    exchange = browser.request(UPGRADE)
    exchange.open_socket("bearer", browser.texts.append)
    head = browser.take().decode().lower()
    assert head.startswith("http/1.1 101 ")
    assert f"sec-websocket-accept: {generate_accept_token(KEY).decode().lower()}\r\n" in head
    assert "sec-websocket-protocol: bearer\r\n" in head


def test_messages_in_both_directions() -> None:
    browser = Browser()
    exchange, client = browser.open_socket()
    browser.send(client.send(TextMessage(data="\u00e9")))
    browser.send(client.send(TextMessage(data="in ", message_finished=False)))
    browser.send(client.send(TextMessage(data="two")) + client.send(BytesMessage(data=b"bytes")))
    assert browser.texts == ["\u00e9", "in two", "bytes"]
    exchange.send("\u00e9 back".encode())
    [event] = browser.events(client)
    assert isinstance(event, TextMessage)
    assert event.data == "\u00e9 back"
    exchange.finish()
    [event] = browser.events(client)
    assert isinstance(event, CloseConnection)
    assert event.code == CloseReason.NORMAL_CLOSURE
    assert browser.connection.finished


def test_utf8_character_may_be_split_across_fragments() -> None:
    browser = Browser()
    _, client = browser.open_socket()
    for byte in client.send(BytesMessage(data="\u20ac".encode()[:2], message_finished=False)):
        browser.send(bytes((byte,)))
    browser.send(client.send(BytesMessage(data="\u20ac".encode()[2:])))
    browser.send(client.send(BytesMessage(data=b"\xe2\x82")) + client.send(BytesMessage(data=b"\xac")))
    assert browser.texts == ["\u20ac", "\ufffd", "\ufffd"]


def test_message_directly_after_the_upgrade_request() -> None:
    texts: list[str] = []
    browser = Browser(lambda exchange: exchange.open_socket(None, texts.append))
    browser.send(UPGRADE + Connection(ConnectionType.CLIENT).send(TextMessage(data="early")))
    assert texts == ["early"]


def test_pings_get_a_pong_only_while_the_client_reads() -> None:
    browser = Browser()
    _, client = browser.open_socket()
    ping = client.send(Ping(payload=b"1"))
    browser.send(ping)
    [event] = browser.events(client)
    assert isinstance(event, Pong)
    browser.connection.pause()
    for _ in range(1000):
        browser.send(ping)
    browser.connection.resume()
    assert browser.take() == b""


def test_the_client_closes_a_websocket() -> None:
    browser = Browser()
    exchange, client = browser.open_socket()
    browser.send(client.send(CloseConnection(code=1000)))
    browser.events(client)
    assert browser.connection.finished
    browser.connection.connection_lost()
    assert exchange.cancelled
    assert browser.callbacks == ["closed"]


@pytest.mark.parametrize(
    ("data", "reason"),
    [
        (Connection(ConnectionType.CLIENT).send(TextMessage(data="x" * 501)), CloseReason.MESSAGE_TOO_BIG),
        (b"\xff\xff\xff\xff", CloseReason.PROTOCOL_ERROR),
        (b"\x81\x01x", CloseReason.PROTOCOL_ERROR),
    ],
    ids=["too long", "no frame", "not masked"],
)
def test_invalid_frames_close_the_websocket(data: bytes, reason: CloseReason) -> None:
    browser = Browser()
    _, client = browser.open_socket()
    browser.send(data)
    closing = [event for event in browser.events(client) if isinstance(event, CloseConnection)]
    assert [event.code for event in closing] == [reason]
    assert browser.connection.finished
    assert browser.texts == []


def test_fragmented_message_has_the_same_size_limit() -> None:
    browser = Browser()
    _, client = browser.open_socket()
    for _ in range(6):
        browser.send(client.send(TextMessage(data="x" * 100, message_finished=False)))
    [event] = browser.events(client)
    assert isinstance(event, CloseConnection)
    assert browser.connection.finished


@pytest.mark.parametrize(
    ("old", "new"),
    [(b"version: 13", b"version: 8"), (b"GET ", b"POST "), (b"HTTP/1.1", b"HTTP/1.0"), (b": websocket", b": h2c")],
)
def test_upgrades_that_are_not_websockets(old: bytes, new: bytes) -> None:
    browser = Browser()
    exchange = browser.request(UPGRADE.replace(old, new))
    assert not exchange.wants_socket
    exchange.respond(200, (), b"plain")
    assert browser.take().endswith(b"plain")


# --- random input -------------------------------------------------------------------------------------------------

_FRAGMENTS = st.one_of(
    st.sampled_from(
        [GET, UPGRADE, b"POST /v3/x HTTP/1.1\r\nhost: x\r\ncontent-length: 3\r\n\r\n", b"{}\n", b"\r\n\r\n"]
    ),
    st.sampled_from(
        [b"POST / HTTP/1.1\r\nhost: x\r\ntransfer-encoding: chunked\r\n\r\n", b"3\r\nabc\r\n", b"0\r\n\r\n"]
    ),
    st.sampled_from([b"\x81\x83\x00\x00\x00\x00abc", b"\x89\x80\x00\x00\x00\x00", b"\x88\x80\x00\x00\x00\x00"]),
    st.binary(max_size=60),
)


@settings(max_examples=examples(300))
@given(st.lists(_FRAGMENTS, max_size=12).map(b"".join), st.lists(st.integers(1, 500), max_size=6))
def test_random_input_raises_nothing(data: bytes, cuts: list[int]) -> None:
    """H-28."""

    def on_http(exchange: HttpExchange) -> None:
        if exchange.wants_socket:
            exchange.open_socket(None, lambda text: exchange.send(text.encode("utf-8", "replace")) and None)
        else:
            exchange.start(200)
            exchange.send(exchange.body)
            exchange.finish()

    browser = Browser(on_http)
    edges = sorted({0, len(data), *(cut for cut in cuts if cut < len(data))})
    for start, end in pairwise(edges):
        browser.send(data[start:end])
        browser.take()
    browser.connection.on_tick(1000.0)
    browser.connection.connection_lost()
    assert browser.stats.handler_errors == 0
