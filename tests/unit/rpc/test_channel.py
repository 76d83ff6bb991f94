"""The channel against our own server and against grpcio's."""

from __future__ import annotations

import asyncio
import os
import socket
from collections.abc import Awaitable, Callable

import pytest

from raftkv.rpc.channel import MAX_PENDING_CALLS, Channel, ChannelState
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.grpcio.server import GrpcioServer
from raftkv.rpc.http2 import frames
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import Listener
from tests.support.async_waiting import until
from tests.support.fake_dns import LINK_LOCAL, NAME, blackholed_address, resolve_to
from tests.unit.rpc.kit import EchoService, bound_socket, run

UNARY = b"/test.Echo/Unary"
HOLD = b"/test.Echo/Hold"
BIDI = b"/test.Echo/Bidi"

Scenario = Callable[[Channel, EchoService], Awaitable[None]]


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


@pytest.fixture(params=["native", "grpcio"])
def serve(request: pytest.FixtureRequest) -> Callable[..., None]:
    def with_server(scenario: Scenario, limits: Limits = Limits()) -> None:  # noqa: B008 - immutable
        async def main() -> None:
            service = EchoService()
            loop = asyncio.get_running_loop()
            if request.param == "native":
                listener = Listener(loop, service.routes, None, limits)
                sock, port = bound_socket()
                await listener.start(sock)
            else:
                server = GrpcioServer(service.routes, limits)
                port = server.add_port("127.0.0.1:0")
                await server.start()
            channel = Channel(loop, "127.0.0.1", port)
            try:
                await scenario(channel, service)
            finally:
                channel.close()
                await (listener.drain() if request.param == "native" else server.close())

        run(main)

    return with_server


def test_many_calls_on_one_connection(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        bodies = [b"%d" % n * n for n in range(300)]
        assert await asyncio.gather(*[channel.unary_future(UNARY, body, 5.0) for body in bodies]) == bodies
        assert channel.state is ChannelState.READY

    serve(scenario)


def test_callbacks_get_their_context(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        done: list[object] = []
        channel.unary(UNARY, b"x", lambda *args: done.append(args), "ctx")
        await until(lambda: bool(done))
        assert done == [("ctx", Code.OK, "", b"x")]

    serve(scenario)


def test_a_single_call_is_written_at_once(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        done: list[bytes] = []

        def call(body: bytes) -> int:
            """How many bytes were written before the caller goes on."""
            before = channel.stats.bytes_sent
            channel.unary_now(UNARY, body, lambda _ctx, _code, _text, response: done.append(response), None, 5.0, ())
            return channel.stats.bytes_sent - before

        assert call(b"not connected yet") == 0
        await until(lambda: len(done) == 1)
        assert call(b"alone") > 0
        assert call(b"beside another") == 0
        await until(lambda: len(done) == 3)
        assert set(done) == {b"not connected yet", b"alone", b"beside another"}  # servers may answer in any order

    serve(scenario)


@pytest.mark.parametrize("serve", ["native"], indirect=True)
def test_many_streams_may_end_together(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        receivers = [Receiver() for _ in range(5000)]
        for receiver in receivers:
            channel.stream(BIDI, receiver)
        held = channel.unary_future(HOLD, b"")
        await until(lambda: bool(service.held))
        await asyncio.sleep(1.5)  # both sides look at their connections once a second
        for stream in service.streams:
            stream.call.finish()
        await until(lambda: all(receiver.closed for receiver in receivers))
        assert {receiver.closed[0][0] for receiver in receivers} == {Code.OK}
        await channel.unary_future(UNARY, b"")
        service.held[0][0].reply(b"still here")
        assert await held == b"still here"

    serve(scenario)


@pytest.mark.parametrize("serve", ["native"], indirect=True)
def test_calls_wait_for_a_free_stream(serve: Callable[..., None]) -> None:
    # grpcio's server also counts streams that it has just ended, and refuses some of these calls.
    async def scenario(channel: Channel, service: EchoService) -> None:
        calls = [channel.unary_future(UNARY, b"%d" % n) for n in range(50)]
        assert await asyncio.gather(*calls) == [b"%d" % n for n in range(50)]

    serve(scenario, Limits(max_concurrent_streams=3))


@pytest.mark.parametrize("serve", ["native"], indirect=True)
def test_calls_that_were_given_up_while_they_waited_do_not_count(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        held = channel.unary_future(HOLD, b"")
        await until(lambda: bool(service.held))
        for _ in range(MAX_PENDING_CALLS):
            channel.unary(UNARY, b"", lambda *_: None).cancel()
        waiting = channel.unary_future(UNARY, b"patient")
        await asyncio.sleep(0.01)
        service.held[0][0].reply(b"")
        await held
        assert await waiting == b"patient"

    serve(scenario, Limits(max_concurrent_streams=1))


def test_big_messages(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        body = bytes(range(256)) * 8000
        assert await channel.unary_future(UNARY, body) == body
        assert len(await channel.unary_future(b"/test.Echo/Size", b"20000000")) == 20_000_000

    serve(scenario)


def test_errors_metadata_and_deadlines(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        with pytest.raises(RpcError) as caught:
            await channel.unary_future(b"/test.Echo/Fail", "09né %41\n".encode())
        assert (caught.value.code, caught.value.text) == (Code.FAILED_PRECONDITION, "né %41\n")
        metadata = (("token", "t"), ("x-bin", b"bytes"))
        reply = await channel.unary_future(b"/test.Echo/Meta", b"token,x-bin", metadata=metadata)
        assert reply == b"['t', 'bytes']"
        with pytest.raises(RpcError) as caught:
            await channel.unary_future(HOLD, b"", 0.05)
        # Either side may notice first, and grpcio's server has its own text.
        assert caught.value.code is Code.DEADLINE_EXCEEDED
        assert caught.value.text.lower() in ("context deadline exceeded", "deadline exceeded")
        await until(lambda: service.held[0][0].cancelled)
        with pytest.raises(RpcError) as caught:
            await channel.unary_future(b"/test.Echo/Nothing", b"")
        assert caught.value.code is Code.UNIMPLEMENTED

    serve(scenario)


def test_cancelling_tells_the_server(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
        future = channel.unary_future(HOLD, b"x")
        await until(lambda: bool(service.held))
        future.cancel()
        await until(lambda: service.held[0][0].cancelled)

    serve(scenario)


def test_streams(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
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

    serve(scenario)


def test_a_stream_pauses_at_the_high_mark(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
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

    serve(scenario)


def test_a_receiver_can_hold_the_server_back(serve: Callable[..., None]) -> None:
    async def scenario(channel: Channel, service: EchoService) -> None:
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

    serve(scenario)


def test_connection_refused() -> None:
    async def main() -> None:
        sock, port = bound_socket()
        sock.close()
        states: list[ChannelState] = []
        channel = Channel(
            asyncio.get_running_loop(), "127.0.0.1", port, state_changed=states.append, backoff_first_s=0.02
        )
        for _ in range(2):
            with pytest.raises(RpcError) as caught:
                await channel.unary_future(UNARY, b"")
            assert caught.value.code is Code.UNAVAILABLE
            assert caught.value.text.startswith("there is no connection available")
        assert states[:2] == [ChannelState.CONNECTING, ChannelState.BACKING_OFF]
        channel.close()
        with pytest.raises(RpcError) as caught:
            await channel.unary_future(UNARY, b"")
        assert caught.value.code is Code.CANCELLED

    run(main)


def test_a_name_is_reached_although_one_of_its_addresses_is_cut_off(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        listener = Listener(loop, EchoService().routes)
        sock, port = bound_socket()
        await listener.start(sock)
        with blackholed_address() as cut_off:
            resolve_to(monkeypatch, [cut_off, ("127.0.0.1", port)])
            channel = Channel(loop, NAME, port, connect_timeout_s=1.0)
            assert await channel.unary_future(UNARY, b"a", 10.0) == b"a"
        channel.close()
        await listener.drain()

    run(main)


def test_attempts_to_connect_share_a_lookup_that_takes_long(monkeypatch: pytest.MonkeyPatch) -> None:
    """It cannot be cancelled. Without DNS each attempt would leave one behind, and later ones would wait for them."""

    async def main() -> None:
        loop = asyncio.get_running_loop()
        listener = Listener(loop, EchoService().routes)
        sock, port = bound_socket()
        await listener.start(sock)
        lookups, is_back = [], asyncio.Event()

        async def look_up(host: str, _port: int, **_options: object) -> list[tuple[object, ...]]:
            lookups.append(host)
            await is_back.wait()
            return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port))]

        monkeypatch.setattr(loop, "getaddrinfo", look_up)
        channel = Channel(loop, NAME, port, connect_timeout_s=0.05, backoff_first_s=0.01)
        for _ in range(3):
            with pytest.raises(RpcError, match="timed out"):
                await channel.unary_future(UNARY, b"a", 10.0)
            await until(lambda: channel.state is ChannelState.IDLE)
        assert lookups == [NAME]
        monkeypatch.setattr(channel, "_connect_timeout_s", 10.0)  # a busy machine may need more than 0.05 s
        is_back.set()
        assert await channel.unary_future(UNARY, b"a", 10.0) == b"a"
        channel.close()
        await listener.drain()

    run(main)


def test_a_lookup_that_ends_between_two_attempts_serves_the_next_one(monkeypatch: pytest.MonkeyPatch) -> None:
    """While the first name server is down, each lookup takes as long as an attempt and a little more."""

    async def main() -> None:
        loop = asyncio.get_running_loop()
        listener = Listener(loop, EchoService().routes)
        sock, port = bound_socket()
        await listener.start(sock)
        responses = [loop.create_future() for _ in range(3)]
        lookups = iter(responses)

        async def look_up(_host: str, _port: int, **_options: object) -> object:
            return await next(lookups)

        monkeypatch.setattr(loop, "getaddrinfo", look_up)
        channel = Channel(loop, NAME, port, connect_timeout_s=0.2, backoff_first_s=0.05)
        with pytest.raises(RpcError, match="timed out"):
            await channel.unary_future(UNARY, b"a", 10.0)
        assert channel.state is ChannelState.BACKING_OFF
        responses[0].set_result([(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", ("127.0.0.1", port))])
        await until(lambda: channel.state is ChannelState.IDLE)
        assert await channel.unary_future(UNARY, b"a", 10.0) == b"a"
        channel.close()
        await listener.drain()

    run(main)


def test_a_name_may_have_a_link_local_address(monkeypatch: pytest.MonkeyPatch) -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        tried = []

        async def connect(_make: object, host: str, port: int) -> None:
            tried.append((host, port))
            raise OSError("not in this test")

        monkeypatch.setattr(loop, "create_connection", connect)
        resolve_to(monkeypatch, [LINK_LOCAL])
        channel = Channel(loop, NAME, 5)
        with pytest.raises(RpcError, match="not in this test"):
            await channel.unary_future(UNARY, b"a", 10.0)
        assert tried == [("fe80::1%lo", 5)]
        channel.close()

    run(main)


def test_reconnects_and_tells_which_calls_may_have_been_executed() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        service = EchoService()
        listener = Listener(loop, service.routes)
        sock, port = bound_socket()
        await listener.start(sock)
        channel = Channel(loop, "127.0.0.1", port, backoff_first_s=0.01)
        held = channel.unary_future(HOLD, b"")
        await until(lambda: bool(service.held))
        listener.close()
        with pytest.raises(RpcError) as caught:
            await held
        assert caught.value.code is Code.UNAVAILABLE
        assert "there is no" not in caught.value.text
        again = Listener(loop, service.routes)
        sock, _ = bound_socket(port)
        await again.start(sock)
        await until(lambda: channel.state is not ChannelState.BACKING_OFF)
        assert await channel.unary_future(UNARY, b"back") == b"back"
        channel.close()
        await again.drain()

    run(main)


def test_a_draining_server_answers_open_calls_and_new_ones_use_another_connection() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        service = EchoService()
        listener = Listener(loop, service.routes)
        sock, port = bound_socket()
        await listener.start(sock)
        channel = Channel(loop, "127.0.0.1", port)
        held = channel.unary_future(HOLD, b"")
        await until(lambda: bool(service.held))
        drained = listener.drain()
        await until(lambda: channel.state is ChannelState.IDLE)
        assert not drained.done()
        service.held[0][0].reply(b"answered")
        assert await held == b"answered"
        await drained
        channel.close()

    run(main)


def test_closing_the_channel_cancels_its_calls() -> None:
    async def main() -> None:
        loop = asyncio.get_running_loop()
        service = EchoService()
        listener = Listener(loop, service.routes)
        sock, port = bound_socket()
        await listener.start(sock)
        channel = Channel(loop, "127.0.0.1", port)
        receiver = Receiver()
        channel.stream(BIDI, receiver)
        held = channel.unary_future(HOLD, b"")
        await until(lambda: bool(service.held))
        channel.close()
        assert receiver.closed == [(Code.CANCELLED, "grpc: the client connection is closing")]
        with pytest.raises(RpcError):
            await held
        await until(lambda: listener.connections == 0)
        assert service.streams[0].closed == 1
        listener.close()

    run(main)


async def end(server: asyncio.Server, writers: list[asyncio.StreamWriter]) -> None:
    server.close()
    for writer in writers:
        writer.transport.abort()
    await asyncio.sleep(0.01)  # until the sockets are closed


def test_a_server_that_stops_reading_is_left() -> None:
    """A process that was suspended: its kernel still confirms that it is there, but takes no more data."""

    def open_files() -> int:
        return len(os.listdir("/proc/self/fd"))

    async def main() -> None:
        writers: list[asyncio.StreamWriter] = []

        def serve(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
            writer.write(frames.settings({frames.SETTINGS_INITIAL_WINDOW_SIZE: 2**31 - 1}) + frames.SETTINGS_ACK)
            writer.write(frames.window_update(0, 2**30))
            writers.append(writer)

        server = await asyncio.start_server(serve, "127.0.0.1", 0, limit=1)
        port = server.sockets[0].getsockname()[1]
        limits = Limits(keepalive_interval_s=1.0, keepalive_timeout_s=0.5, handshake_timeout_s=0.5)
        channel = Channel(asyncio.get_running_loop(), "127.0.0.1", port, limits=limits)
        call = channel.unary_future(UNARY, bytes(20_000_000))
        await until(lambda: channel.state is ChannelState.READY)
        before = open_files()
        with pytest.raises(RpcError) as caught:
            await call
        assert caught.value.code is Code.UNAVAILABLE
        await until(lambda: open_files() < before, frame_timeout_s=5.0)
        channel.close()
        await end(server, writers)

    run(main)


def test_waiting_calls_start_when_the_server_allows_more_streams() -> None:
    async def main() -> None:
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
        await until(lambda: b"the request" in opened, frame_timeout_s=2.0)
        call.cancel()
        channel.close()
        await end(server, writers)

    run(main)
