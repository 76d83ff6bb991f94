"""A listener that holds connections until it gets its real routes."""

from __future__ import annotations

import asyncio
import socket
from collections.abc import AsyncIterator
from contextlib import suppress
from pathlib import Path

import pytest

from raftkv.rpc.http2 import frames
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import MIB, Limits
from raftkv.rpc.listener import Listener
from raftkv.rpc.opening import Opening
from raftkv.rpc.tls.contexts import server_tls
from raftkv.scheduler import Scheduler
from tests.support.async_waiting import until
from tests.support.certificates import Authority
from tests.unit.rpc.tls_kit import context_of, settings

EVENT_LOOPS = ["asyncio", "uvloop"]
H2_REQUEST = frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, 1, b"\x82\x86\x84\x01\x01h")
"""GET /"""
H2_OPENING = frames.PREFACE + frames.settings({})
Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class Port:
    """Responds with 503 before `open`, and with 200 afterwards."""

    def __init__(self, authority: Authority | None) -> None:
        self.seen: list[bytes] = []
        self.served: list[str] = []
        self.exempt = b"/exempt"
        self._loop = asyncio.get_running_loop()
        limits = Limits(drain_timeout_s=600.0, max_partial_bytes=8 * MIB)
        self.listener = Listener(self._loop, {}, lambda each: each.respond(503, ()), limits, must_wait=self._must_wait)
        self.sock = socket.create_server(("127.0.0.1", 0))
        self.address = self.sock.getsockname()
        self.context = authority and context_of(authority, alpn=())
        self.h2_context = authority and context_of(authority, alpn=("h2",))
        self.writers: list[asyncio.StreamWriter] = []

    def _must_wait(self, opening: Opening) -> bool:
        self.seen.append(opening.head)
        return opening.path != self.exempt

    def open(self) -> None:
        def handle(exchange: HttpExchange) -> None:
            self.served.append(exchange.path)
            exchange.respond(200, ())

        self.listener.switch({}, handle, Scheduler(self._loop, lambda error: pytest.fail(repr(error))))

    async def send(self, opening: bytes) -> Stream:
        """Opens an HTTP/2 connection."""
        reader, writer = await asyncio.open_connection(*self.address, ssl=self.h2_context)
        self.writers.append(writer)
        writer.write(opening)
        return reader, writer

    async def post(self, path: str, body: bytes = b"") -> Stream:
        """Returns when the listener has looked at the request."""
        reader, writer = await asyncio.open_connection(*self.address, ssl=self.context)
        self.writers.append(writer)
        writer.write(request(path, body))
        await until(lambda: any(each.startswith(f"POST {path} ".encode()) for each in self.seen))
        return reader, writer


def request(path: str, body: bytes = b"") -> bytes:
    return f"POST {path} HTTP/1.1\r\nhost: h\r\ncontent-length: {len(body)}\r\n\r\n".encode() + body


async def status(stream: Stream) -> int:
    return int((await stream[0].readuntil(b"\r\n\r\n")).split()[1])


@pytest.fixture(params=["plaintext", "tls"])
async def port(request: pytest.FixtureRequest, tmp_path: Path, fast_housekeeping: None) -> AsyncIterator[Port]:
    authority = Authority(tmp_path) if request.param == "tls" else None
    tls = authority and server_tls(settings(authority, authority.server(), wants_client_cert=False, ca_file=""))
    port = Port(authority)
    await port.listener.start(port.sock, tls)
    yield port
    for writer in port.writers:
        writer.transport.abort()
    port.listener.close()


async def test_a_held_request_is_served_after_the_switch(port: Port) -> None:
    small, large = await port.post("/small"), await port.post("/large", bytes(3 * MIB))
    exempt = await port.post("/exempt")
    assert await status(exempt) == 503
    port.open()
    assert [await status(small), await status(large)] == [200, 200]
    assert await exempt[0].read() == b"", "it would get the old responses for ever"


@pytest.mark.parametrize("size_bytes", [0, 20_000, 3 * MIB])
async def test_the_request_of_a_client_that_gave_up_is_not_executed(port: Port, size_bytes: int) -> None:
    (_, writer), kept = await port.post("/abandoned", bytes(size_bytes)), await port.post("/kept")
    writer.close()
    await until(lambda: port.listener.connections == 1)
    port.open()
    assert await status(kept) == 200
    assert port.served == ["/kept"]


async def test_a_request_that_was_cancelled_on_an_open_connection_is_not_executed(port: Port) -> None:
    _, writer = await port.send(H2_OPENING + H2_REQUEST)
    await until(lambda: port.seen)
    writer.write(frames.rst_stream(1, frames.ErrorCode.CANCEL))
    await until(lambda: port.listener.connections == 0)
    port.open()
    assert port.served == []


async def test_held_requests_take_limited_memory(port: Port) -> None:
    await port.post("/too-large", bytes(5 * MIB))
    await until(lambda: port.listener.connections == 0)
    kept = [await port.post(f"/kept{each}", bytes(3 * MIB)) for each in range(2)]
    await until(lambda: port.listener.unanswered_bytes > 6 * MIB)
    await port.post("/one-too-many", bytes(3 * MIB))
    await until(lambda: port.listener.connections == 2)
    port.open()
    assert [await status(each) for each in kept] == [200, 200]
    assert port.listener.unanswered_bytes == 0


async def test_a_held_connection_has_no_time_limit(port: Port) -> None:
    held = await port.post("/held")
    for protocol in list(port.listener._protocols):
        protocol.on_tick(asyncio.get_running_loop().time() + 1e6)
    port.open()
    assert await status(held) == 200


async def test_a_connection_that_becomes_exempt_gets_its_response(port: Port) -> None:
    held = await port.post("/probe")
    port.exempt = b"/probe"
    assert await status(held) == 503


async def test_held_connections_do_not_delay_a_stop(port: Port) -> None:
    reader, _ = await port.post("/held")
    await port.listener.drain()
    assert await reader.read() == b""


async def test_retiring_frees_the_address_and_keeps_what_the_kernel_has_accepted(port: Port) -> None:
    queued = socket.create_connection(port.address)  # the event loop has not seen it yet
    port.listener.retire()
    socket.create_server(port.address).close()
    name = "127.0.0.1" if port.context else None
    stream = await asyncio.open_connection(sock=queued, ssl=port.context, server_hostname=name)
    port.writers.append(stream[1])
    stream[1].write(request("/queued"))
    await until(lambda: port.seen)
    port.open()
    assert await status(stream) == 200
    assert await stream[0].read() == b""


async def frame_types(stream: Stream, last: int) -> list[int]:
    """Those that arrive up to the first of this type, or up to the end of the connection."""
    types: list[int] = []
    with suppress(asyncio.IncompleteReadError, ConnectionError):
        while last not in types:
            word, _, _ = frames.HEADER.unpack(await stream[0].readexactly(frames.FRAME_HEADER_BYTES))
            await stream[0].readexactly(word >> 8)
            types.append(word & 0xFF)
    return types


async def test_an_exempt_connection_ends_after_one_request(port: Port) -> None:
    """Its next request may be one that has to wait."""
    reader, _ = await port.post("/exempt")
    assert b"connection: close" in (await reader.read()).lower()


async def test_a_request_over_http2_can_be_exempt(port: Port) -> None:
    """With TLS, kubelets and Prometheus probe that way."""
    port.exempt = b"/"
    held, probe = await port.send(H2_OPENING), await port.send(H2_OPENING + H2_REQUEST)
    assert {frames.HEADERS, frames.GOAWAY} <= set(await frame_types(probe, frames.GOAWAY))
    await until(lambda: port.listener.unanswered_bytes == len(H2_OPENING))
    port.open()
    assert await frame_types(held, frames.SETTINGS) == [frames.SETTINGS]


@pytest.mark.parametrize(
    ("sent", "path"),
    [
        (b"GET /livez?verbose HTTP/1.1\r\n", b"/livez?verbose"),
        (b"GET /live", b""),
        (H2_OPENING, b""),
        (H2_OPENING + H2_REQUEST, b"/"),
        (H2_OPENING + H2_REQUEST[:-1], b""),
        (H2_OPENING + frames.frame(frames.HEADERS, frames.PADDED, 1, b"\xff\x84"), b""),
        (H2_OPENING + frames.frame(frames.HEADERS, 0, 1, b"\xfe"), b""),
    ],
)
async def test_the_path_of_the_first_request(sent: bytes, path: bytes) -> None:
    opening = Opening()
    opening.data += sent
    assert opening.path == path
