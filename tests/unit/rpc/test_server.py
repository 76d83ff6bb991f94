"""The same service on the native server and on grpcio's, called by a stock grpcio client."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Awaitable
from contextlib import suppress
from typing import Any

import grpc
import pytest

from raftkv.rpc.codes import Code
from raftkv.rpc.limits import Limits
from tests.support.async_waiting import until
from tests.support.patience import EXPIRES_S, PATIENCE_S
from tests.unit.rpc.kit import EchoService, Server

LIMITS = Limits()
NATIVE_ONLY = pytest.mark.parametrize("kind", ["native"])


@pytest.fixture(params=["native", "grpcio"])
def kind(request: pytest.FixtureRequest) -> str:
    return request.param


@pytest.fixture
async def channel(server: Server) -> AsyncIterator[grpc.aio.Channel]:
    options = [("grpc.max_receive_message_length", -1), ("grpc.max_send_message_length", -1)]
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}", options) as opened:
        yield opened


async def error_of(call: Awaitable[object]) -> tuple[grpc.StatusCode, str]:
    with pytest.raises(grpc.aio.AioRpcError) as caught:
        await call
    return caught.value.code(), caught.value.details()


async def test_concurrent_unary_calls(server: Server, channel: grpc.aio.Channel) -> None:
    unary = channel.unary_unary("/test.Echo/Unary")
    bodies = [b"%d" % n * n for n in range(200)]
    assert await asyncio.gather(*[unary(body) for body in bodies]) == bodies

    def counts() -> tuple[int, ...]:
        found = server.stats.of_method(b"/test.Echo/Unary")
        return found.started, found.received, found.sent, found.handled[0]

    await until(lambda: counts() == (200, 200, 200, 200))


async def test_big_messages_both_ways(channel: grpc.aio.Channel) -> None:
    body = bytes(range(256)) * 8000
    assert await channel.unary_unary("/test.Echo/Unary")(body) == body
    size = 20_000_000
    assert await channel.unary_unary("/test.Echo/Size")(b"%d" % size) == bytes(size)


async def test_lim_03_a_message_above_the_limit_is_rejected(channel: grpc.aio.Channel) -> None:
    code, text = await error_of(channel.unary_unary("/test.Echo/Unary")(bytes(LIMITS.max_message_bytes + 1)))
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
    assert "received message larger than max" in text.lower()
    exact = bytes(LIMITS.max_message_bytes)
    assert await channel.unary_unary("/test.Echo/Unary")(exact) == exact


@pytest.mark.parametrize("text", ["etcdserver: no leader", "", "50% of ключ\n\x01 ünïcode 鍵", "a" * 5000])
async def test_errors_carry_code_and_text(channel: grpc.aio.Channel, text: str) -> None:
    for number in (1, 3, 5, 8, 9, 14, 16):
        code, details = await error_of(channel.unary_unary("/test.Echo/Fail")(b"%02d" % number + text.encode()))
        assert code.value[0] == number
        assert details == text


async def test_er_05_unknown_service_and_method(channel: grpc.aio.Channel, service: EchoService) -> None:
    for path, text in (
        ("/no.Such/Thing", "unknown service no.Such"),
        ("/test.Echo/Nothing", "unknown method Nothing for service test.Echo"),
    ):
        assert await error_of(channel.unary_unary(path)(b"")) == (grpc.StatusCode.UNIMPLEMENTED, text)


async def test_a_handler_that_raises_fails_only_its_call(server: Server, channel: grpc.aio.Channel) -> None:
    code, _ = await error_of(channel.unary_unary("/test.Echo/Raise")(b""))
    assert code is grpc.StatusCode.INTERNAL
    assert server.stats.handler_errors == 1
    assert await channel.unary_unary("/test.Echo/Unary")(b"x") == b"x"


async def test_py_03_metadata(channel: grpc.aio.Channel) -> None:
    metadata = (("token", "abc"), ("hasleader", "true"), ("raw-bin", b"bin"), ("token", "second"))
    reply = await channel.unary_unary("/test.Echo/Meta")(b"token,hasleader,missing", metadata=metadata)
    assert reply == b"['abc', 'true', None]"


async def test_each_call_has_its_own_identity(channel: grpc.aio.Channel, service: EchoService) -> None:
    """`Call.identity` is None at first, even if another call on the connection had one."""
    for caller in ("alice", "bob"):
        waiting = channel.unary_unary("/test.Echo/Hold")(b"x")
        await until(lambda: bool(service.held))
        call, _ = service.held.pop()
        assert call.identity is None
        call.identity = caller
        assert call.identity == caller
        call.reply(b"y")
        assert await waiting == b"y"


async def test_er_04_deadline(channel: grpc.aio.Channel, service: EchoService) -> None:
    timeout_s = EXPIRES_S
    while not service.held:  # on a busy machine a call may expire before it arrives
        code, _ = await error_of(channel.unary_unary("/test.Echo/Hold")(b"", timeout=timeout_s))
        assert code is grpc.StatusCode.DEADLINE_EXCEEDED
        timeout_s *= 2
    await until(lambda: service.held[0][0].cancelled)
    assert service.held[0][0].deadline is not None
    service.held[0][0].reply(b"nobody waits for this")
    assert await channel.unary_unary("/test.Echo/Unary")(b"x", timeout=PATIENCE_S) == b"x"


async def test_py_04_cancelling_frees_the_call_immediately(channel: grpc.aio.Channel, service: EchoService) -> None:
    held = channel.unary_unary("/test.Echo/Hold")(b"")
    stream = channel.stream_stream("/test.Echo/Bidi")()
    await stream.write(b"x")
    assert await stream.read() == b"x"
    await until(lambda: bool(service.held))
    held.cancel()
    stream.cancel()
    await until(lambda: service.held[0][0].cancelled and service.streams[0].closed == 1)


async def test_bidi_stream(channel: grpc.aio.Channel, service: EchoService) -> None:
    bodies = [b"a", b"", b"c" * 100_000, *(b"%d" % n for n in range(100))]

    async def send() -> AsyncIterator[bytes]:
        for body in bodies:
            yield body

    assert [body async for body in channel.stream_stream("/test.Echo/Bidi")(send())] == bodies
    assert service.streams[0].half_closed
    await until(lambda: service.streams[0].closed == 1)


async def test_server_stream(channel: grpc.aio.Channel) -> None:
    replies = [body async for body in channel.unary_stream("/test.Echo/Count")(b"500")]
    assert replies == [b"%d" % n for n in range(500)]


async def test_stream_failed_by_the_server_carries_its_status(channel: grpc.aio.Channel, service: EchoService) -> None:
    stream = channel.stream_stream("/test.Echo/Bidi")()
    await stream.write(b"x")
    await stream.read()
    service.streams[0].call.send(b"last words")
    service.streams[0].call.fail(Code.UNAVAILABLE, "etcdserver: no leader")
    assert service.streams[0].closed == 1
    assert await stream.read() == b"last words"
    assert await error_of(stream.read()) == (grpc.StatusCode.UNAVAILABLE, "etcdserver: no leader")


async def test_gzip_requests_are_accepted(channel: grpc.aio.Channel) -> None:
    """The size limit applies to the decompressed message."""
    unary, gzip = channel.unary_unary("/test.Echo/Unary"), grpc.Compression.Gzip
    body = b"compress me " * 10_000
    for compression in (gzip, grpc.Compression.NoCompression, gzip):
        assert await unary(body, compression=compression) == body
    code, _ = await error_of(unary(bytes(LIMITS.max_message_bytes + 1), compression=gzip))
    assert code is grpc.StatusCode.RESOURCE_EXHAUSTED
    stream = channel.stream_stream("/test.Echo/Bidi")(iter([body, body]), compression=gzip)
    assert [each async for each in stream] == [body, body]


async def test_py_05_messages_for_a_slow_reader_are_bounded(channel: grpc.aio.Channel, service: EchoService) -> None:
    stream = channel.stream_stream("/test.Echo/Bidi")()
    await stream.write(b"x")
    assert await stream.read() == b"x"
    ours = service.streams[0]
    body = bytes(10_000)
    sent = 0
    # All in one loop iteration, so that nothing is sent meanwhile.
    while ours.call.send(body):
        sent += 1
    sent += 1
    assert ours.call.queued_bytes <= LIMITS.stream_high_bytes + len(body) + 5
    for _ in range(sent):
        assert await stream.read() == body
    await until(lambda: ours.writable == 1)
    await stream.done_writing()
    assert await stream.read() is grpc.aio.EOF


@NATIVE_ONLY
async def test_connection_loss_closes_streams_once(server: Server, service: EchoService) -> None:
    async with grpc.aio.insecure_channel(f"127.0.0.1:{server.port}") as channel:
        stream = channel.stream_stream("/test.Echo/Bidi")()
        await stream.write(b"x")
        await stream.read()
        server.listener.close()
        await until(lambda: service.streams[0].closed == 1)
        assert await stream.code() is grpc.StatusCode.UNAVAILABLE
    assert service.streams[0].call.cancelled
    assert server.stats.connections_closed == 1


@pytest.mark.parametrize("limits", [Limits(max_connections=1)])
@NATIVE_ONLY
async def test_connections_beyond_the_limit_are_closed(server: Server) -> None:
    _, first = await asyncio.open_connection("127.0.0.1", server.port)
    await until(lambda: server.listener.connections == 1)
    reader, second = await asyncio.open_connection("127.0.0.1", server.port)
    with suppress(ConnectionError):
        assert await reader.read() == b""
    assert server.stats.connections_refused == 1
    for writer in (first, second):
        writer.close()
    await until(lambda: server.listener.connections == 0)


async def test_when_closed_is_called_once_unless_the_call_succeeds(
    channel: grpc.aio.Channel, service: EchoService
) -> None:
    """Whether the call is cancelled, fails, or was already over before `when_closed`."""
    hold = channel.unary_unary("/test.Echo/Hold")
    ended: list[str] = []

    async def held(name: str) -> tuple[Any, Any]:
        service.held.clear()
        call = hold(b"")
        await until(lambda: bool(service.held))
        server_call, _ = service.held[-1]
        server_call.when_closed(lambda: ended.append(name))
        return call, server_call

    cancelled, server_call = await held("cancelled")
    cancelled.cancel()
    await until(lambda: "cancelled" in ended)
    server_call.when_closed(lambda: ended.append("already over"))
    failed, server_call = await held("failed")
    server_call.fail(Code.NOT_FOUND, "no")
    assert await error_of(failed) == (grpc.StatusCode.NOT_FOUND, "no")
    succeeded, server_call = await held("succeeded")
    server_call.reply(b"yes")
    assert await succeeded == b"yes"
    large, server_call = await held("large")
    server_call.reply(bytes(3_000_000))
    assert len(await large) == 3_000_000
    assert ended == ["cancelled", "already over", "failed"]


async def test_er_04_deadline_of_a_stream(channel: grpc.aio.Channel, service: EchoService) -> None:
    timeout_s = EXPIRES_S
    while not service.streams:  # on a busy machine a call may expire before it arrives
        stream = channel.stream_stream("/test.Echo/Bidi")(timeout=timeout_s)
        assert (await error_of(stream.read()))[0] is grpc.StatusCode.DEADLINE_EXCEEDED
        timeout_s *= 2
    await until(lambda: service.streams[0].closed == 1)


async def test_er_05_an_unknown_method_is_counted_for_streams_too(server: Server, channel: grpc.aio.Channel) -> None:
    stream = channel.stream_stream("/test.Echo/Nothing")()
    assert (await error_of(stream.read()))[0] is grpc.StatusCode.UNIMPLEMENTED
    await until(lambda: server.stats.calls_rejected == 1)
