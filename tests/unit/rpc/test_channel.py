"""The channel against our own server and against grpcio's."""

from __future__ import annotations

import asyncio
import gc
import os
import socket
import struct
import weakref
from collections.abc import AsyncIterator

import pytest

from raftkv.rpc.causes import Cause
from raftkv.rpc.channel import MAX_PENDING_CALLS, Channel, ChannelState
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.http2 import frames
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import Listener
from raftkv.rpc.tls.contexts import client_tls
from raftkv.rpc.tls.settings import TlsSettings
from tests.support.async_waiting import until
from tests.support.fake_dns import LINK_LOCAL, NAME, blackholed_address, resolve_to
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.unit.rpc.kit import FAST_HOUSEKEEPING_S, EchoService, Server, bound_socket

UNARY = b"/test.Echo/Unary"
HOLD = b"/test.Echo/Hold"
BIDI = b"/test.Echo/Bidi"
BOTH_SERVERS = pytest.mark.parametrize("kind", ["native", "grpcio"])


class Receiver:
    def __init__(self) -> None:
        self.messages: list[bytes] = []
        self.closed: list[tuple[Code, str]] = []
        self.writable = 0

    def on_message(self, message: bytes) -> None:
        self.messages.append(message)

    def on_writable(self) -> None:
        self.writable += 1

    def on_closed(self, code: Code, text: str) -> None:
        self.closed.append((code, text))


@pytest.fixture
async def channel(server: Server) -> AsyncIterator[Channel]:
    opened = Channel(asyncio.get_running_loop(), "127.0.0.1", server.port)
    yield opened
    opened.close()


@BOTH_SERVERS
async def test_many_calls_on_one_connection(channel: Channel) -> None:
    bodies = [b"%d" % n * n for n in range(300)]
    assert await asyncio.gather(*[channel.unary_future(UNARY, body, PATIENCE_S) for body in bodies]) == bodies
    assert channel.state is ChannelState.READY


@BOTH_SERVERS
async def test_callbacks_get_their_context(channel: Channel) -> None:
    done: list[object] = []
    channel.unary(UNARY, b"x", lambda *args: done.append(args), "ctx")
    await until(lambda: bool(done))
    assert done == [("ctx", Code.OK, "", b"x")]


@pytest.mark.sources
@pytest.mark.usefixtures("fast_housekeeping")
async def test_many_streams_may_finish_together(
    channel: Channel, service: EchoService, monkeypatch: pytest.MonkeyPatch
) -> None:
    receivers = [Receiver() for _ in range(5000)]
    for receiver in receivers:
        channel.stream(BIDI, receiver)
    held = channel.unary_future(HOLD, b"")
    await until(lambda: bool(service.held))
    await asyncio.sleep(2 * FAST_HOUSEKEEPING_S)  # both sides count their open streams at each tick
    for module in ("channel", "listener"):  # the allowance lasts two ticks, and these are 20 times too fast
        monkeypatch.setattr(f"raftkv.rpc.{module}.HOUSEKEEPING_S", 60.0)
    await asyncio.sleep(2 * FAST_HOUSEKEEPING_S)
    for stream in service.streams:
        stream.call.finish()
    await until(lambda: all(receiver.closed for receiver in receivers))
    assert {receiver.closed[0][0] for receiver in receivers} == {Code.OK}
    await channel.unary_future(UNARY, b"")
    service.held[0][0].reply(b"still here")
    assert await held == b"still here"


@pytest.mark.parametrize("limits", [Limits(max_concurrent_streams=3)])
async def test_calls_wait_for_a_free_stream(channel: Channel) -> None:
    # grpcio's server also counts streams that it has just finished, and rejects some of these calls.
    calls = [channel.unary_future(UNARY, b"%d" % n) for n in range(50)]
    assert await asyncio.gather(*calls) == [b"%d" % n for n in range(50)]


@pytest.mark.parametrize("limits", [Limits(max_concurrent_streams=1)])
async def test_cancelled_pending_calls_do_not_count_towards_the_limit(channel: Channel, service: EchoService) -> None:
    held = channel.unary_future(HOLD, b"")
    await until(lambda: bool(service.held))
    for _ in range(MAX_PENDING_CALLS):
        channel.unary(UNARY, b"", lambda *_: None).cancel()
    waiting = channel.unary_future(UNARY, b"patient")
    await asyncio.sleep(0.01)
    service.held[0][0].reply(b"")
    await held
    assert await waiting == b"patient"


@BOTH_SERVERS
async def test_big_messages(channel: Channel) -> None:
    body = bytes(range(256)) * 8000
    assert await channel.unary_future(UNARY, body) == body
    assert len(await channel.unary_future(b"/test.Echo/Size", b"20000000")) == 20_000_000


@BOTH_SERVERS
async def test_errors_metadata_and_deadlines(channel: Channel, service: EchoService) -> None:
    with pytest.raises(RpcError) as caught:
        await channel.unary_future(b"/test.Echo/Fail", "09né %41\n".encode())
    assert (caught.value.code, caught.value.text) == (Code.FAILED_PRECONDITION, "né %41\n")
    metadata = (("token", "t"), ("hasleader", "true"))
    reply = await channel.unary_future(b"/test.Echo/Meta", b"token,hasleader", metadata=metadata)
    assert reply == b"['t', 'true']"
    timeout_s = EXPIRES_S
    while not service.held:  # on a busy machine a call may expire before it arrives
        with pytest.raises(RpcError) as caught:
            await channel.unary_future(HOLD, b"", timeout_s)
        timeout_s *= 2
    # Either side may notice first, and grpcio's server has its own text.
    assert caught.value.code is Code.DEADLINE_EXCEEDED
    assert caught.value.text.lower() in ("context deadline exceeded", "deadline exceeded")
    await until(lambda: service.held[0][0].cancelled)
    with pytest.raises(RpcError) as caught:
        await channel.unary_future(b"/test.Echo/Nothing", b"")
    assert caught.value.code is Code.UNIMPLEMENTED


@BOTH_SERVERS
async def test_cancellation_reaches_the_server(channel: Channel, service: EchoService) -> None:
    future = channel.unary_future(HOLD, b"x")
    await until(lambda: bool(service.held))
    future.cancel()
    await until(lambda: service.held[0][0].cancelled)


@BOTH_SERVERS
async def test_streams(channel: Channel) -> None:
    receiver = Receiver()
    stream = channel.stream(BIDI, receiver)
    bodies = [b"early", b"", b"z" * 50_000, *(b"%d" % n for n in range(50))]
    for body in bodies:
        stream.send(body)
    await until(lambda: len(receiver.messages) == len(bodies))
    stream.half_close()
    await until(lambda: bool(receiver.closed))
    assert receiver.messages == bodies
    assert receiver.closed == [(Code.OK, "")]
    counted = Receiver()
    one = channel.stream(b"/test.Echo/Count", counted)
    one.send(b"3")
    one.half_close()
    await until(lambda: bool(counted.closed))
    assert counted.messages == [b"0", b"1", b"2"]


@BOTH_SERVERS
async def test_stream_pauses_at_the_high_watermark(channel: Channel) -> None:
    receiver = Receiver()
    stream = channel.stream(BIDI, receiver)
    sent = 1
    while stream.send(bytes(30_000)):
        sent += 1
    await until(lambda: receiver.writable > 0)
    stream.half_close()
    await until(lambda: bool(receiver.closed))
    assert receiver.closed == [(Code.OK, "")]
    assert len(receiver.messages) == sent


@BOTH_SERVERS
async def test_receiver_applies_backpressure(channel: Channel) -> None:
    receiver = Receiver()
    call = channel.stream(BIDI, receiver)
    call.pause_reading()
    message, count = bytes(100_000), 50
    for _ in range(count):
        call.send(message)
    window = channel.limits.recv_window_bytes
    await until(lambda: call.id and call.recv_window < len(message))
    assert len(receiver.messages) * len(message) <= window
    call.resume_reading()
    await until(lambda: len(receiver.messages) == count)
    call.cancel()


async def test_connection_refused() -> None:
    sock, port = bound_socket()  # not listening
    channel = Channel(asyncio.get_running_loop(), "127.0.0.1", port, backoff_first_s=PATIENCE_S)
    for _ in range(2):
        with pytest.raises(RpcError) as caught:
            await channel.unary_future(UNARY, b"")
        assert caught.value.code is Code.UNAVAILABLE
        assert caught.value.text.startswith("there is no connection available")
    assert channel.state is ChannelState.BACKING_OFF
    channel.close()
    with pytest.raises(RpcError) as caught:
        await channel.unary_future(UNARY, b"")
    assert caught.value.code is Code.CANCELLED
    sock.close()


async def test_name_is_reachable_although_one_address_is_blackholed(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    loop = asyncio.get_running_loop()
    connect, now = loop.create_connection, loop.time

    async def connect_after_half_of_the_timeout(*arguments: object) -> object:
        """The clock jumps once, at the first address, so that no real timeout decides."""
        monkeypatch.setattr(loop, "time", lambda: now() + PATIENCE_S)
        return await connect(*arguments)

    monkeypatch.setattr(loop, "create_connection", connect_after_half_of_the_timeout)
    with blackholed_address() as blackholed:
        resolve_to(monkeypatch, [blackholed, ("127.0.0.1", server.port)])
        channel = Channel(loop, NAME, server.port, connect_timeout_s=2 * PATIENCE_S)
        assert await channel.unary_future(UNARY, b"a", 2 * PATIENCE_S) == b"a"
    channel.close()


async def test_only_a_channel_that_allows_it_uses_a_stale_address(
    server: Server, monkeypatch: pytest.MonkeyPatch
) -> None:
    def fail(*_: object, **__: object) -> None:
        raise socket.gaierror(socket.EAI_AGAIN, "Temporary failure in name resolution")

    resolve_to(monkeypatch, [("127.0.0.1", server.port)])
    for _ in range(2):
        channel = Channel(asyncio.get_running_loop(), NAME, server.port, allow_stale=True)
        assert await channel.unary_future(UNARY, b"a", PATIENCE_S) == b"a"
        channel.close()
        monkeypatch.setattr(socket, "getaddrinfo", fail)
    channel = Channel(asyncio.get_running_loop(), NAME, server.port)
    with pytest.raises(RpcError, match="name resolution"):
        await channel.unary_future(UNARY, b"a", PATIENCE_S)
    channel.close()


@pytest.mark.parametrize("is_tls", [False, True])
@pytest.mark.parametrize("ending", ["close", "reset", "silence"])
async def test_proxy_that_closes_unanswered_counts_as_refusing(ending: str, is_tls: bool) -> None:
    class Proxy(asyncio.Protocol):
        def connection_made(self, transport) -> None:
            accepted.append(transport)
            if ending == "reset":
                transport.get_extra_info("socket").setsockopt(
                    socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                )
                transport.abort()
            elif ending == "close":
                transport.write_eof()

    loop, accepted = asyncio.get_running_loop(), []
    async with await loop.create_server(Proxy, "127.0.0.1", 0) as proxy:
        tls, timeout_s = client_tls(TlsSettings()) if is_tls else None, 0.1 if ending == "silence" else 60.0
        channel = Channel(loop, *proxy.sockets[0].getsockname(), tls=tls, connect_timeout_s=timeout_s)
        with pytest.raises(RpcError) as raised:
            await channel.unary_future(UNARY, b"a")
        assert channel.refused is (ending != "silence")
        assert raised.value.cause is not Cause.NONE
        assert not raised.value.cause.is_tls_failure
        assert (raised.value.cause is Cause.TIMED_OUT) is (ending == "silence")
        channel.close()
        for each in accepted:
            each.close()


async def test_a_name_may_have_a_link_local_address(monkeypatch: pytest.MonkeyPatch) -> None:
    loop = asyncio.get_running_loop()
    tried = []

    async def connect(_make: object, host: str, port: int) -> None:
        tried.append((host, port))
        raise OSError("not in this test")

    monkeypatch.setattr(loop, "create_connection", connect)
    resolve_to(monkeypatch, [LINK_LOCAL])
    channel = Channel(loop, NAME, 5)
    with pytest.raises(RpcError, match="not in this test"):
        await channel.unary_future(UNARY, b"a", PATIENCE_S)
    assert tried == [("fe80::1%lo", 5)]
    channel.close()


async def test_reconnects_and_marks_calls_that_may_have_been_executed(server: Server, service: EchoService) -> None:
    loop = asyncio.get_running_loop()
    channel = Channel(loop, "127.0.0.1", server.port, backoff_first_s=0.01)
    held = channel.unary_future(HOLD, b"")
    await until(lambda: bool(service.held))
    server.listener.close()
    with pytest.raises(RpcError) as caught:
        await held
    assert caught.value.code is Code.UNAVAILABLE
    assert "there is no" not in caught.value.text
    again = Listener(loop, service.routes)
    sock, _ = bound_socket(server.port)
    await again.start(sock)
    await until(lambda: channel.state is not ChannelState.BACKING_OFF)
    assert await channel.unary_future(UNARY, b"back") == b"back"
    channel.close()
    await again.drain()


async def test_draining_server_finishes_open_calls(server: Server, service: EchoService) -> None:
    loop = asyncio.get_running_loop()
    channel = Channel(loop, "127.0.0.1", server.port)
    held = channel.unary_future(HOLD, b"")
    await until(lambda: bool(service.held))
    drained = server.listener.drain()
    await until(lambda: channel.state is ChannelState.IDLE)
    assert not drained.done()
    service.held[0][0].reply(b"done")
    assert await held == b"done"
    await drained
    channel.close()


async def test_closing_the_channel_cancels_its_calls(server: Server, service: EchoService) -> None:
    loop = asyncio.get_running_loop()
    channel = Channel(loop, "127.0.0.1", server.port)
    receiver = Receiver()
    channel.stream(BIDI, receiver)
    held = channel.unary_future(HOLD, b"")
    await until(lambda: bool(service.held))
    channel.close()
    assert receiver.closed == [(Code.CANCELLED, "grpc: the client connection is closing")]
    with pytest.raises(RpcError):
        await held
    await until(lambda: server.listener.connections == 0)
    assert service.streams[0].closed == 1


async def end(server: asyncio.Server, writers: list[asyncio.StreamWriter]) -> None:
    server.close()
    for writer in writers:
        writer.transport.abort()
    await asyncio.sleep(0.01)  # until the sockets are closed


@pytest.mark.usefixtures("fast_housekeeping")
async def test_channel_disconnects_from_a_server_that_stops_reading() -> None:
    """Like a suspended process: its kernel still acknowledges probes, but accepts no more data."""

    def open_files() -> int:
        return len(os.listdir("/proc/self/fd"))

    writers: list[asyncio.StreamWriter] = []

    def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 2**31 - 1}) + frames.SETTINGS_ACK)
        writer.write(frames.window_update(0, 2**30))
        writers.append(writer)

    server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=1)
    port = server.sockets[0].getsockname()[1]
    limits = Limits(keepalive_interval_s=0.5, keepalive_timeout_s=0.1, handshake_timeout_s=1.0)
    channel = Channel(asyncio.get_running_loop(), "127.0.0.1", port, limits=limits)
    call = channel.unary_future(UNARY, bytes(20_000_000))
    await until(lambda: channel.state is ChannelState.READY)
    before = open_files()
    with pytest.raises(RpcError) as caught:
        await call
    assert caught.value.code is Code.UNAVAILABLE
    await until(lambda: open_files() < before)
    channel.close()
    await end(server, writers)


async def test_waiting_calls_start_when_the_server_allows_more_streams() -> None:
    writers: list[asyncio.StreamWriter] = []
    opened = bytearray()

    async def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        writer.write(frames.settings({frames.SETTINGS_MAX_CONCURRENT_STREAMS: 0}) + frames.SETTINGS_ACK)
        writers.append(writer)
        while data := await reader.read(65536):
            opened.extend(data)

    server = await asyncio.start_server(serve, "127.0.0.1", 0)
    channel = Channel(asyncio.get_running_loop(), "127.0.0.1", server.sockets[0].getsockname()[1])
    call = channel.unary(UNARY, b"the request", lambda *_: None)
    await until(lambda: channel.state is ChannelState.READY)
    writers[0].write(frames.settings({frames.SETTINGS_MAX_CONCURRENT_STREAMS: 1}))
    await until(lambda: b"the request" in opened)
    call.cancel()
    channel.close()
    await end(server, writers)


async def test_a_finished_future_is_freed_without_the_collector(channel: Channel) -> None:
    """It holds the response, which may be a chunk of a snapshot."""
    gc.disable()
    try:
        future = channel.unary_future(UNARY, b"x", PATIENCE_S)
        await future
        reference = weakref.ref(future)
        del future
        await channel.unary_future(UNARY, b"x", PATIENCE_S)
        assert reference() is None
    finally:
        gc.enable()
