"""A Unix socket that carries batches of messages between the member and a child process.

All messages of one loop iteration are sent in one write. Messages are packed by `marshal`,
which is in C and several times as fast as anything else in the standard library. Both processes run the same Python,
and neither unmarshals client input: a client's bytes are always the content of a bytes object.
"""

from __future__ import annotations

import asyncio
import marshal
import select
import socket
from collections import deque
from collections.abc import Callable
from struct import Struct
from typing import Any, Final, TypeAlias

Message: TypeAlias = tuple[int, int, Any]
"""Kind, count and content."""
RECORDS: Final = 0
"""The kind of a message whose content is a list of records."""
LOST: Final = 1
"""The kind of a message that counts dropped records."""

BUFFER_BYTES: Final = 1 << 20
"""Size of one read, and of the socket buffers requested from the kernel, which may grant less."""
JOINED_BYTES: Final = 64 << 10
"""A smaller batch is joined with its length, for a single write. A larger one is not copied."""
FORMAT: Final = 2
"""The newest format of `marshal` that does not look for repeated objects, which takes longer than it saves."""

_LENGTH: Final = Struct("<I")
"""The length prefix of each batch."""


class SocketEnd:
    """One end of the socket. `send` buffers a message until the end of the loop iteration, or until `flush`."""

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        sock: socket.socket,
        on_batch: Callable[[list[Message]], None],
        on_lost: Callable[[], None],
        *,
        may_block: bool,
    ) -> None:
        """`may_block`: block if the other side does not keep up, instead of buffering."""
        self._loop = loop
        self._sock = sock
        self._on_batch = on_batch
        self._on_lost = on_lost
        self._may_block = may_block
        self._out: list[Message] = []
        self._unsent: deque[memoryview] = deque()
        """The sender bounds it by waiting for `is_drained`."""
        self._received = bytearray()
        """The start of an incomplete batch."""
        self.closed = False
        sock.setblocking(False)
        for option in (socket.SO_SNDBUF, socket.SO_RCVBUF):
            sock.setsockopt(socket.SOL_SOCKET, option, BUFFER_BYTES)
        loop.add_reader(sock.fileno(), self._read)

    @property
    def is_drained(self) -> bool:
        """Whether the kernel has accepted everything that was flushed."""
        return not self._unsent

    def send(self, message: Message) -> None:
        if not self._out:
            self._loop.call_soon(self.flush)
        self._out.append(message)

    def flush(self) -> None:
        if not self._out or self.closed:
            return
        batch = marshal.dumps(self._out, FORMAT)
        self._out = []
        if len(batch) < JOINED_BYTES:
            self._queue(memoryview(_LENGTH.pack(len(batch)) + batch))
        else:
            self._queue(memoryview(_LENGTH.pack(len(batch))), memoryview(batch))

    def close(self) -> None:
        if not self.closed:
            self.closed = True
            self._loop.remove_reader(self._sock.fileno())
            self._loop.remove_writer(self._sock.fileno())
            self._sock.close()
            self._unsent.clear()
            self._out = []

    # --- writing

    def _queue(self, *data: memoryview) -> None:
        is_blocked = bool(self._unsent)
        self._unsent += data
        if not is_blocked:
            self._write()

    def _write(self) -> None:
        """Write as much as the kernel accepts."""
        unsent = self._unsent
        while unsent:
            data = unsent[0]
            try:
                sent = self._sock.send(data)
            except BlockingIOError:
                if self._may_block:
                    self._wait()
                    continue
                self._loop.add_writer(self._sock.fileno(), self._resume_writing)
                return
            except OSError:
                self._loop.call_soon(self._disconnect)  # not now: the sender does not expect a callback
                return
            if sent == len(data):
                unsent.popleft()
            else:
                unsent[0] = data[sent:]

    def _resume_writing(self) -> None:
        self._loop.remove_writer(self._sock.fileno())
        self._write()

    def _wait(self) -> None:
        """Block until the other side has read something."""
        waiting = select.poll()
        waiting.register(self._sock, select.POLLOUT)
        waiting.poll()

    # --- reading

    def _read(self) -> None:
        try:
            data = self._sock.recv(BUFFER_BYTES)
        except BlockingIOError:
            return
        except OSError:
            data = b""
        if not data:
            self._disconnect()
            return
        self._received += data
        while len(self._received) >= _LENGTH.size and not self.closed:
            end = _LENGTH.size + _LENGTH.unpack_from(self._received)[0]
            if end > len(self._received):
                break
            batch = marshal.loads(self._received[_LENGTH.size : end])
            del self._received[:end]
            self._on_batch(batch)

    def _disconnect(self) -> None:
        if not self.closed:
            self.close()
            self._on_lost()
