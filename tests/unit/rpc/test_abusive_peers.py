"""Floods and silent clients on real sockets: their connections are closed, and other clients are served meanwhile."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Callable
from contextlib import suppress

import pytest

from raftkv.rpc.channel import Channel
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, frame
from raftkv.rpc.limits import Limits
from tests.support.async_waiting import until
from tests.support.call_count import calls_during
from tests.support.patience import PATIENCE_S
from tests.unit.rpc.kit import (
    EchoService,
    Peer,
    Server,
    message,
    plain_block,
    request,
)

OPENING = PREFACE + frames.settings({}) + frames.SETTINGS_ACK
HOLD = plain_block(request("/test.Echo/Hold"))
BIDI = plain_block(request("/test.Echo/Bidi"))
SIZE = plain_block(request("/test.Echo/Size"))
LIMITS = Limits(max_queued_bytes=8 * 1024 * 1024)
KEEPALIVE = Limits(keepalive_interval_s=0.1, keepalive_timeout_s=0.1)
FLOOD_CALLS = 60_000
"""Function calls that a flood may cost before its connection is closed: a few milliseconds."""


pytestmark = pytest.mark.usefixtures("fast_housekeeping")

FLOODS: dict[str, Callable[[int], bytes]] = {
    "rapid reset": lambda n: frame(HEADERS, END_HEADERS, 2 * n + 1, HOLD) + frames.rst_stream(2 * n + 1, 8),
    "SETTINGS": lambda n: frames.settings({}),
    "PING": lambda n: frames.ping(bytes(8), ack=False),
    "empty DATA": lambda n: frame(DATA, 0, 1) if n else frame(HEADERS, END_HEADERS, 1, HOLD),
    "CONTINUATION": lambda n: frame(CONTINUATION, 0, 1, b"\x82" * 99) if n else frame(HEADERS, 0, 1, b"\x83"),
}


async def test_flood_closes_its_connection_while_others_are_served(server: Server) -> None:
    flood = b"".join(map(FLOODS["rapid reset"], range(20_000)))
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(OPENING + flood)
    channel = Channel(asyncio.get_running_loop(), "127.0.0.1", server.port)
    for _ in range(50):
        assert await channel.unary_future(b"/test.Echo/Unary", b"x", PATIENCE_S) == b"x"
    with suppress(ConnectionError):
        await reader.read(-1)  # until the server closes
    await until(lambda: server.listener.connections == 1)
    assert server.stats.floods == 1
    writer.close()
    channel.close()


@pytest.mark.slow
@pytest.mark.parametrize("name", FLOODS)
def test_flood_is_stopped_before_it_costs_much_cpu(name: str) -> None:
    """Even if it arrives in one read: bytes beyond the limit are not parsed."""

    def cost(frames_sent: int) -> int:
        peer = Peer(limits=LIMITS)
        flood = b"".join(map(FLOODS[name], range(frames_sent)))
        calls = calls_during(lambda: peer.send(flood))
        assert peer.stats.floods == 1
        return calls

    short, long = cost(10_000), cost(40_000)
    assert long <= short * 1.01
    assert long < FLOOD_CALLS


@pytest.mark.parametrize("limits", [LIMITS])
async def test_responses_to_a_client_that_never_reads_are_bounded(server: Server) -> None:
    _reader, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1)
    writer.write(PREFACE + frames.settings({4: 2**31 - 1}) + frames.SETTINGS_ACK)
    writer.write(frames.window_update(0, 2**30))
    for number in range(100):
        head = frame(HEADERS, END_HEADERS, 2 * number + 1, SIZE)
        writer.write(head + frame(DATA, END_STREAM, 2 * number + 1, message(b"1000000")))
    await until(lambda: server.stats.streams_refused > 0)
    channel = Channel(asyncio.get_running_loop(), "127.0.0.1", server.port)
    assert await channel.unary_future(b"/test.Echo/Unary", b"x", PATIENCE_S) == b"x"
    # Only as many as fit into the queue, the transport and the kernel.
    counts = server.stats.methods[b"/test.Echo/Size"]
    assert counts.started + server.stats.streams_refused == 100
    assert counts.started < 30
    writer.transport.abort()
    channel.close()


async def test_a_half_closed_connection_is_closed(server: Server, service: EchoService) -> None:
    for sent in (b"", PREFACE[:9], OPENING, OPENING + frame(HEADERS, END_HEADERS, 1, BIDI)):
        reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
        writer.write(sent)
        writer.write_eof()
        await reader.read(-1)
        writer.close()
    await until(lambda: server.listener.connections == 0)
    assert [stream.closed for stream in service.streams] == [1]
    assert service.streams[0].call.cancelled
    assert server.stats.connections_closed == 4


SILENCES = {
    "nothing": b"",
    "partial preface": PREFACE[:9],
    "preface": PREFACE,
    "SETTINGS": PREFACE + frames.settings({}),
    "HTTP head": b"GET / HTTP/1.1\r\nHo",
    "HTTP body": b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n12345678",
}


@pytest.mark.parametrize("sent", SILENCES.values(), ids=SILENCES)
@pytest.mark.parametrize("limits", [Limits(handshake_timeout_s=0.1)])
async def test_a_silent_connection_is_closed(server: Server, sent: bytes) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(sent)
    with suppress(ConnectionError):
        await reader.read(-1)
    await until(lambda: server.listener.connections == 0)
    assert server.stats.handshake_timeouts == 1
    writer.close()


@pytest.mark.parametrize("limits", [Limits(idle_http_timeout_s=0.1)])
async def test_an_idle_http_connection_is_closed(server: Server) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
    assert (await reader.read(-1)).startswith(b"HTTP/1.1 404 ")
    await until(lambda: server.listener.connections == 0)
    assert server.stats.handshake_timeouts == 0
    writer.close()


@pytest.mark.parametrize("limits", [KEEPALIVE])
async def test_g_41_client_that_stops_acknowledging_pings_is_disconnected(server: Server, service: EchoService) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(OPENING + frame(HEADERS, END_HEADERS, 1, BIDI))
    with suppress(ConnectionError):
        await reader.read(-1)
    await until(lambda: service.streams[0].closed == 1)
    assert server.stats.keepalive_timeouts == 1
    writer.close()


@pytest.mark.parametrize("limits", [KEEPALIVE._replace(handshake_timeout_s=1.0)])
async def test_g_41_client_that_stops_reading_is_disconnected(server: Server) -> None:
    """Like a suspended process: its kernel still acknowledges probes, but accepts no more data."""
    _reader, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1)
    writer.write(PREFACE + frames.settings({4: 2**31 - 1}) + frames.SETTINGS_ACK)
    writer.write(frames.window_update(0, 2**30))
    writer.write(frame(HEADERS, END_HEADERS, 1, SIZE) + frame(DATA, END_STREAM, 1, message(b"20000000")))
    await until(lambda: server.stats.keepalive_timeouts == 1)
    await until(lambda: server.listener.connections == 0)
    writer.transport.abort()


async def test_tcp_keepalive_is_enabled(server: Server) -> None:
    """A watch over HTTP/1.1 has no pings: without this, one whose client has vanished would stay open forever."""
    with socket.create_connection(("127.0.0.1", server.port)) as client:
        await until(lambda: server.listener.connections == 1)
        served = server_end(client)
        assert served.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
        assert served.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 30
        served.close()


def server_end(client: socket.socket) -> socket.socket:
    """The socket of this process that the client is connected to."""
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # most are not sockets, or have no peer
            found = socket.socket(fileno=int(name))
            try:
                if found.getpeername() == client.getsockname():
                    return found.dup()
            finally:
                found.detach()  # the descriptor is in use
    raise AssertionError("the client is not connected")
