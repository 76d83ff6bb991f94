"""Closing a connection: the client gets everything that was written for it, even while it is still sending."""

from __future__ import annotations

import asyncio
import socket

import pytest
from wsproto.connection import Connection, ConnectionType
from wsproto.events import CloseConnection, TextMessage

from raftkv.rpc.grpc.server_connection import DRAIN_ROUND_TRIP_S
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, frame
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import Listener
from tests.support.async_waiting import until
from tests.unit.rpc.kit import (
    FAST_HOUSEKEEPING_S,
    EchoService,
    Peer,
    Server,
    bound_socket,
    message,
    plain_block,
    request,
)
from tests.unit.rpc.test_http_streams import UPGRADE

SIZE = 1_000_000
OPENING = PREFACE + frames.settings({4: 2**31 - 1}) + frames.SETTINGS_ACK + frames.window_update(0, 2**30)
REQUEST = frame(HEADERS, END_HEADERS, 1, plain_block(request("/test.Echo/Size")))
REQUEST += frame(DATA, END_STREAM, 1, message(b"%d" % SIZE))
PONG = frames.ping(b"draining", ack=True)


@pytest.fixture
def limits() -> Limits:
    return Limits(drain_timeout_s=3600.0, handshake_timeout_s=3600.0)


@pytest.mark.slow
async def test_slow_client_gets_its_whole_response_during_shutdown(server: Server) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port, limit=1)
    writer.write(OPENING + REQUEST)
    await until(lambda: server.stats.bytes_sent > SIZE)
    drained = server.listener.drain()
    writer.write(PONG)
    await asyncio.sleep(0.1)
    for _ in range(10):  # clients open their window while they read
        writer.write(frames.window_update(0, 1))
        await asyncio.sleep(0.01)
    assert len(await reader.read()) > SIZE
    assert not drained.done()
    writer.close()
    await drained


@pytest.mark.parametrize("limits", [Limits(handshake_timeout_s=0.5)])
@pytest.mark.usefixtures("fast_housekeeping")
async def test_a_client_that_does_not_close_its_side_is_closed(server: Server) -> None:
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(OPENING + REQUEST + frames.goaway(0, 0))
    assert len(await reader.read()) > SIZE
    await until(lambda: server.listener.connections == 0)
    writer.close()


@pytest.mark.usefixtures("fast_housekeeping")
async def test_shutdown_does_not_wait_for_idle_clients(server: Server) -> None:
    """Such as a program that keeps a connection for its next call, and is busy with something else."""
    reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
    writer.write(OPENING + REQUEST)
    await reader.readexactly(SIZE)
    async with asyncio.timeout(60):
        await server.listener.drain()
    writer.close()


@pytest.mark.usefixtures("fast_housekeeping")
async def test_busy_client_gets_a_response_that_is_still_in_flight(server: Server) -> None:
    """Its receive buffer holds only part of the response."""
    small = socket.socket()
    small.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
    small.connect(("127.0.0.1", server.port))
    reader, writer = await asyncio.open_connection(sock=small, limit=1)
    size = 400_000
    writer.write(OPENING + frame(HEADERS, END_HEADERS, 1, plain_block(request("/test.Echo/Size"))))
    writer.write(frame(DATA, END_STREAM, 1, message(b"%d" % size)))
    await until(lambda: server.stats.bytes_sent > size)
    drained = server.listener.drain()
    await asyncio.sleep(DRAIN_ROUND_TRIP_S + 4 * FAST_HOUSEKEEPING_S)
    received = 0
    while data := await reader.read(size):
        received += len(data)
        writer.write(frames.window_update(0, 1))
    assert received > size
    writer.close()
    await drained


async def test_client_may_close_just_before_the_last_bytes_are_written(server: Server) -> None:
    """Its kernel responds to them with a reset, so the server's side can no longer be shut down."""
    loop = asyncio.get_running_loop()
    errors: list[object] = []
    loop.set_exception_handler(lambda _loop, context: errors.append(context.get("exception")))
    with socket.create_connection(("127.0.0.1", server.port)) as client:
        client.setblocking(False)
        await loop.sock_sendall(client, OPENING + frames.ping(b"complete", ack=False))
        received = b""
        while b"complete" not in received:
            received += await loop.sock_recv(client, SIZE)
        client.send(frames.ping(b"the last", ack=False) + frames.goaway(0, 0))
    await until(lambda: server.listener.connections == 0)
    assert errors == []


async def test_websocket_closes_cleanly_while_the_client_sends() -> None:
    def reject(exchange: HttpExchange) -> None:
        def on_text(_text: str) -> None:
            exchange.send(b"not so fast")
            exchange.finish()

        exchange.open_socket(None, on_text)

    listener = Listener(asyncio.get_running_loop(), EchoService().routes, reject)
    sock, port = bound_socket()
    await listener.start(sock)
    reader, writer = await asyncio.open_connection("127.0.0.1", port)
    writer.write(UPGRADE)
    await reader.readuntil(b"\r\n\r\n")
    client = Connection(ConnectionType.CLIENT)
    for _ in range(200):
        writer.write(client.send(TextMessage(data="x" * 100_000)))
        await writer.drain()
    client.receive_data(await reader.read())
    text, closing = client.events()
    assert isinstance(text, TextMessage)
    assert text.data == "not so fast"
    assert isinstance(closing, CloseConnection)
    writer.close()
    await listener.drain()


def test_error_reaches_a_slow_client_during_shutdown() -> None:
    peer = Peer()
    peer.connection.pause()
    peer.call(1, b"05no", "/test.Echo/Fail")
    peer.connection.drain(peer.now)
    peer.send(PONG)
    assert not peer.connection.finished
    peer.connection.resume()
    assert peer.replies()[1][0][b"grpc-message"] == b"no"
    assert peer.connection.finished
