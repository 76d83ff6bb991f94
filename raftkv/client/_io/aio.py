"""Connections, waiting and background work on an asyncio loop."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from typing import TYPE_CHECKING, Any, Final, TypeVar

from raftkv.client._errors import TEXT_NOT_SENT
from raftkv.client._io.dial import open_channel
from raftkv.rpc.channel import Channel, settle_call
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from raftkv.client._endpoints import Endpoint
    from raftkv.rpc.grpc.client_call import ClientCall, Metadata, StreamCall
    from raftkv.rpc.tls.contexts import Tls

T = TypeVar("T")

sleep: Final = asyncio.sleep

MAX_QUEUED_BYTES: Final = 4 << 20
"""Limit on the unread messages of one stream. Above it, flow control pauses the server."""


class AsyncMember:
    """One endpoint. It connects on the first call, and reconnects after losing the connection."""

    def __init__(self, endpoint: Endpoint, tls: Tls | None, connect_timeout_s: float) -> None:
        self.endpoint: Final = endpoint
        self._tls: Final = tls if endpoint.is_tls else None
        self._connect_timeout_s: Final = connect_timeout_s
        self._loop: asyncio.AbstractEventLoop | None = None
        self._channel: Channel | None = None

    async def unary(self, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
        """Raises RpcError. Its text starts with TEXT_NOT_SENT if the request has not left this process."""
        loop = asyncio.get_running_loop()
        channel = self._channel
        if channel is None or loop is not self._loop:
            channel = self._open(loop)
        response: asyncio.Future[bytes] = loop.create_future()
        call = channel.unary_now(path, message, settle_call, response, timeout_s, metadata)
        if not call.id:
            self._limit_waiting(loop, call)
        try:
            return await response
        except asyncio.CancelledError:
            call.cancel()
            raise
        except RpcError as error:
            if call.id or error.text.startswith(TEXT_NOT_SENT):
                raise
            why = channel.failure or f"{self.endpoint} could not be reached in time"
            raise RpcError(Code.UNAVAILABLE, f"{TEXT_NOT_SENT}: {why}") from error

    async def stream(self, path: bytes, metadata: Metadata) -> AsyncStream:
        loop = asyncio.get_running_loop()
        if self._channel is None or loop is not self._loop:
            self._open(loop)
        assert self._channel is not None
        stream = AsyncStream(loop, self._channel, path, metadata)
        if not stream.call.id:
            self._limit_waiting(loop, stream.call)
        return stream

    def _limit_waiting(self, loop: asyncio.AbstractEventLoop, call: ClientCall) -> None:
        """If there is no connection soon, the call moves on to another member. The connection attempt continues, so
        that a busy server does not have to restart the TLS handshake."""
        loop.call_later(self._connect_timeout_s, _cancel_unsent, call)

    def _open(self, loop: asyncio.AbstractEventLoop) -> Channel:
        """Open a channel on this loop, and drop the channel of any earlier loop, which no longer runs."""
        self._loop = loop
        self._channel = open_channel(loop, self.endpoint, self._tls)
        return self._channel

    async def close(self) -> None:
        channel, self._channel = self._channel, None
        if channel is not None and self._loop is asyncio.get_running_loop():
            channel.close()
            await asyncio.sleep(0)  # the transport closes its socket in the next loop iteration


def _cancel_unsent(call: ClientCall) -> None:
    if not call.id:
        call.cancel()


class AsyncStream:
    """A bidirectional stream."""

    def __init__(self, loop: asyncio.AbstractEventLoop, channel: Channel, path: bytes, metadata: Metadata) -> None:
        self._loop = loop
        self._messages: deque[bytes] = deque()
        self._queued_bytes = 0
        self._end: RpcError | None = None
        self._waiter: asyncio.Future[None] | None = None
        self.call: Final[StreamCall] = channel.stream(path, self, metadata)

    async def send(self, message: bytes) -> None:
        self.call.send(message)

    async def half_close(self) -> None:
        self.call.half_close()

    async def receive(self, timeout_s: float | None = None) -> bytes | None:
        """The next message, or None if none arrived in time.

        Raises RpcError when the stream has closed, with the code OK if the server closed it without an error."""
        if not self._messages and self._end is None:
            self._waiter = self._loop.create_future()
            timer = None if timeout_s is None else self._loop.call_later(timeout_s, self._wake)
            try:
                await self._waiter
            finally:
                self._waiter = None
                if timer is not None:
                    timer.cancel()
        if self._messages:
            message = self._messages.popleft()
            self._queued_bytes -= len(message)
            if not self.call.accepts_more() and self._queued_bytes < MAX_QUEUED_BYTES // 2:
                self.call.resume_reading()
            return message
        if self._end is not None:
            raise self._end
        return None

    def cancel(self) -> None:
        """Cancel the stream. A pending `receive` raises RpcError."""
        self.call.cancel()

    async def close(self) -> None:
        self.call.cancel()

    def on_message(self, message: bytes) -> None:
        self._messages.append(message)
        self._queued_bytes += len(message)
        if self._queued_bytes >= MAX_QUEUED_BYTES:
            self.call.pause_reading()
        self._wake()

    def on_writable(self) -> None:
        """Requests on streams are few and small."""

    def on_closed(self, code: Code, text: str) -> None:
        self._end = RpcError(code, text)
        self._wake()

    def _wake(self) -> None:
        if self._waiter is not None and not self._waiter.done():
            self._waiter.set_result(None)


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
    task = asyncio.get_running_loop().create_task(work())
    try:
        await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise


async def in_thread(work: Callable[[], T]) -> T:
    """Run blocking `work` in a thread, to completion even if the caller is cancelled."""
    done = asyncio.get_running_loop().run_in_executor(None, work)
    try:
        return await asyncio.shield(done)
    except asyncio.CancelledError:
        await asyncio.wait([done])
        raise


class AsyncBackground:
    """A background task that runs until it returns or is cancelled."""

    def __init__(self, work: Callable[[], Coroutine[Any, Any, None]], name: str) -> None:
        self._task: Final = asyncio.get_running_loop().create_task(work(), name=name)

    async def cancel(self) -> None:
        """Cancel the task and wait for it."""
        self._task.cancel()
        await asyncio.wait([self._task])
