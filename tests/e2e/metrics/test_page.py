"""GET /metrics does not block other work; file descriptors are counted."""

import os
import resource
from collections.abc import Callable, Iterator
from concurrent.futures import Future

import pytest

from raftkv.api.http import metrics_page as module
from raftkv.api.http.metrics_page import STEP_S, _scrape
from raftkv.observability.metrics.process import Descriptors, process_text
from raftkv.steps import Steps


class Request:
    def __init__(self) -> None:
        self.responses: list[tuple[int, str, bytes]] = []

    def respond(self, status: int, headers: list[tuple[str, str]], body: bytes) -> None:
        self.responses.append((status, dict(headers)["content-type"], body))


def make(chunks: Iterator[str]) -> tuple[Steps[None], Request, list[float]]:
    request, took = Request(), list[float]()
    return _scrape([request], chunks, took.append), request, took


class Clock:
    """A fake clock that only advances while a chunk is produced."""

    def __init__(self) -> None:
        self.now_s = 100.0

    def chunks(self, count: int, work_s: float) -> Iterator[str]:
        for number in range(count):
            self.now_s += work_s
            yield f"{number}\n"


@pytest.fixture(autouse=True)
def clock(monkeypatch: pytest.MonkeyPatch) -> Clock:
    clock = Clock()
    monkeypatch.setattr(module, "perf_counter", lambda: clock.now_s)
    return clock


def test_long_page_is_written_in_steps(clock: Clock) -> None:
    """Other work can run between the steps."""
    scrape, request, took = make(clock.chunks(5, STEP_S * 1.2))
    steps = 1
    for _ in scrape:
        assert not request.responses
        steps += 1
    assert steps == 6, "one per chunk, and one to detect the end"
    assert request.responses == [(200, "text/plain; version=0.0.4; charset=utf-8", b"0\n1\n2\n3\n4\n")]
    assert took == [pytest.approx(5 * STEP_S * 1.2)]


def test_short_page_takes_one_step() -> None:
    scrape, request, took = make(iter(["a 1\n", "", "b 2\n"]))
    assert list(scrape) == []
    assert request.responses[0][2] == b"a 1\nb 2\n"
    assert len(took) == 1


def test_failing_reader_does_not_crash_the_member(caplog: pytest.LogCaptureFixture) -> None:
    def broken() -> Iterator[str]:
        yield "a 1\n"
        raise RuntimeError("a bug")

    scrape, request, took = make(broken())
    assert list(scrape) == []
    [(status, _, body)] = request.responses
    assert (status, len(took)) == (500, 1)
    assert b"a 1" not in body
    assert "failed to collect metrics" in caplog.text


def test_process_metrics() -> None:
    """M-20, M-22."""
    text = process_text()
    assert "\nprocess_resident_memory_bytes " in text
    assert "\npython_info{" in text
    assert "_created" not in text, "PY-20"


class InlineLoop:
    """Runs executor jobs and their callbacks immediately."""

    def run_in_executor(self, _executor: None, job: Callable[[], int]) -> Future[int]:
        done: Future[int] = Future()
        done.set_result(job())
        return done


@pytest.mark.skipif(not os.stat("/proc/self/fd").st_size, reason="needs Linux 6.2")
def test_descriptors_are_counted_without_visiting_them(monkeypatch: pytest.MonkeyPatch) -> None:
    listed = len(os.listdir("/proc/self/fd")) - 1
    descriptors = Descriptors(InlineLoop())
    with monkeypatch.context() as patch:
        patch.delattr(os, "listdir")
        descriptors.on_tick(0.0)
    assert descriptors.used == listed


def test_descriptors_are_counted_every_ten_seconds_with_one_warning_above_80_percent(
    monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    """M-21."""
    counts = iter([80, 81, 90])
    monkeypatch.setattr("raftkv.observability.metrics.process._count_open", lambda: next(counts))
    monkeypatch.setattr(resource, "getrlimit", lambda _kind: (100, 100))
    descriptors = Descriptors(InlineLoop())
    for now, used, warnings in ((100.0, 80, 0), (105.0, 80, 0), (110.0, 81, 1), (120.0, 90, 1)):
        descriptors.on_tick(now)
        assert (descriptors.used, descriptors.limit) == (used, 100)
        assert caplog.text.count("running out of file descriptors") == warnings
