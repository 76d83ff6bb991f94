"""Large answers that the send thread writes arrive whole, in order, and only at their own client."""

import asyncio
import errno
import os
import random
import socket
import threading
from contextlib import asynccontextmanager

import pytest
from helpers.async_waiting import until
from rpc_kit import LOOPS, bound_socket, message, plain_block, request, run_on, split_frames
from tls_kit import authority_in, settings

from raftkv.rpc.calls.grpc_protocol import PREFIX_BYTES
from raftkv.rpc.channel import CHANNEL_LIMITS, Channel
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.outbox import TAKE_BYTES, TURN_BYTES
from raftkv.rpc.listener import DIRECT_BYTES, Listener
from raftkv.rpc.send_thread import SendThread, write_now
from raftkv.rpc.service import Service, build_routes
from raftkv.rpc.tls.contexts import client_tls, server_tls
from raftkv.server.scheduler import Scheduler

ANSWER = random.Random(1).randbytes(12 << 20)
PART_BYTES = 160_001
WIDE_WINDOWS = CHANNEL_LIMITS._replace(recv_window_bytes=16 << 20)
"""As those of a Go client that reads fast."""
LARGE, SMALL = b"/test.Echo/Large", b"/test.Echo/Small"
real_writev = os.writev


class Writes:
    """Takes the place of os.writev."""

    def __init__(self):
        self.threads = []
        """For each write, the name of its thread."""
        self.may_send = threading.Event()
        self.may_send.set()
        self.write = real_writev

    def __call__(self, fd, parts):
        self.threads.append(threading.current_thread().name)
        if self.threads[-1] == "send":
            assert self.may_send.wait(30)
        return self.write(fd, parts)


@pytest.fixture
def writes(monkeypatch):
    writes = Writes()
    monkeypatch.setattr(os, "writev", writes)
    yield writes
    writes.may_send.set()


class EndlessTask:
    def step(self):
        return True


class Server:
    def __init__(self, is_busy):
        loop = asyncio.get_running_loop()
        self.failures = []
        self.released = 0
        self.small_calls = 0
        self.scheduler = Scheduler(loop, self.failures.append)
        for _ in range(2 if is_busy else 0):
            self.scheduler.add(EndlessTask())
        routes = build_routes([Service("test.Echo").unary("Large", self._large).unary("Small", self._small)])
        self.listener = Listener(loop, routes, scheduler=self.scheduler)
        self.sock, self.port = bound_socket()
        self._channels = []

    def _large(self, call, size):
        answer = ANSWER[: int(size)] if size else ANSWER
        call.reply_in_parts([answer[at : at + PART_BYTES] for at in range(0, len(answer), PART_BYTES)], self._release)

    def _small(self, call, sent):
        self.small_calls += 1
        call.reply(sent)

    def _release(self, size_bytes):
        self.released += size_bytes

    def connect(self, **options):
        self._channels.append(
            Channel(asyncio.get_running_loop(), "127.0.0.1", self.port, limits=WIDE_WINDOWS, **options)
        )
        return self._channels[-1]

    async def stop(self):
        for channel in self._channels:
            channel.close()
        await self.listener.drain()
        self.scheduler.stop()


@asynccontextmanager
async def serving(*, is_busy=True, tls=None):
    server = Server(is_busy)
    await server.listener.start(server.sock, tls)
    yield server
    await server.stop()
    assert not server.failures
    await until(lambda: "send" not in [thread.name for thread in threading.enumerate()])


def take_some(fd, parts):
    """Ends in the head of a frame, at the end of a part, or anywhere."""
    data = b"".join(parts)
    return os.write(fd, data[: random.choice((1, len(parts[0]), random.randrange(1, len(data))))])


def take_nothing(_fd, _parts):
    raise BlockingIOError


@LOOPS
@pytest.mark.parametrize("write", [real_writev, take_some, take_nothing])
def test_answers_arrive_whole_whatever_the_socket_takes(new_loop, writes, write):
    writes.write = write

    async def main():
        async with serving() as server:
            channels = [server.connect() for _ in range(4)]
            answers = await asyncio.gather(*(channel.unary_future(LARGE, b"") for channel in 2 * channels))
            assert [answer == ANSWER for answer in answers] == 8 * [True]
            await until(lambda: server.released == 8 * (len(ANSWER) + PREFIX_BYTES))
        assert "send" in writes.threads

    run_on(new_loop, main())


@LOOPS
def test_a_lone_answer_needs_no_thread(new_loop, writes):
    async def main():
        async with serving(is_busy=False) as server:
            assert await server.connect().unary_future(LARGE, b"") == ANSWER
        assert set(writes.threads) == {"MainThread"}

    run_on(new_loop, main())


@LOOPS
def test_later_output_waits_for_the_thread(new_loop, writes):
    writes.may_send.clear()

    async def main():
        async with serving() as server:
            channel = server.connect()
            large = channel.unary_future(LARGE, b"")
            await until(lambda: "send" in writes.threads)
            small = channel.unary_future(SMALL, b"behind")
            await until(lambda: server.small_calls == 1)
            assert await server.connect().unary_future(SMALL, b"beside") == b"beside"
            assert not small.done()
            for protocol in server.listener._protocols:
                protocol.on_tick(asyncio.get_running_loop().time())
            assert server.listener.stats.bytes_sent - server.released >= DIRECT_BYTES, "it still counts in the budget"
            writes.may_send.set()
            assert (await large == ANSWER, await small) == (True, b"behind")

    run_on(new_loop, main())


@LOOPS
def test_a_connection_is_closed_only_behind_its_last_answer(new_loop, writes):
    size_bytes = TAKE_BYTES + TURN_BYTES * 3 // 4  # the thread gets the second part, which is the last
    writes.write = take_nothing

    async def main():
        async with serving() as server:
            reader, writer = await asyncio.open_connection("127.0.0.1", server.port)
            writer.write(frames.PREFACE + frames.settings({4: 2**30}) + frames.window_update(0, 2**30))
            writer.write(frames.frame(frames.HEADERS, frames.END_HEADERS, 1, plain_block(request(LARGE.decode()))))
            writer.write(frames.frame(frames.DATA, frames.END_STREAM, 1, message(b"%d" % size_bytes)))
            writer.write(frames.goaway(0, frames.ErrorCode.NO_ERROR, b""))
            received = split_frames(await reader.read())
            writer.close()
        data = b"".join(payload for kind, _, _, payload in received if kind == frames.DATA)
        assert (data == message(ANSWER[:size_bytes]), writes.threads) == (True, ["send"])

    run_on(new_loop, main())


@LOOPS
def test_a_client_may_leave_while_the_thread_has_its_answer(new_loop, writes):
    writes.may_send.clear()

    async def main():
        async with serving() as server:
            leaving = server.connect()
            leaving.unary(LARGE, b"", lambda *_: None)
            await until(lambda: "send" in writes.threads)
            leaving.close()
            await until(lambda: not server.listener.connections)
            assert server.released == len(ANSWER) + PREFIX_BYTES
            following = server.connect()
            assert await following.unary_future(SMALL, b"first") == b"first"
            writes.may_send.set()
            assert await following.unary_future(LARGE, b"") == ANSWER

    run_on(new_loop, main())


@LOOPS
def test_nothing_bypasses_tls(new_loop, writes, tmp_path):
    authority, pair = authority_in(tmp_path)
    tls = settings(authority, pair, wants_client_cert=False)

    async def main():
        async with serving(tls=server_tls(tls)) as server:
            assert await server.connect(tls=client_tls(tls)).unary_future(LARGE, b"") == ANSWER
        assert not writes.threads

    run_on(new_loop, main())


@pytest.mark.parametrize(
    ("owner", "name", "error"),
    [
        (os, "dup", OSError(errno.EMFILE, "Too many open files")),
        (threading.Thread, "start", RuntimeError("can't start new thread")),
    ],
    ids=["files", "threads"],
)
def test_a_process_at_its_limits_still_answers(monkeypatch, writes, owner, name, error):
    def fail(_):
        raise error

    async def main():
        async with serving() as server:
            channel = server.connect()
            await channel.unary_future(SMALL, b"")
            with monkeypatch.context() as patch:
                patch.setattr(owner, name, fail)
                assert await channel.unary_future(LARGE, b"") == ANSWER
        assert set(writes.threads) == {"MainThread"}

    run_on(asyncio.new_event_loop, main())


def test_a_file_that_gets_the_number_of_a_closed_socket_is_not_written(writes, tmp_path):
    writes.may_send.clear()
    path = tmp_path / "log"

    async def main():
        thread, rests = SendThread(asyncio.get_running_loop()), []
        ours, theirs = socket.socketpair()
        with ours, theirs, path.open("wb") as file:
            assert thread.write(ours.fileno(), [b"ans", b"wer"], rests.append)
            os.dup2(file.fileno(), ours.fileno())
            writes.may_send.set()
            await until(lambda: rests == [[]])
            assert (theirs.recv(100), theirs.recv(100), path.read_bytes()) == (b"answer", b"", b"")
        thread.stop()

    run_on(asyncio.new_event_loop, main())


@pytest.mark.parametrize("sent_bytes", range(7))
def test_the_rest_begins_behind_the_last_byte_that_was_taken(writes, sent_bytes):
    writes.write = lambda _fd, _parts: sent_bytes
    assert b"".join(write_now(-1, [b"ab", memoryview(b"cde"), b"", b"f"])) == b"abcdef"[sent_bytes:]
