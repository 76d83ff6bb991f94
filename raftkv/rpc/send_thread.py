"""Writes large output to sockets in a thread, beside the event loop.

Most of the time for a large answer is the kernel's: it clears socket buffers and copies into them. With this thread,
two cores do that for two clients at once.

A write never waits for a client. The socket takes what it has room for, and the caller gets the rest back.
"""

from __future__ import annotations

import asyncio
import os
import threading
from collections.abc import Callable
from contextlib import suppress
from queue import SimpleQueue
from typing import Final, TypeAlias

Parts: TypeAlias = list[bytes | memoryview]
OnWritten: TypeAlias = Callable[[Parts], None]
"""Called on the event loop, with what the socket did not take."""

MAX_WRITES: Final = 2
"""The running one and the next. A connection sends nothing else until its write is done, so the queue is short."""


def write_now(fd: int, parts: Parts) -> Parts:
    """Writes to a socket that does not block, and returns what it did not take. Other threads run meanwhile."""
    try:
        sent_bytes = os.writev(fd, parts)
    except OSError:
        return parts  # the socket's transport gets them, and waits for room or meets the error itself
    for number, part in enumerate(parts):
        if sent_bytes < len(part):
            return [memoryview(part)[sent_bytes:], *parts[number + 1 :]]
        sent_bytes -= len(part)
    return []


class SendThread:
    """The thread starts with the first write."""

    __slots__ = ("_loop", "_queue", "_thread", "_writes")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self._queue: SimpleQueue[tuple[int, Parts, OnWritten] | None] = SimpleQueue()
        self._thread: threading.Thread | None = None
        self._writes = 0

    def write(self, fd: int, parts: Parts, on_written: OnWritten) -> bool:
        """False: the thread cannot take it, and `on_written` will not be called."""
        if self._writes >= MAX_WRITES:
            return False
        try:
            if self._thread is None:
                thread = threading.Thread(target=self._run, name="send", daemon=True)
                thread.start()
                self._thread = thread
            # The loop may close `fd` before the thread writes, and a file or another client may get its number.
            own_fd = os.dup(fd)
        except (OSError, RuntimeError):  # the process has reached its limit of files or threads
            return False
        self._writes += 1
        self._queue.put((own_fd, parts, on_written))
        return True

    def stop(self) -> None:
        """The thread ends after the writes that it has."""
        if self._thread is not None:
            self._queue.put(None)
            self._thread = None

    def _run(self) -> None:
        while self._write_next():
            pass

    def _write_next(self) -> bool:
        """A function of its own, so that an idle thread does not keep the last answer in memory."""
        write = self._queue.get()
        if write is None:
            return False
        fd, parts, on_written = write
        rest = write_now(fd, parts)
        os.close(fd)
        with suppress(RuntimeError):  # the loop is closed
            self._loop.call_soon_threadsafe(self._finish, on_written, rest)
        return True

    def _finish(self, on_written: OnWritten, rest: Parts) -> None:
        self._writes -= 1
        on_written(rest)
