"""Writes log lines in a background thread, one thread for each output.

Logging therefore never blocks the caller, even if a pipe is not read, a disk is slow or full, or a mount hangs. Lines
that do not fit into the queue or cannot be written are dropped and counted. As soon as writing works again, a warning
reports how many were lost.
"""

from __future__ import annotations

import logging
import os
import select
import threading
import time
from collections.abc import Callable, Mapping
from queue import Empty, SimpleQueue
from typing import Final, Protocol, TextIO

MAX_QUEUED_BYTES: Final = 4 << 20
"""Limit of the queue: about ten thousand lines. Further lines are dropped."""
OPEN_WAIT_S: Final = 5.0
"""How long startup waits for a log file to open. If the mount hangs, the member starts anyway and uses the file
later."""
CLOSE_WAIT_S: Final = 5.0
"""How long `close` waits for the lines in the queue."""
REPORT_RETRY_S: Final = 1.0
"""Interval between attempts to report lost lines, if nothing else is logged."""


class LogOutput(Protocol):
    """A file or a stream. Only the background thread calls `write` and `close`, and both may block."""

    def write(self, line: bytes) -> None:
        """The line ends with a newline. Raises OSError if it could not be written."""

    def close(self) -> None: ...

    def abandon(self) -> None:
        """Called from another thread if `write` hangs at shutdown. Nothing may block on this output afterwards."""


class StreamOutput:
    """stdout or stderr. Writes to the descriptor: a blocked write would hold the lock of the Python object forever."""

    def __init__(self, stream: TextIO) -> None:
        self._stream = stream
        try:
            self._fd = stream.fileno()
        except OSError:  # an in-memory stream
            self._fd = -1
        else:
            stream.flush()

    def write(self, line: bytes) -> None:
        if self._fd < 0:
            self._stream.write(line.decode("utf-8"))
            return
        while line:
            try:
                line = line[os.write(self._fd, line) :]
            except BlockingIOError:  # another process made the shared pipe non-blocking
                writable = select.poll()
                writable.register(self._fd, select.POLLOUT)
                writable.poll()

    def close(self) -> None:
        """Nothing to do: the stream belongs to the process."""

    def abandon(self) -> None:
        """Redirects the descriptor to /dev/null, so that later output of the process cannot block either."""
        if self._fd >= 0:
            nowhere = os.open(os.devnull, os.O_WRONLY)
            os.dup2(nowhere, self._fd)
            os.close(nowhere)


class BackgroundHandler(logging.Handler):
    def __init__(self, open_output: Callable[[], LogOutput], formatter: logging.Formatter) -> None:
        """The thread calls `open_output`; its OSError is raised here."""
        super().__init__()
        self.setFormatter(formatter)
        self._open_output = open_output
        self._output: LogOutput | None = None
        self._failure: OSError | None = None
        self._opened = threading.Event()
        self._queue: SimpleQueue[bytes | None] = SimpleQueue()
        self._queued_bytes = 0
        """All bytes ever queued. Only `emit` changes it, and only the thread changes `_done_bytes`: no lock needed."""
        self._done_bytes = 0
        self._overflowed = 0
        self._unwritten = 0
        self._reported = 0
        """Number of lost lines that have been reported."""
        self._closed = False
        # A daemon thread, so that a write that hangs cannot keep the process alive.
        self._thread = threading.Thread(target=self._run, name="log", daemon=True)
        self._thread.start()
        self._opened.wait(OPEN_WAIT_S)
        if self._failure is not None:
            raise self._failure

    @property
    def lost(self) -> int:
        """Number of lines that were dropped."""
        return self._overflowed + self._unwritten

    # --- the caller ---------------------------------------------------------------------------------------------------

    def emit(self, record: logging.LogRecord) -> None:
        try:
            line = self._line(record)
        except Exception as failure:  # a bug in the caller; logging's `handleError` could block on stderr
            fields = {"logger": record.name, "sentence": str(record.msg), "error": repr(failure)}
            line = self._line(_notice("failed to format log line", fields))
        if self._closed or self._queued_bytes - self._done_bytes + len(line) > MAX_QUEUED_BYTES:
            self._overflowed += 1
            return
        self._queued_bytes += len(line)
        self._queue.put(line)

    def _line(self, record: logging.LogRecord) -> bytes:
        return (self.format(record) + "\n").encode("utf-8", "backslashreplace")

    def close(self) -> None:
        """Waits up to CLOSE_WAIT_S for the queued lines."""
        if not self._closed:
            self._closed = True
            self._queue.put(None)
            self._thread.join(CLOSE_WAIT_S)
            if self._thread.is_alive() and self._output is not None:
                self._output.abandon()
        super().close()

    # --- the thread ---------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        try:
            self._output = self._open_output()
        except OSError as failure:
            self._failure = failure
            return
        finally:
            self._opened.set()
        output = self._output
        while (line := self._next()) is not None:
            if line:
                self._write(output, line)
                self._done_bytes += len(line)
            if self.lost != self._reported and self._queue.empty():
                self._report_lost(output)
        if self.lost != self._reported:
            self._report_lost(output)
        output.close()

    def _next(self) -> bytes | None:
        """The next line. None at the end; empty if it is time to report lost lines."""
        try:
            return self._queue.get(timeout=REPORT_RETRY_S if self.lost != self._reported else None)
        except Empty:
            return b""

    def _write(self, output: LogOutput, line: bytes) -> None:
        try:
            output.write(line)
        except (OSError, ValueError):  # ValueError: the stream is closed
            self._unwritten += 1

    def _report_lost(self, output: LogOutput) -> None:
        lost = self.lost
        notice = _notice("dropped log lines that could not be written in time", {"lines": lost - self._reported})
        try:
            output.write(self._line(notice))
        except (OSError, ValueError):
            return
        self._reported = lost


def _notice(sentence: str, fields: Mapping[str, object]) -> logging.LogRecord:
    """A record about logging itself, for this output only."""
    record = {"name": __name__, "levelno": logging.WARNING, "msg": sentence, "kv": fields, "created": time.time()}
    return logging.makeLogRecord(record)
