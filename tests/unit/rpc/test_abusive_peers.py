"""Floods and silent clients on real sockets: their connections are closed, and other clients are served meanwhile."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable
from contextlib import suppress

import pytest

from raftkv.rpc.channel import Channel
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import CONTINUATION, DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, frame
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import Listener
from tests.support.async_waiting import until
from tests.support.call_count import calls_during
from tests.unit.rpc.kit import EchoService, Peer, bound_socket, message, plain_block, request, run

OPENING = PREFACE + frames.settings({}) + frames.SETTINGS_ACK
HOLD = plain_block(request("/test.Echo/Hold"))
BIDI = plain_block(request("/test.Echo/Bidi"))
SIZE = plain_block(request("/test.Echo/Size"))
LIMITS = Limits(handshake_timeout_s=0.5, drain_timeout_s=0.5, max_queued_bytes=8 * 1024 * 1024)
FLOOD_CALLS = 60_000
"""Function calls that a flood may cost before its connection is closed: a few milliseconds."""

Scenario = Callable[[EchoService, Listener, int], Awaitable[None]]


def serve(scenario: Scenario, limits: Limits = LIMITS) -> None:
    async def main() -> None:
        service = EchoService()
        listener = Listener(asyncio.get_running_loop(), service.routes, None, limits)
        sock, port = bound_socket()
        await listener.start(sock)
        try:
            await scenario(service, listener, port)
        finally:
            await listener.drain()

    run(main)


FLOODS: dict[str, Callable[[int], bytes]] = {
    "rapid reset": lambda n: frame(HEADERS, END_HEADERS, 2 * n + 1, HOLD) + frames.rst_stream(2 * n + 1, 8),
    "SETTINGS": lambda n: frames.settings({}),
    "PING": lambda n: frames.ping(bytes(8), ack=False),
    "empty DATA": lambda n: frame(DATA, 0, 1) if n else frame(HEADERS, END_HEADERS, 1, HOLD),
    "CONTINUATION": lambda n: frame(CONTINUATION, 0, 1, b"\x82" * 99) if n else frame(HEADERS, 0, 1, b"\x83"),
}


@pytest.mark.parametrize("name", FLOODS)
def test_a_flood_ends_its_connection_and_others_are_served(name: str) -> None:
    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        flood = b"".join(map(FLOODS[name], range(20_000)))
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(OPENING + flood)
        channel = Channel(asyncio.get_running_loop(), "127.0.0.1", port)
        for _ in range(50):
            assert await channel.unary_future(b"/test.Echo/Unary", b"x", 10.0) == b"x"
        with suppress(ConnectionError):
            await reader.read(-1)  # until the server closes
        await until(lambda: listener.connections == 1)
        assert listener.stats.floods == 1
        writer.close()
        channel.close()

    serve(scenario)


@pytest.mark.parametrize("name", FLOODS)
def test_a_flood_is_stopped_before_it_costs_much(name: str) -> None:
    """Even if it comes in one read: bytes beyond the limit are not parsed."""

    def cost(frames_sent: int) -> int:
        peer = Peer(limits=LIMITS)
        flood = b"".join(map(FLOODS[name], range(frames_sent)))
        calls = calls_during(lambda: peer.send(flood))
        assert peer.stats.floods == 1
        return calls

    short, long = cost(10_000), cost(40_000)
    assert long <= short * 1.01
    assert long < FLOOD_CALLS


def test_replies_to_a_client_that_never_reads_are_bounded() -> None:
    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        _reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1)
        writer.write(PREFACE + frames.settings({4: 2**31 - 1}) + frames.SETTINGS_ACK)
        writer.write(frames.window_update(0, 2**30))
        for number in range(100):
            ask = frame(HEADERS, END_HEADERS, 2 * number + 1, SIZE)
            writer.write(ask + frame(DATA, END_STREAM, 2 * number + 1, message(b"1000000")))
        await until(lambda: listener.stats.streams_refused > 0)
        channel = Channel(asyncio.get_running_loop(), "127.0.0.1", port)
        assert await channel.unary_future(b"/test.Echo/Unary", b"x", 10.0) == b"x"
        # Only as many as fit into the queue, the transport and the kernel.
        counts = listener.stats.methods[b"/test.Echo/Size"]
        assert counts.started + listener.stats.streams_refused == 100
        assert counts.started < 30
        writer.transport.abort()
        channel.close()

    serve(scenario)


def test_a_half_closed_connection_is_closed() -> None:
    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        for sent in (b"", PREFACE[:9], OPENING, OPENING + frame(HEADERS, END_HEADERS, 1, BIDI)):
            reader, writer = await asyncio.open_connection("127.0.0.1", port)
            writer.write(sent)
            writer.write_eof()
            await reader.read(-1)
            writer.close()
        await until(lambda: listener.connections == 0)
        assert [stream.closed for stream in service.streams] == [1]
        assert service.streams[0].call.cancelled
        assert listener.stats.connections_closed == 4

    serve(scenario)


SILENCES = {
    "nothing": b"",
    "preface begun": PREFACE[:9],
    "preface": PREFACE,
    "SETTINGS": PREFACE + frames.settings({}),
    "HTTP head": b"GET / HTTP/1.1\r\nHo",
    "HTTP body": b"POST / HTTP/1.1\r\nHost: x\r\nContent-Length: 9\r\n\r\n12345678",
}


@pytest.mark.parametrize("sent", SILENCES.values(), ids=SILENCES)
def test_a_silent_connection_is_closed(sent: bytes) -> None:
    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(sent)
        with suppress(ConnectionError):
            await reader.read(-1)
        await until(lambda: listener.connections == 0)
        assert listener.stats.handshake_timeouts == 1
        writer.close()

    serve(scenario)


def test_an_idle_http_connection_is_closed() -> None:
    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(b"GET / HTTP/1.1\r\nHost: x\r\n\r\n")
        assert (await reader.read(-1)).startswith(b"HTTP/1.1 404 ")
        await until(lambda: listener.connections == 0)
        assert listener.stats.handshake_timeouts == 0
        writer.close()

    serve(scenario, LIMITS._replace(idle_http_timeout_s=0.3))


def test_g_41_a_client_that_stops_answering_pings_is_closed() -> None:
    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(OPENING + frame(HEADERS, END_HEADERS, 1, BIDI))
        with suppress(ConnectionError):
            await reader.read(-1)
        await until(lambda: service.streams[0].closed == 1)
        assert listener.stats.keepalive_timeouts == 1
        writer.close()

    serve(scenario, LIMITS._replace(keepalive_interval_s=1.0, keepalive_timeout_s=0.5))


def test_g_41_a_client_that_stops_reading_is_closed_too() -> None:
    """A process that was suspended: its kernel still confirms that it is there, but takes no more data."""

    async def scenario(service: EchoService, listener: Listener, port: int) -> None:
        _reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1)
        writer.write(PREFACE + frames.settings({4: 2**31 - 1}) + frames.SETTINGS_ACK)
        writer.write(frames.window_update(0, 2**30))
        writer.write(frame(HEADERS, END_HEADERS, 1, SIZE) + frame(DATA, END_STREAM, 1, message(b"20000000")))
        await until(lambda: listener.stats.keepalive_timeouts == 1)
        await until(lambda: listener.connections == 0, frame_timeout_s=5.0)
        writer.transport.abort()

    serve(scenario, LIMITS._replace(keepalive_interval_s=1.0, keepalive_timeout_s=0.5))


def test_the_kernel_asks_whether_a_client_is_still_there() -> None:
    """A watch over HTTP/1.1 has no pings: without this, one whose client has vanished would stay open for ever."""

    async def main() -> None:
        listener = Listener(asyncio.get_running_loop(), EchoService().routes, None, LIMITS)
        sock, port = bound_socket()
        await listener.start(sock)
        with socket.create_connection(("127.0.0.1", port)) as client:
            await until(lambda: listener.connections == 1)
            served = server_end(client)
            assert served.getsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE) == 1
            assert served.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 30
            served.close()
        listener.close()
        sock.close()

    run(main)


def server_end(client: socket.socket) -> socket.socket:
    """The socket of this process that the client is connected to."""
    for name in os.listdir("/proc/self/fd"):
        with suppress(OSError):  # most are no sockets, or have no peer
            found = socket.socket(fileno=int(name))
            try:
                if found.getpeername() == client.getsockname():
                    return found.dup()
            finally:
                found.detach()  # the descriptor is in use
    raise AssertionError("the client is not connected")
