"""The end of a connection: the client gets everything that was written for it, even while it is still sending."""

from __future__ import annotations

import asyncio
import socket

from wsproto.connection import Connection, ConnectionType
from wsproto.events import CloseConnection, TextMessage

from raftkv.rpc.grpc.server_connection import DRAIN_ROUND_TRIP_S
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import DATA, END_HEADERS, END_STREAM, HEADERS, PREFACE, frame
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.rpc.limits import DEFAULT_LIMITS, Limits
from raftkv.rpc.listener import HOUSEKEEPING_S, Listener
from tests.support.async_waiting import until
from tests.unit.rpc.kit import EchoService, Peer, bound_socket, message, plain_block, request, run
from tests.unit.rpc.test_http_streams import UPGRADE

SIZE = 1_000_000
OPENING = PREFACE + frames.settings({4: 2**31 - 1}) + frames.SETTINGS_ACK + frames.window_update(0, 2**30)
ASK = frame(HEADERS, END_HEADERS, 1, plain_block(request("/test.Echo/Size")))
ASK += frame(DATA, END_STREAM, 1, message(b"%d" % SIZE))
PONG = frames.ping(b"draining", ack=True)


def test_a_slow_client_gets_the_end_of_its_answer_while_the_server_leaves() -> None:
    async def main() -> None:
        listener = Listener(asyncio.get_running_loop(), EchoService().routes)
        sock, port = bound_socket()
        await listener.start(sock)
        reader, writer = await asyncio.open_connection("127.0.0.1", port, limit=1)
        writer.write(OPENING + ASK)
        await until(lambda: listener.stats.bytes_sent > SIZE)
        drained = listener.drain()
        writer.write(PONG)
        await asyncio.sleep(0.1)
        for _ in range(10):  # clients open their window while they read
            writer.write(frames.window_update(0, 1))
            await asyncio.sleep(0.01)
        assert len(await reader.read()) > SIZE
        assert not drained.done()
        writer.close()
        await drained

    run(main)


def test_a_client_that_does_not_close_its_side_is_closed() -> None:
    async def main() -> None:
        listener = Listener(asyncio.get_running_loop(), EchoService().routes, None, Limits(handshake_timeout_s=0.5))
        sock, port = bound_socket()
        await listener.start(sock)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(OPENING + ASK + frames.goaway(0, 0))
        assert len(await reader.read()) > SIZE
        await until(lambda: listener.connections == 0, frame_timeout_s=5.0)
        writer.close()
        listener.close()

    run(main)


def test_a_leaving_server_does_not_wait_for_clients_that_read_nothing() -> None:
    """Such as a program that keeps a connection for its next call, and is busy with something else."""

    async def main() -> None:
        listener = Listener(asyncio.get_running_loop(), EchoService().routes)
        sock, port = bound_socket()
        await listener.start(sock)
        reader, writer = await asyncio.open_connection("127.0.0.1", port)
        writer.write(OPENING + ASK)
        await reader.readexactly(SIZE)
        async with asyncio.timeout(0.8 * DEFAULT_LIMITS.drain_timeout_s):
            await listener.drain()
        writer.close()

    run(main)


def test_a_client_that_was_busy_gets_an_answer_that_is_still_on_the_way() -> None:
    """Its machine has room for only a part of the answer."""

    async def main() -> None:
        listener = Listener(asyncio.get_running_loop(), EchoService().routes)
        sock, port = bound_socket()
        await listener.start(sock)
        small = socket.socket()
        small.setsockopt(socket.SOL_SOCKET, socket.SO_RCVBUF, 4096)
        small.connect(("127.0.0.1", port))
        reader, writer = await asyncio.open_connection(sock=small, limit=1)
        size = 400_000
        writer.write(OPENING + frame(HEADERS, END_HEADERS, 1, plain_block(request("/test.Echo/Size"))))
        writer.write(frame(DATA, END_STREAM, 1, message(b"%d" % size)))
        await until(lambda: listener.stats.bytes_sent > size)
        drained = listener.drain()
        await asyncio.sleep(DRAIN_ROUND_TRIP_S + 2 * HOUSEKEEPING_S)
        received = 0
        while data := await reader.read(size):
            received += len(data)
            writer.write(frames.window_update(0, 1))
        assert received > size
        writer.close()
        await drained

    run(main)


def test_a_websocket_may_end_while_the_client_sends() -> None:
    def reject(exchange: HttpExchange) -> None:
        def on_text(_text: str) -> None:
            exchange.send(b"not so fast")
            exchange.finish()

        exchange.open_socket(None, on_text)

    async def main() -> None:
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
        said, closing = client.events()
        assert isinstance(said, TextMessage)
        assert said.data == "not so fast"
        assert isinstance(closing, CloseConnection)
        writer.close()
        await listener.drain()

    run(main)


def test_an_error_reaches_a_client_that_reads_slowly_while_the_server_leaves() -> None:
    peer = Peer()
    peer.connection.pause()
    peer.call(1, b"05no", "/test.Echo/Fail")
    peer.connection.drain(peer.now)
    peer.send(PONG)
    assert not peer.connection.finished
    peer.connection.resume()
    assert peer.replies()[1][0][b"grpc-message"] == b"no"
    assert peer.connection.finished
