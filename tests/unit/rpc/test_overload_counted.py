"""Output that counts towards a budget is released exactly once, however its call or connection ends."""

from __future__ import annotations

import asyncio
from typing import Any

import pytest

from raftkv.rpc.channel import Channel
from raftkv.rpc.codes import Code
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import DATA, ErrorCode
from raftkv.rpc.http2.in_flight import BytesInFlight
from raftkv.rpc.limits import Limits
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Call, Service, build_routes
from raftkv.scheduler import Scheduler
from tests.support.async_waiting import until
from tests.unit.rpc.kit import (
    Peer,
    bound_socket,
    message,
    plain_block,
    request,
)

PARTS = [b"a" * 50_000, b"b" * 30_000, b"c" * 20_000]
SIZE = sum(map(len, PARTS))
FRAMED = SIZE + 5


class Counter:
    """A budget: adds up what is released."""

    def __init__(self) -> None:
        self.released = 0

    def release(self, size_bytes: int) -> None:
        assert size_bytes > 0
        self.released += size_bytes


def hold(peer: Peer, stream_id: int = 1) -> tuple[Any, Counter]:
    """A call that has a response in parts. The windows admit 65535 bytes of them."""
    peer.call(stream_id, b"", "/test.Echo/Hold")
    call: Any = peer.service.held[-1][0]
    counter = Counter()
    call.reply_in_parts(list(PARTS), counter.release)
    return call, counter


def test_parts_form_one_message_and_are_released_when_the_kernel_has_them() -> None:
    peer = Peer()
    _, counter = hold(peer)
    got = b"".join(payload for kind, _, _, payload in peer.frames() if kind == DATA)
    assert counter.released == 0, "all of it may still be in the transport's buffer"
    peer.connection.outbox.in_flight.settle(40_000)
    assert counter.released == 65535 - 40_000
    peer.connection.outbox.in_flight.settle(0)
    assert counter.released == 65535
    peer.send(frames.window_update(1, 1 << 20) + frames.window_update(0, 1 << 20))
    (fields, rest) = peer.replies()[1]
    assert got + rest == message(b"".join(PARTS))
    assert fields[b"grpc-status"] == b"0"
    peer.connection.outbox.in_flight.settle(0)
    assert counter.released == FRAMED
    assert not peer.connection.outbox._reports
    assert not peer.connection.streams


@pytest.mark.parametrize(
    "end",
    [
        pytest.param(lambda peer: peer.send(frames.rst_stream(1, ErrorCode.CANCEL)), id="cancelled"),
        pytest.param(lambda peer: peer.connection.connection_lost(), id="connection lost"),
        pytest.param(lambda peer: peer.connection.fail(ErrorCode.NO_ERROR, "over"), id="GOAWAY from us"),
        pytest.param(lambda peer: peer.send(frames.frame(99, 0, 0) + frames.ping(b"1", False)), id="protocol error"),
        pytest.param(lambda peer: peer.service.held[0][0].cut_off(), id="cut off"),
    ],
)
@pytest.mark.parametrize("sent", [False, True])
def test_everything_is_released_when_the_call_ends_early(end: Any, sent: bool) -> None:
    """Both the bytes that waited for a window and those in the transport's buffer."""
    peer = Peer()
    _, counter = hold(peer)
    if sent:
        peer.frames()
    end(peer)
    peer.connection.connection_lost()
    assert counter.released == FRAMED
    assert (peer.connection.outbox.queued_bytes, peer.connection.outbox.in_flight.size_bytes) == (0, 0)


def test_large_response_does_not_lock_out_other_calls() -> None:
    """Its budget bounds it, and it may be larger than what a connection may queue."""
    peer = Peer(Limits(max_queued_bytes=10_000))
    hold(peer)
    peer.frames()
    assert peer.connection.outbox.queued_bytes > 10_000
    peer.send(frames.window_update(0, 1000))
    peer.call(3, b"x")
    assert peer.replies()[3][1] == message(b"x")
    assert peer.stats.streams_refused == 0
    peer.send(frames.rst_stream(1, ErrorCode.CANCEL))
    assert peer.connection.outbox.counted_bytes == 0


def test_several_unread_large_responses_are_limited() -> None:
    """The response to a write counts towards the budget, but does not wait for it."""
    peer = Peer(Limits(max_queued_bytes=SIZE))
    hold(peer, 1)
    hold(peer, 3)
    peer.call(5, b"x")
    assert peer.stats.streams_refused == 1


def test_response_completes_after_a_goaway_from_the_client() -> None:
    peer = Peer()
    _, counter = hold(peer)
    peer.send(frames.goaway(0, ErrorCode.NO_ERROR, b""))
    peer.send(frames.window_update(1, 1 << 20) + frames.window_update(0, 1 << 20))
    peer.frames()
    peer.connection.outbox.in_flight.settle(0)
    assert counter.released == FRAMED


@pytest.mark.parametrize("path", ["/test.Echo/Hold", "/test.Echo/Bidi"])
def test_response_to_a_finished_call_is_released_immediately(path: str) -> None:
    peer = Peer()
    peer.call(1, b"", path)
    call: Any = peer.service.held[0][0] if path.endswith("Hold") else peer.service.streams[0].call
    peer.send(frames.rst_stream(1, ErrorCode.CANCEL))
    counter = Counter()
    if path.endswith("Hold"):
        call.reply_in_parts(list(PARTS), counter.release)
    else:
        assert call.send_counted(PARTS[0], counter.release)
    assert counter.released == (SIZE if path.endswith("Hold") else len(PARTS[0]))


def test_a_deadline_releases_what_a_stream_has_queued() -> None:
    peer = Peer()
    peer.headers(1, [*request("/test.Echo/Bidi"), (b"grpc-timeout", b"1S")])
    call = peer.service.streams[0].call
    counter = Counter()
    assert call.send_counted(b"x" * 200_000, counter.release)
    peer.frames()
    peer.connection.streams[1].on_deadline()
    peer.connection.outbox.in_flight.settle(0)
    assert counter.released == 200_005


def test_messages_of_a_stream_are_released_in_order() -> None:
    peer = Peer()
    peer.headers(1, request("/test.Echo/Bidi"))
    call = peer.service.streams[0].call
    first, second, small = Counter(), Counter(), Counter()
    call.send_counted(b"x" * 60_000, first.release)
    call.send_counted(b"y" * 60_000, second.release)
    call.send_counted(b"z" * 10, small.release)
    peer.frames()
    peer.connection.outbox.in_flight.settle(0)
    assert (first.released, second.released, small.released) == (60_005, 65_535 - 60_005, 0)
    peer.connection.connection_lost()
    assert (first.released, second.released, small.released) == (60_005, 60_005, 15)


def test_message_that_bypasses_the_queue_is_released_immediately() -> None:
    peer = Peer()
    peer.headers(1, request("/test.Echo/Bidi"))
    counter = Counter()
    assert peer.service.streams[0].call.send_counted(b"tiny", counter.release)
    assert counter.released == 4


def test_cut_off_resets_the_stream_and_then_closes_the_connection() -> None:
    """gRPC clients report ENHANCE_YOUR_CALM as RESOURCE_EXHAUSTED."""
    peer = Peer()
    call, counter = hold(peer)
    peer.frames()
    call.cut_off()
    assert peer.errors() == [(1, ErrorCode.ENHANCE_YOUR_CALM)]
    assert counter.released == FRAMED - 65535, "the rest is in the transport's buffer"
    assert not peer.connection.finished
    call.cut_off()
    assert peer.connection.finished
    assert peer.connection.outbox.in_flight.is_abandoned


def test_the_last_bytes_stay_in_flight() -> None:
    in_flight, one, two = BytesInFlight(), Counter(), Counter()
    in_flight.add(one.release, 10)
    in_flight.add(two.release, 20)
    in_flight.settle(50)
    assert (one.released, two.released, in_flight.size_bytes) == (0, 0, 30)
    in_flight.settle(25)
    assert (one.released, two.released) == (5, 0)
    in_flight.settle(20)
    assert (one.released, two.released) == (10, 0)
    in_flight.settle(0)
    assert (one.released, two.released, in_flight.size_bytes) == (10, 20, 0)


class ManualScheduler(Scheduler):
    """Jobs run only when the test runs them."""

    def __init__(self) -> None:
        super().__init__(asyncio.get_running_loop(), lambda failure: pytest.fail(str(failure)))
        self.tasks: list[Any] = []

    def add(self, job: Any, flow: Any = None) -> None:
        self.tasks.append(job)


async def test_large_responses_wait_for_the_scheduler_and_small_ones_do_not() -> None:
    counter, scheduler = Counter(), ManualScheduler()

    def large(call: Call, _message: bytes) -> None:
        call.reply_in_parts([bytes(1 << 20)] * 3, counter.release)

    loop = asyncio.get_running_loop()
    service = Service("test.Echo").unary("Large", large).unary("Small", lambda call, sent: call.reply(sent))
    listener = Listener(loop, build_routes([service]), scheduler=scheduler)
    sock, port = bound_socket()
    await listener.start(sock)
    channel = Channel(loop, "127.0.0.1", port)
    ends: list[Code] = []
    sizes: list[int] = []

    def on_done(_: object, code: Code, _text: str, body: bytes) -> None:
        ends.append(code)
        sizes.append(len(body))

    channel.unary(b"/test.Echo/Large", b"", on_done)
    await until(lambda: bool(scheduler.tasks))
    assert await channel.unary_future(b"/test.Echo/Small", b"quick") == b"quick"
    assert (len(scheduler.tasks), ends) == (1, [])
    while not ends:
        assert len(scheduler.tasks) <= 1
        scheduler.tasks = [steps for steps in scheduler.tasks if next(steps, "done") != "done"]
        await asyncio.sleep(0.001)
    assert (ends, sizes) == ([Code.OK], [3 << 20])
    await until(lambda: counter.released == (3 << 20) + 5)
    channel.close()
    await listener.drain()


async def request_without_reading(port: int) -> asyncio.StreamWriter:
    """A client with large windows that does not read its response."""
    _, writer = await asyncio.open_connection("127.0.0.1", port, limit=1024)
    head = frames.frame(frames.HEADERS, frames.END_HEADERS, 1, plain_block(request("/test.Echo/Large")))
    body = frames.frame(DATA, frames.END_STREAM, 1, message(b""))
    opening = frames.PREFACE + frames.settings({4: 2**31 - 1}) + frames.window_update(0, 2**30)
    writer.write(opening + frames.SETTINGS_ACK + head + body)
    return writer


async def test_output_that_the_client_never_reads_is_released_with_its_connection() -> None:
    """Over a real socket: bytes in the transport's buffer are not released before."""
    counter = Counter()
    held: list[Call] = []

    def large(call: Call, _message: bytes) -> None:
        held.append(call)
        call.reply_in_parts([bytes(1 << 20)] * 30, counter.release)

    loop = asyncio.get_running_loop()
    listener = Listener(loop, build_routes([Service("test.Echo").unary("Large", large)]))
    sock, port = bound_socket()
    await listener.start(sock)
    writer = await request_without_reading(port)
    await until(lambda: bool(held) and counter.released > 0)
    before = -1
    while before != counter.released:  # until the kernel takes no more
        before = counter.released
        await asyncio.sleep(0.2)
    assert counter.released < 30 << 20
    held[0].cut_off()
    held[0].cut_off()
    await until(lambda: counter.released == (30 << 20) + 5 and not listener.connections)
    writer.close()
    await listener.drain()
