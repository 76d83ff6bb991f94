"""A watch: an iterator of events that survives its connections."""

from __future__ import annotations

import time
from collections import deque
from typing import TYPE_CHECKING, Final, Self

from raftkv.client._aio.calls import FIRST_PAUSE_S, LONGEST_PAUSE_S
from raftkv.client._errors import Compacted, Meaning, Unavailable, meaning_of, rejection
from raftkv.client._events import WatchReader
from raftkv.client._io.aio import sleep
from raftkv.client._methods import LOCAL_RANGE, RANGE, WATCH
from raftkv.client._requests import range_request
from raftkv.client._values import WatchAnswer, header_of
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from raftkv.client._aio.calls import AsyncCalls
    from raftkv.client._io.aio import AsyncMember, AsyncStream
    from raftkv.client._values import Event

IDLE_S: Final = 60.0
"""After this long without a change, the server is asked how far the watch has come. So a new stream never begins where
history was compacted long ago."""


class AsyncWatch:
    """The events of one watch, in the order of their revisions. Made by `client.watch`.

    It begins at `with`, or else with the first event that is asked for. A change after that is never missed.
    """

    def __init__(
        self, calls: AsyncCalls, first: bytes, last: bytes, revision: int, previous: bool, puts: bool, deletes: bool
    ) -> None:
        self._calls: Final = calls
        self._reader: Final = WatchReader(first, last, revision, previous, puts, deletes)
        self._events: Final[deque[Event]] = deque()
        self._member: AsyncMember | None = None
        self._stream: AsyncStream | None = None
        self._pause_s = 0.0
        self._has_begun = False
        self._is_closed = False
        self._wants_progress = False
        self._is_quiet = True
        """The last look has found no message."""
        self._idle_at = 0.0
        """When the server will be asked for progress, if it says nothing before."""

    @property
    def revision(self) -> int:
        """The next change will have this revision or a later one. A new watch from here goes on where this one is."""
        return self._events[0].revision if self._events else self._reader.next_revision

    async def __aenter__(self) -> Self:
        await self._begin()
        try:
            await self._open()
        except RpcError as end:
            await self._recover(end)
        return self

    async def __aexit__(self, *_exception: object) -> None:
        await self.close()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> Event:
        event = await self.next()
        if event is None:
            raise StopAsyncIteration
        return event

    async def next(self, timeout: float | None = None) -> Event | None:
        """The next event. None after `timeout` seconds without one, or after the watch was closed.

        Raises Compacted if the history that is needed is gone, and PermissionDenied.
        """
        deadline = None if timeout is None else time.monotonic() + timeout
        left_s = timeout  # with 0 it only looks for what has come
        while not self._events:
            if self._is_closed or (left_s is not None and left_s < 0 and self._is_quiet):
                return None
            answer = await self._advance(left_s)
            if answer is not None:
                self._events.extend(answer.events)
            left_s = _left_s(deadline)
        return self._events.popleft()

    async def next_answer(self, timeout: float | None = None) -> WatchAnswer | None:
        """Like `next`, with all that the server says at once: its header, and also answers without events."""
        deadline = None if timeout is None else time.monotonic() + timeout
        left_s = timeout
        while not self._is_closed and (left_s is None or left_s >= 0 or not self._is_quiet):
            answer = await self._advance(left_s)
            if answer is not None:
                return answer
            left_s = _left_s(deadline)
        return None

    def request_progress(self) -> None:
        """Ask for an answer without events, which says up to which revision all changes are known. The request leaves
        with the next call of `next_answer`."""
        self._wants_progress = True

    def cancel(self) -> None:
        """End the watch: whoever waits for an event gets none. It may be called from anywhere."""
        self._is_closed = True
        if self._stream is not None:
            self._stream.cancel()

    async def close(self) -> None:
        self._is_closed = True
        stream, self._stream = self._stream, None
        if stream is not None:
            await stream.close()

    # --- internal

    async def _begin(self) -> None:
        """Find out which change is the next one. Raises EtcdError, also if no member can be reached: a watch that has
        begun tries for ever."""
        if not self._has_begun:
            # If the revision is given, any member that answers will do, also one that is behind.
            is_given = self._reader.next_revision > 0
            request = range_request(self._reader.first, keys_only=True, serializable=is_given)
            answer = await self._calls.call(LOCAL_RANGE if is_given else RANGE, request)
            self._reader.next_revision = self._reader.next_revision or answer.header.revision + 1
            self._has_begun = True

    async def _advance(self, timeout_s: float | None) -> WatchAnswer | None:
        """Wait for one message of the server, or do one step towards a new stream."""
        self._is_quiet = True
        try:
            stream = self._stream
            if stream is None:
                await self._begin()
                stream = await self._open()
            if self._wants_progress and self._reader.is_known:
                answer = await self._ask_progress(stream)
                if answer is not None:
                    return answer
            idle_s = max(self._idle_at - time.monotonic(), 0.0)
            message = await stream.receive(idle_s if timeout_s is None else min(max(timeout_s, 0.0), idle_s))
        except RpcError as end:
            if not self._is_closed:
                await self._recover(end)
            return None
        self._is_quiet = message is None
        if message is None and time.monotonic() < self._idle_at:
            return None
        self._idle_at = time.monotonic() + IDLE_S
        if message is None:
            self._wants_progress = True
            return None
        self._pause_s = 0.0
        try:
            answer = self._reader.read(message)
        except BaseException:
            # A signal handler has raised it: a new stream brings these changes again.
            self._stream = None
            await stream.close()
            raise
        if self._reader.rejection is not None:
            await self._on_rejection(self._reader.rejection)
        return answer

    async def _ask_progress(self, stream: AsyncStream) -> WatchAnswer | None:
        """The answer, if the server would give none: it says nothing of revisions before the first one that was asked
        for."""
        if not self._reader.has_news:
            try:
                newest = (await self._calls.call(RANGE, range_request(self._reader.first, keys_only=True))).header
            except Unavailable:
                return None  # asked again after the next message
            if newest.revision < self._reader.next_revision:
                self._wants_progress = False
                return WatchAnswer(header_of(newest), ())
        self._wants_progress = False
        await stream.send(self._reader.progress_request())
        return None

    async def _open(self) -> AsyncStream:
        self._member = self._calls.cluster.member
        stream = await self._calls.open_stream(WATCH, self._member)
        await stream.send(self._reader.create_request())
        self._stream = stream  # not before: a signal handler may end this function, and the server would know no watch
        self._idle_at = time.monotonic() + IDLE_S
        if self._is_closed:
            stream.cancel()  # another thread called `cancel` before it could see this stream
        return stream

    async def _recover(self, end: RpcError) -> None:
        """The stream has ended: go on with another member."""
        stream, self._stream = self._stream, None
        if stream is not None:
            await stream.close()
        meaning = meaning_of(end)
        if meaning is Meaning.REFUSED and end.code is not Code.OK:
            raise rejection(end) from end
        if meaning is Meaning.LOG_IN:
            await self._log_in(end)
            return
        if self._member is not None:
            self._calls.cluster.leave(self._member)
        await sleep(self._pause_s)
        self._pause_s = min(max(2 * self._pause_s, FIRST_PAUSE_S), LONGEST_PAUSE_S)

    async def _log_in(self, end: RpcError) -> None:
        cluster = self._calls.cluster
        if cluster.credentials is None:
            raise rejection(end) from end
        try:
            await self._calls.log_in(cluster.metadata)
        except Unavailable:
            await sleep(LONGEST_PAUSE_S)

    async def _on_rejection(self, reason: RpcError | Compacted) -> None:
        """The server has ended this watch, though not the stream."""
        self._reader.rejection = None
        if isinstance(reason, Compacted):
            await self.close()
            raise reason
        await self._recover(reason)


def _left_s(deadline: float | None) -> float | None:
    """Until the deadline; less than 0 from then on."""
    return None if deadline is None else deadline - time.monotonic() or -1.0
