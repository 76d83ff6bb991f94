"""HTTP/1.1 on the same port as gRPC (H-01, H-02)."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator

import pytest

from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from tests.support.async_waiting import until
from tests.unit.rpc.kit import Server

Streams = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Pages:
    def __init__(self) -> None:
        self.held: list[HttpExchange] = []

    def __call__(self, exchange: HttpExchange) -> None:
        if exchange.target == "/hold":
            self.held.append(exchange)
        elif exchange.target == "/raise":
            raise ValueError("on purpose")
        else:
            exchange.respond(200, (("x-target", exchange.target),), exchange.body or b"ok")


@pytest.fixture
def pages() -> Pages:
    return Pages()


@pytest.fixture
def http_handler(pages: Pages) -> Pages:
    return pages


@pytest.fixture
def limits() -> Limits:
    return Limits(max_http_body_bytes=1000)


@pytest.fixture
async def streams(server: Server) -> AsyncIterator[Streams]:
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    yield reader, writer
    writer.close()


async def response(reader: asyncio.StreamReader, *, head_only: bool = False) -> tuple[int, bytes, bytes]:
    head = await reader.readuntil(b"\r\n\r\n")
    status = int(head.split(b" ")[1])
    lengths = [line for line in head.lower().split(b"\r\n") if line.startswith(b"content-length:")]
    size = int(lengths[0].split(b":")[1])
    return status, head, b"" if head_only else await reader.readexactly(size)


async def test_keep_alive_and_bodies(streams: Streams) -> None:
    reader, writer = streams
    for body in (b"one", b"two"):
        writer.write(b"POST /p HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\n\r\n" + body)
        assert (await response(reader))[::2] == (200, body)


async def test_pipelined_responses_keep_their_order(streams: Streams, pages: Pages) -> None:
    reader, writer = streams
    for target in (b"/hold", b"/b", b"/hold", b"/d"):
        writer.write(b"GET " + target + b" HTTP/1.1\r\nHost: x\r\n\r\n")
    for number in (1, 2):
        await until(lambda number=number: len(pages.held) == number)
        pages.held[-1].respond(200, (), b"held")
        assert (await response(reader))[2] == b"held"
        assert b"x-target" in (await response(reader))[1]


async def test_head_has_no_body(streams: Streams) -> None:
    reader, writer = streams
    writer.write(b"HEAD / HTTP/1.1\r\nHost: x\r\n\r\nGET / HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (await response(reader, head_only=True))[0] == 200
    assert (await response(reader))[2] == b"ok"


@pytest.mark.parametrize(
    ("request_bytes", "status"),
    [
        (b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 1001\r\n\r\n" + bytes(1001), 413),
        (b"GET / HTTP/1.1\r\n\r\n", 400),
        (b"GET / HTTP/1.1\r\nHost: x\r\nX: " + b"a" * 600_000 + b"\r\n\r\n", 431),
        (b"GET /raise HTTP/1.1\r\nHost: x\r\n\r\n", 500),
        (b"BREW / HTTP/1.1\r\nHost: x\r\n\r\n", 501),
    ],
)
async def test_errors(streams: Streams, request_bytes: bytes, status: int) -> None:
    reader, writer = streams
    writer.write(request_bytes)
    assert (await response(reader))[0] == status


async def test_client_that_reads_only_after_sending_gets_the_413(server: Server, streams: Streams) -> None:
    """As Python's http.client does. Closing immediately would reset the connection, and the response would be lost."""
    reader, writer = streams
    writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 50000000\r\n\r\n")
    for _ in range(50):
        writer.write(bytes(1_000_000))
        await writer.drain()
    assert (await response(reader))[::2] == (413, b"request body too large\n")
    assert await reader.read() == b""
    writer.close()
    await until(lambda: server.listener.connections == 0)


async def test_a_client_that_waits_for_100_continue_gets_it(streams: Streams) -> None:
    reader, writer = streams
    writer.write(b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 3\r\nExpect: 100-continue\r\n\r\n")
    assert await reader.readuntil(b"\r\n\r\n") == b"HTTP/1.1 100 Continue\r\n\r\n"
    writer.write(b"one")
    assert (await response(reader))[::2] == (200, b"one")


@pytest.mark.parametrize("head", [b"GET / HTTP/1.0\r\n", b"GET / HTTP/1.1\r\nHost: x\r\nConnection: close\r\n"])
async def test_last_response_has_connection_close(streams: Streams, head: bytes) -> None:
    reader, writer = streams
    writer.write(head + b"\r\n")
    status, found, _ = await response(reader)
    assert status == 200
    assert b"\r\nconnection: close\r\n" in found.lower()
    assert await reader.read() == b""


async def test_an_offer_to_switch_to_http2_is_ignored(streams: Streams) -> None:
    """Java's HTTP client sends one with its first request."""
    reader, writer = streams
    offer = b"Upgrade: h2c\r\nConnection: Upgrade, HTTP2-Settings\r\nHTTP2-Settings: AAMAAABk\r\n"
    for body in (b"one", b"GET /smuggled HTTP/1.1\r\nHost: x\r\n\r\n"):
        size = b"Content-Length: %d\r\n" % len(body)
        writer.write(b"POST /p HTTP/1.1\r\nHost: x\r\n" + offer + size + b"\r\n" + body)
        assert (await response(reader))[::2] == (200, body)
    writer.write(b"GET /last HTTP/1.1\r\nHost: x\r\n\r\n")
    assert b"x-target: /last" in (await response(reader))[1]


async def test_input_that_is_not_http_gets_no_response(streams: Streams) -> None:
    reader, writer = streams
    writer.write(b"INVALID CONNECTION PREFACE\r\n\r\n")
    assert await reader.read() == b""


async def test_an_exchange_is_cancelled_when_the_client_disconnects(streams: Streams, pages: Pages) -> None:
    _, writer = streams
    writer.write(b"GET /hold HTTP/1.1\r\nHost: x\r\n\r\n")
    await until(lambda: bool(pages.held))
    writer.close()
    await until(lambda: pages.held[0].cancelled)
    pages.held[0].respond(200)
