"""The part of a gRPC stream that never waits, and is therefore the same for threads and for asyncio."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import TYPE_CHECKING, Final

from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import TEXT_CANCELLED

if TYPE_CHECKING:
    from raftkv.rpc.grpc.client_call import StreamCall

MAX_QUEUED_BYTES: Final = 1 << 20
"""Limit on the unread messages of one stream. Above it, the server can only use up the flow-control window."""
MAX_STREAMS: Final = 5000
"""Streams of one connection. Further ones get another connection, because raftkv allows 10,000 watch streams on one."""


class BaseStream:
    """A queue between the connection, which calls the `on_` methods, and one reader. They may be different threads."""

    call: StreamCall

    def __init__(self, on_ready: Callable[[], None]) -> None:
        self.on_ready = on_ready
        """Called when `poll` has something new to report. It must not block."""
        self._messages: Final[deque[bytes]] = deque()
        self._received_bytes = 0
        self._taken_bytes = 0
        self._end: tuple[Code, str] | None = None

    @property
    def has_ended(self) -> bool:
        return self._end is not None

    def send(self, *messages: bytes) -> None:
        def send_all() -> None:
            for message in messages:
                self.call.send(message)

        self._post(send_all)

    def half_close(self) -> None:
        self._post(self.call.half_close)

    def cancel(self) -> None:
        """Reset the stream, and wake its reader."""
        if self._end is None:
            self._post(self.call.cancel)
            self.on_closed(Code.CANCELLED, TEXT_CANCELLED)

    def poll(self) -> bytes | None:
        """The next message, if one has arrived.

        Raises RpcError when the stream has closed, with the code OK if the server closed it without an error."""
        end = self._end  # read first: messages that arrive before the end must not be skipped
        if not self._messages:
            if end is not None:
                raise RpcError(*end, self.call.cause)
            return None
        self._taken_bytes += len(self._messages[0])
        if not self.call.accepts_more() and self._received_bytes - self._taken_bytes < MAX_QUEUED_BYTES // 2:
            self._post(self.call.resume_reading)
        return self._messages.popleft()

    def on_message(self, message: bytes) -> None:
        self._received_bytes += len(message)
        if self._received_bytes - self._taken_bytes >= MAX_QUEUED_BYTES:
            self.call.pause_reading()  # before the append, so that whoever takes this message sees the pause
        self._messages.append(message)
        self.on_ready()

    def on_writable(self) -> None:
        """A stream never has more to send than it has queued."""

    def on_closed(self, code: Code, text: str) -> None:
        if self._end is None:
            self._end = (code, text)
            self.on_ready()

    def _post(self, action: Callable[[], None]) -> None:
        """Run `action` where the connection may be used."""
        raise NotImplementedError
