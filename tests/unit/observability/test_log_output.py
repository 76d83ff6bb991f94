"""Logging never blocks the caller, even if an output hangs. The tests block and release the outputs."""

from __future__ import annotations

import fcntl
import io
import logging
import os
import threading
from collections.abc import Callable, Iterator
from typing import TextIO

import pytest

from raftkv.observability.logging import output as logoutput
from raftkv.observability.logging.output import BackgroundHandler, StreamOutput

PATIENCE_S = 20.0
LOST = "log lines were lost, because they could not be written in time"


class FakeOutput:
    """Writes while it is `open`. `failing`: raises the error of a full disk."""

    def __init__(self) -> None:
        self.lines: list[str] = []
        self.open = threading.Event()
        self.open.set()
        self.entered = threading.Event()
        self.failing = False
        self.closed = self.abandoned = False

    def write(self, line: bytes) -> None:
        self.entered.set()
        assert self.open.wait(PATIENCE_S)
        if self.failing:
            raise OSError(28, "No space left on device")
        self.lines.append(line.decode().rstrip("\n"))

    def close(self) -> None:
        self.closed = True

    def abandon(self) -> None:
        self.abandoned = True


class Form(logging.Formatter):
    def format(self, record: logging.LogRecord) -> str:
        return f"{record.getMessage()} {getattr(record, 'kv', '')}".strip()


@pytest.fixture
def output() -> Iterator[FakeOutput]:
    made = FakeOutput()
    yield made
    made.open.set()


def handler_of(output: FakeOutput) -> BackgroundHandler:
    return BackgroundHandler(lambda: output, Form())


def say(handler: BackgroundHandler, *lines: str) -> None:
    for line in lines:
        handler.handle(logging.makeLogRecord({"msg": line}))


def test_lines_come_out_in_order_and_all_before_the_end(output: FakeOutput) -> None:
    handler = handler_of(output)
    lines = [f"line {number}" for number in range(1000)]
    say(handler, *lines)
    handler.close()
    handler.close()
    assert output.lines == lines
    assert (output.closed, output.abandoned, handler.lost) == (True, False, 0)


def test_a_record_that_makes_no_line_is_told_of(output: FakeOutput) -> None:
    handler = handler_of(output)
    handler.handle(logging.makeLogRecord({"msg": "%d members", "args": ("three",), "name": "x"}))
    handler.close()
    [line] = output.lines
    assert line.startswith("a log line could not be formatted {'logger': 'x', 'sentence': '%d members'")


def test_what_finds_no_room_is_lost_counted_and_told(output: FakeOutput, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logoutput, "MAX_QUEUED_BYTES", 12)
    handler = handler_of(output)
    output.open.clear()
    say(handler, "first")
    assert output.entered.wait(PATIENCE_S)
    say(handler, "other", "lost", "lost")
    assert handler.lost == 2
    output.open.set()
    handler.close()
    assert output.lines == ["first", "other", f"{LOST} {{'lines': 2}}"]


def test_a_full_disk_is_told_of_when_it_has_room_though_nothing_is_logged(
    output: FakeOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(logoutput, "REPORT_RETRY_S", 0.001)
    told = threading.Event()
    write = output.write

    def write_and_tell(line: bytes) -> None:
        write(line)
        told.set()

    output.write = write_and_tell  # type: ignore[method-assign]
    handler = handler_of(output)
    output.failing = True
    say(handler, "lost")
    assert output.entered.wait(PATIENCE_S)
    output.failing = False
    assert told.wait(PATIENCE_S)
    handler.close()
    assert output.lines == [f"{LOST} {{'lines': 1}}"]


def test_an_output_that_hangs_keeps_nobody_from_ending(output: FakeOutput, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(logoutput, "CLOSE_WAIT_S", 0.01)
    handler = handler_of(output)
    output.open.clear()
    say(handler, "never")
    assert output.entered.wait(PATIENCE_S)
    handler.close()
    assert output.abandoned


def test_a_file_that_cannot_be_opened_is_rejected_and_one_that_hangs_is_not(
    output: FakeOutput, monkeypatch: pytest.MonkeyPatch
) -> None:
    def reject() -> FakeOutput:
        raise PermissionError

    with pytest.raises(PermissionError):
        BackgroundHandler(reject, Form())
    monkeypatch.setattr(logoutput, "OPEN_WAIT_S", 0.01)
    mounted = threading.Event()

    def hang() -> FakeOutput:
        assert mounted.wait(PATIENCE_S)
        return output

    handler = BackgroundHandler(hang, Form())
    say(handler, "early")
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
            got += os.read(self.reader, size - len(got))
        return got


@pytest.mark.parametrize("blocking", [True, False])
def test_a_pipe_that_is_read_late_has_every_line(blocking: bool) -> None:
    pipe = Pipe(blocking=blocking)
    handler = BackgroundHandler(lambda: StreamOutput(pipe.stream), Form())
    lines = [f"{number:099}" for number in range(200)]
    say(handler, *lines)
    assert pipe.read(20_000).decode().split() == lines
    handler.close()
    assert handler.lost == 0


def test_after_a_reader_that_never_reads_the_process_can_still_speak(monkeypatch: pytest.MonkeyPatch) -> None:
    """It then writes to /dev/null, so that later output cannot keep the process from ending."""
    monkeypatch.setattr(logoutput, "CLOSE_WAIT_S", 0.01)
    pipe = Pipe(blocking=True)
    handler = BackgroundHandler(lambda: StreamOutput(pipe.stream), Form())
    say(handler, "x" * 5000)
    handler.close()
    pipe.stream.write("y" * 10_000)
    pipe.stream.flush()
    pipe.read(5001)  # lets the thread go


def test_a_reader_that_is_gone_loses_lines_and_nothing_else() -> None:
    pipe = Pipe(blocking=True)
    os.close(pipe.reader)
    handler = BackgroundHandler(lambda: StreamOutput(pipe.stream), Form())
    say(handler, "a", "b")
    handler.close()
    assert handler.lost == 2


def test_a_stream_in_memory() -> None:
    stream = io.StringIO()
    make: Callable[[], StreamOutput] = lambda: StreamOutput(stream)  # noqa: E731
    handler = BackgroundHandler(make, Form())
    say(handler, "a")
    handler.close()
    assert stream.getvalue() == "a\n"
