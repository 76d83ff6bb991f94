"""Connections, waiting and background work on an asyncio loop."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable, Coroutine
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeVar

from raftkv.client._io.dial import open_channel
from raftkv.client._io.stream import MAX_STREAMS, BaseStream
from raftkv.rpc.causes import TEXT_NOT_REACHED, Cause, is_not_sent, not_sent
from raftkv.rpc.channel import Channel, settle_call
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.grpc.client_call import ClientCall, Metadata
    from raftkv.rpc.tls.contexts import Tls

T = TypeVar("T")

sleep: Final = asyncio.sleep


class _Lane:
    """A channel, and the streams that were assigned to it."""

    def __init__(self, channel: Channel, is_for_calls: bool, server_limit: int) -> None:
        self.channel: Final = channel
        self.streams: Final[dict[AsyncStream, None]] = {}
        self._is_for_calls: Final = is_for_calls
        self.server_limit = server_limit
        """The server's --max-concurrent-streams, as far as it is known."""

    @property
    def max_streams(self) -> int:
        """Streams may never end, so they leave half of the server's limit to unary calls."""
        return min(self.server_limit // 2 if self._is_for_calls else max(self.server_limit, 1), MAX_STREAMS)


class AsyncMember:
    """One endpoint. It connects on the first call, and reconnects after losing the connection."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float) -> None:
        self.endpoint: Final = endpoint
        self._tls: Final = tls if endpoint.is_tls else None
        self._connect_timeout_s: Final = connect_timeout_s
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lanes: list[_Lane] = []
        """The first also carries the unary calls. Others are added when all are at their limit of streams."""
        self._server_limit = 2 * MAX_STREAMS
        """What the server has announced last."""

    async def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. Its text starts with TEXT_NOT_SENT if the request has not left this process."""
        loop = self._running_loop()
        channel = (self._lanes[0] if self._lanes else self._add_lane(loop)).channel
        response: asyncio.Future[bytes] = loop.create_future()
        call = channel.unary(path, message, settle_call, response, timeout_s, metadata)
        if not call.id:
            self._limit_waiting(loop, call)
        try:
            return await response
        except asyncio.CancelledError:
            call.cancel()
            raise
        except RpcError as error:
            if call.id or is_not_sent(error.text):
                error.cause = call.cause
                raise
            why = channel.failure or f"{self.endpoint} {TEXT_NOT_REACHED}"
            cause = channel.cause if channel.failure else Cause.TIMED_OUT
            raise RpcError(Code.UNAVAILABLE, not_sent(why), cause) from error

    def stream(self, path: bytes, metadata: Metadata) -> AsyncStream:
        """Returns immediately. If the member cannot be reached, the stream ends with that error."""
        loop = self._running_loop()
        if not self._lanes:
            self._add_lane(loop)
        stream = AsyncStream(loop, self._lane_with_room(loop), path, metadata)
        if not stream.call.id:
            self._limit_waiting(loop, stream.call)
        return stream

    def _lane_with_room(self, loop: asyncio.AbstractEventLoop) -> _Lane:
        found = next((each for each in self._lanes if len(each.streams) < each.max_streams), None)
        return found or self._add_lane(loop)

    def _add_lane(self, loop: asyncio.AbstractEventLoop) -> _Lane:
        lane = _Lane(open_channel(loop, self.endpoint, self._tls), not self._lanes, self._server_limit)
        lane.channel.on_stream_limit = partial(self._on_stream_limit, loop, lane)
        self._lanes.append(lane)
        return lane

    def _on_stream_limit(self, loop: asyncio.AbstractEventLoop, lane: _Lane, limit: int) -> None:
        """Move the streams that were assigned before the limit was known, and would wait for ever."""
        self._server_limit = lane.server_limit = limit
        excess = [each for each in list(lane.streams)[lane.max_streams :] if not each.call.id]
        if excess and lane in self._lanes:
            lane.channel.withdraw({each.call for each in excess})
            for stream in excess:
                stream.move_to(self._lane_with_room(loop))

    def _limit_waiting(self, loop: asyncio.AbstractEventLoop, call: ClientCall) -> None:
        """If there is no connection soon, the call moves on to another member. The connection attempt continues, so
        that a busy server does not have to restart the TLS handshake."""
        loop.call_later(self._connect_timeout_s, _cancel_unsent, call)

    def _running_loop(self) -> asyncio.AbstractEventLoop:
        """Drops the channels of any earlier loop, which no longer runs."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._loop, self._lanes = loop, []
        return loop

    async def close(self) -> None:
        lanes, self._lanes = self._lanes, []
        if lanes and self._loop is asyncio.get_running_loop():
            for lane in lanes:
                lane.channel.close()
            await asyncio.sleep(0)  # the transport closes its socket in the next loop iteration


def _cancel_unsent(call: ClientCall) -> None:
    if not call.id:
        call.cancel()


class AsyncWakeup:
    """Wakes one waiting task, or else the next one that waits."""

    def __init__(self) -> None:
        self._is_set = False
        self._waiter: asyncio.Future[None] | None = None

    def set(self) -> None:
        self._is_set = True
        waiter = self._waiter
        if waiter is not None and not waiter.done() and not waiter.get_loop().is_closed():
            waiter.set_result(None)

    def clear(self) -> None:
        self._is_set = False

    async def wait(self, timeout_s: float | None) -> None:
        loop = asyncio.get_running_loop()
        waiter = self._waiter = loop.create_future()
        timer = None if timeout_s is None else loop.call_later(timeout_s, self.set)
        try:
            await (asyncio.sleep(0) if self._is_set else waiter)
        finally:
            self._is_set, self._waiter = False, None
            if timer is not None:
                timer.cancel()


class AsyncStream(BaseStream):
    """A bidirectional stream. It is in its lane until it ends."""

    def __init__(self, loop: asyncio.AbstractEventLoop, lane: _Lane, path: bytes, metadata: Metadata) -> None:
        self._wakeup: Final = AsyncWakeup()
        super().__init__(self._wakeup.set)
        self._loop: Final = loop
        self._lane = lane
        lane.streams[self] = None
        self.call = lane.channel.stream(path, self, metadata)

    def move_to(self, lane: _Lane) -> None:
        """Continue on another channel, after the call was withdrawn from this one."""
        del self._lane.streams[self]
        self._lane = lane
        lane.streams[self] = None
        lane.channel.adopt(self.call)

    async def receive(self, timeout_s: float | None = None) -> bytes | None:
        """Like `poll`, but waits up to `timeout_s` for a message."""
        if self._loop is not asyncio.get_running_loop():
            self.on_closed(Code.UNAVAILABLE, "the stream belongs to an earlier event loop")
        if (message := self.poll()) is not None:
            return message
        self._wakeup.clear()
        await self._wakeup.wait(timeout_s)
        return self.poll()

    def abandon(self) -> None:
        """Like `cancel`, for a finalizer, which may run on any thread and in the middle of the connection's work."""
        if not self.has_ended and not self._loop.is_closed():
            self._loop.call_soon_threadsafe(self.cancel)

    def on_closed(self, code: Code, text: str) -> None:
        super().on_closed(code, text)
        self._lane.streams.pop(self, None)

    def _post(self, action: Callable[[], None]) -> None:
        if not self._loop.is_closed():
            action()


class AsyncMutex:
    """Unlike asyncio.Lock, it can be reused on a later event loop."""

    def __init__(self) -> None:
        self._loop: asyncio.AbstractEventLoop | None = None
        self._lock = asyncio.Lock()

    async def acquire(self, timeout_s: float) -> bool:
        """False if it is not free in time."""
        loop = asyncio.get_running_loop()
        if loop is not self._loop:
            self._loop, self._lock = loop, asyncio.Lock()
        try:
            async with asyncio.timeout(timeout_s):
                return await self._lock.acquire()
        except TimeoutError:
            return False

    def release(self) -> None:
        self._lock.release()


class AsyncSignal:
    """An event with the interface of threading.Event."""

    def __init__(self) -> None:
        self._event: Final = asyncio.Event()

    def set(self) -> None:
        self._event.set()

    def is_set(self) -> bool:
        return self._event.is_set()

    async def wait(self, timeout_s: float | None = None) -> bool:
        """Whether it is set."""
        if not self._event.is_set():
            try:
                async with asyncio.timeout(timeout_s):
                    await self._event.wait()
            except TimeoutError:
                return False
        return True


async def run_to_completion(work: Callable[[], Coroutine[Any, Any, None]]) -> None:
    """Run `work` to completion, even if the caller is cancelled."""
    await _completed(asyncio.get_running_loop().create_task(work()))


async def in_thread(work: Callable[[], T]) -> T:
    """Run blocking `work` in a thread, to completion even if the caller is cancelled."""
    return await _completed(asyncio.get_running_loop().run_in_executor(None, work))


async def _completed(done: asyncio.Future[T]) -> T:
    try:
        return await asyncio.shield(done)
    except asyncio.CancelledError:
        await asyncio.wait([done])
        raise


class AsyncBackground:
    """A background task that runs until `work` returns. `stop` is called before the task is cancelled."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, None]], name: str, stop: Callable[[], None]) -> None:
        self._work: Final = work
        self._name: Final = name
        self._stop: Final = stop
        self._process: Final = os.getpid()
        self._loop: Final = asyncio.get_running_loop()
        self._task: asyncio.Task[None] | None = None

    @property
    def is_here(self) -> bool:
        """Whether it belongs to this process, and its loop still runs."""
        return self._process == os.getpid() and self._loop.is_running()

    def start(self) -> None:
        self._task = self._loop.create_task(self._work(), name=self._name)

    async def cancel(self) -> None:
        """Cancel the task and wait for it."""
        if self._task is not None and self.is_here:
            self._stop()
            self._task.cancel()
            await asyncio.wait([self._task])
