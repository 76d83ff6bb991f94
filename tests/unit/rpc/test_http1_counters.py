"""Each kind of abuse by HTTP/1.1 clients has its own counter."""

from __future__ import annotations

import pytest

from raftkv.rpc.http1.connection import MAX_PIPELINED_BYTES, Http1Connection
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats

LIMITS = Limits(max_http_body_bytes=1000)
GET = b"GET / HTTP/1.1\r\nHost: x\r\n\r\n"
POST = b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1001\r\n\r\n"
COUNTERS = ("http_bodies_rejected", "http_pipelining_closes", "http_idle_closes", "handshake_timeouts")


class Client:
    def __init__(self) -> None:
        self.stats = Stats()
        self.held: list[HttpExchange] = []
        handler = self.held.append
        self.connection = Http1Connection(handler, LIMITS, self.stats, "peer", False, None, lambda: None, 100.0)

    def counted(self) -> dict[str, int]:
        """The counters that are not zero."""
        return {name: getattr(self.stats, name) for name in COUNTERS if getattr(self.stats, name)}


@pytest.fixture
def client() -> Client:
    return Client()


def test_a_body_that_is_too_large(client: Client) -> None:
    client.connection.receive_data(POST + bytes(1001), 100.0)
    assert client.connection.take_output().startswith(b"HTTP/1.1 413 Request Entity Too Large\r\n")
    assert client.counted() == {"http_bodies_rejected": 1}


def test_too_much_pipelined_data(client: Client) -> None:
    client.connection.receive_data(GET, 100.0)
    client.connection.receive_data(bytes(MAX_PIPELINED_BYTES), 100.0)
    assert client.counted() == {}
    client.connection.receive_data(b"x", 100.0)
    assert client.connection.closing
    assert client.counted() == {"http_pipelining_closes": 1}


def test_idle_connection(client: Client) -> None:
    client.connection.receive_data(GET, 100.0)
    client.connection.on_tick(300.0)
    assert not client.connection.closing, "its response is still pending"
    client.held[0].respond(200)
    client.connection.on_tick(500.0)
    client.connection.on_tick(500.0 + LIMITS.idle_http_timeout_s)
    assert not client.connection.closing
    client.connection.on_tick(500.1 + LIMITS.idle_http_timeout_s)
    assert client.connection.closing
    assert client.counted() == {"http_idle_closes": 1}


def test_incomplete_request(client: Client) -> None:
    client.connection.receive_data(GET[:-2], 100.0)
    client.connection.on_tick(100.1 + LIMITS.handshake_timeout_s)
    assert client.connection.closing
    assert client.counted() == {"handshake_timeouts": 1}
