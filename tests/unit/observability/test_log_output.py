"""Logging never blocks the caller, even if an output hangs. The tests block and release the outputs."""

from __future__ import annotations

import fcntl
import io
import logging
import os
import select
import threading
from collections.abc import Iterator
from types import SimpleNamespace
from typing import TextIO

import pytest

from raftkv.observability.logging import output as logoutput
from raftkv.observability.logging.output import BackgroundHandler, StreamOutput
from tests.support.patience import PATIENCE_S

LOST = "dropped log lines that could not be written in time"


class FakeOutput:
    """Writes while it is `open`. `failing`: raises the error of a full disk."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.open = threading.Event()
        self.open.set()
        self.entered, self.failed, self.written = threading.Event(), threading.Event(), threading.Event()
        self.failing = False
        self.closed = self.abandoned = False

    def write(self, line: bytes) -> None:
        self.entered.set()
        assert self.open.wait(PATIENCE_S)
        if self.failing:
            self.failed.set()
            raise OSError(28, "No space left on device")
        self.lines.append(line.decode().rstrip("\n"))
        self.written.set()

    def close(self) -> None:
        self.closed = True

    def abandon(self) -> None:
        self.abandoned = True


class Formatter(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return f"{record.getMessage()} {getattr(record, 'kv', '')}".strip()


@pytest.fixture
def output() -> Iterator[FakeOutput]:
    made = FakeOutput()
    yield made
    made.open.set()


def handler_of(output: FakeOutput) -> BackgroundHandler:
    return BackgroundHandler(lambda: output, Formatter())


def emit(handler: BackgroundHandler, *lines: str) -> None:
    for line in lines:
        handler.handle(logging.makeLogRecord({"msg": line}))


def test_lines_are_written_in_order_before_close_returns(output: FakeOutput) -> None:
    handler = handler_of(output)
    lines = [f"line {number}" for number in range(1000)]
    emit(handler, *lines)
    handler.close()
    handler.close()
    assert output.lines == lines
    assert (output.closed, output.abandoned, handler.lost) == (True, False, 0)


def test_formatting_error_is_logged(output: FakeOutput) -> None:
    handler = handler_of(output)
    handler.handle(logging.makeLogRecord({"msg": "%d members", "args": ("three",), "name": "x"}))
    handler.close()
    [line] = output.lines
    assert line.startswith("failed to format log line {'logger': 'x', 'sentence': '%d members'")


def test_queue_overflow_is_counted_and_reported(output: FakeOutput, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logoutput, "MAX_QUEUED_BYTES", 12)
    handler = handler_of(output)
    output.open.clear()
    emit(handler, "first")
    assert output.entered.wait(PATIENCE_S)
    emit(handler, "other", "lost", "lost")
    assert handler.lost == 2
    output.open.set()
    handler.close()
    assert output.lines == ["first", "other", f"{LOST} {{'lines': 2}}"]


def test_lost_lines_are_reported_once_the_disk_has_space(output: FakeOutput, monkeypatch: pytest.MonkeyPatch) -> None:
    """Even if nothing else is logged."""
    monkeypatch.setattr(logoutput, "REPORT_RETRY_S", 0.001)
    handler = handler_of(output)
    output.failing = True
    emit(handler, "lost")
    assert output.failed.wait(PATIENCE_S)
    output.failing = False
    assert output.written.wait(PATIENCE_S)
    handler.close()
    assert output.lines == [f"{LOST} {{'lines': 1}}"]


def test_hung_output_does_not_block_close(output: FakeOutput, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logoutput, "CLOSE_WAIT_S", 0.01)
    handler = handler_of(output)
    output.open.clear()
    emit(handler, "never")
    assert output.entered.wait(PATIENCE_S)
    handler.close()
    assert output.abandoned


def test_open_error_is_raised_but_a_hung_open_is_not_awaited(
    output: FakeOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject() -> FakeOutput:
        raise PermissionError

    with pytest.raises(PermissionError):
        BackgroundHandler(reject, Formatter())
    monkeypatch.setattr(logoutput, "OPEN_WAIT_S", 0.01)
    mounted = threading.Event()

    def hang() -> FakeOutput:
        assert mounted.wait(PATIENCE_S)
        return output

    handler = BackgroundHandler(hang, Formatter())
    emit(handler, "early")
    mounted.set()
    handler.close()
    assert output.lines == ["early"]


class Pipe:
    """stderr as a small pipe, which only the test reads."""

    def __init__(self, *, blocking: bool) -> None:
        self.reader, writer = os.pipe()
        fcntl.fcntl(writer, fcntl.F_SETPIPE_SZ, 4096)
        os.set_blocking(writer, blocking)
        self.stream: TextIO = open(writer, "w", encoding="utf-8")  # noqa: SIM115

    def read(self, size: int) -> bytes:
        got = b""
        while len(got) < size:
            chunk = os.read(self.reader, size - len(got))
            assert chunk, "the pipe was closed"
            got += chunk
        return got


@pytest.mark.parametrize("blocking", [True, False])
def test_slow_pipe_reader_gets_every_line(blocking: bool) -> None:
    pipe = Pipe(blocking=blocking)
    handler = BackgroundHandler(lambda: StreamOutput(pipe.stream), Formatter())
    lines = [f"{number:099}" for number in range(200)]
    emit(handler, *lines)
    assert pipe.read(20_000).decode().split() == lines
    handler.close()
    assert handler.lost == 0


def test_full_non_blocking_pipe_is_waited_for(monkeypatch: pytest.MonkeyPatch) -> None:
    """The pipe is read only while the writer waits, so it is certain to fill up."""
    pipe = Pipe(blocking=False)
    capacity = fcntl.fcntl(pipe.reader, fcntl.F_GETPIPE_SZ)
    line = b"a" * capacity + b"rest\n"
    received: list[bytes] = []
    events: dict[int, int] = {}
    poller = SimpleNamespace(register=events.__setitem__, poll=lambda: received.append(pipe.read(capacity)))
    monkeypatch.setattr(logoutput, "select", SimpleNamespace(poll=lambda: poller, POLLOUT=select.POLLOUT))
    with pipe.stream, open(pipe.reader, "rb") as reader:
        StreamOutput(pipe.stream).write(line)
        assert events == {pipe.stream.fileno(): select.POLLOUT}
        pipe.stream.close()
        assert b"".join(received) + reader.read() == line


def test_unread_pipe_does_not_block_later_output(monkeypatch: pytest.MonkeyPatch) -> None:
    """The stream is redirected to /dev/null, so that later output cannot keep the process from exiting."""
    monkeypatch.setattr(logoutput, "CLOSE_WAIT_S", 0.01)
    pipe = Pipe(blocking=True)
    handler = BackgroundHandler(lambda: StreamOutput(pipe.stream), Formatter())
    emit(handler, "x" * 5000)
    pipe.read(1)  # waits until the thread is in its write, which the rest of the line still blocks
    handler.close()
    pipe.stream.write("y" * 10_000)
    pipe.stream.flush()
    pipe.read(5000)  # unblocks the thread


def test_closed_pipe_only_drops_lines() -> None:
    pipe = Pipe(blocking=True)
    os.close(pipe.reader)
    handler = BackgroundHandler(lambda: StreamOutput(pipe.stream), Formatter())
    emit(handler, "a", "b")
    handler.close()
    assert handler.lost == 2


def test_in_memory_stream() -> None:
    stream = io.StringIO()
    handler = BackgroundHandler(lambda: StreamOutput(stream), Formatter())
    emit(handler, "a")
    handler.close()
    assert stream.getvalue() == "a\n"
