"""The scheduler of long work: one step per loop iteration, waiting, and cancellation."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.scheduler import MAX_SKIPPED, Job, Scheduler, Signal
from tests.support.fakes import FakeLoop


def work(name: str, steps: int, log: list[str]) -> Job:
    log.append(name)
    for _ in range(steps - 1):
        yield None
        log.append(name)


def broken() -> Job:
    yield None
    raise RuntimeError("a bug")


def waiting(until: Signal | float | None, log: list[str]) -> Job:
    try:
        yield until
        log.append("continued")
    finally:
        log.append("released")


@pytest.fixture
def loop() -> FakeLoop:
    return FakeLoop()


@pytest.fixture
def failures() -> list[Exception]:
    return []


@pytest.fixture
def scheduler(loop: Any, failures: list[Exception]) -> Scheduler:
    return Scheduler(loop, failures.append)


def test_jobs_run_round_robin(loop: FakeLoop, scheduler: Scheduler) -> None:
    log: list[str] = []
    for name, count in (("a", 3), ("b", 1), ("c", 2)):
        scheduler.add(work(name, count, log))
    loop.run()
    assert "".join(log) == "abcaca"
    assert (len(scheduler), loop.idle) == (0, True)


def test_one_step_runs_per_loop_iteration(loop: FakeLoop, scheduler: Scheduler) -> None:
    log: list[str] = []
    scheduler.add(work("a", 2, log))
    scheduler.add(work("b", 2, log))
    assert log == []
    for expected in ("a", "ab", "aba", "abab"):
        loop.run_once()
        assert "".join(log) == expected


def test_job_error_stops_the_member(loop: FakeLoop, scheduler: Scheduler, failures: list[Exception]) -> None:
    scheduler.add(broken())
    loop.run()
    assert [str(failure) for failure in failures] == ["a bug"]


def test_urgent_work_delays_but_does_not_starve_jobs(loop: Any, failures: list[Exception]) -> None:
    log: list[str] = []
    urgent = True
    scheduler = Scheduler(loop, failures.append, lambda: urgent)
    scheduler.add(work("a", 2, log))
    for _ in range(MAX_SKIPPED):
        loop.run_once()
    assert log == []
    loop.run_once()
    assert log == ["a"]
    loop.run_once()
    assert log == ["a"]
    urgent = False
    loop.run_once()
    assert log == ["a", "a"]


def test_job_waiting_for_signal_is_not_queued(loop: FakeLoop, scheduler: Scheduler) -> None:
    log: list[str] = []
    signal = Signal()
    signal.notify()
    scheduler.start(waiting(signal, log))
    loop.run()
    assert (log, len(scheduler)) == ([], 0)
    signal.notify()
    assert log == []
    loop.run()
    assert log == ["continued", "released"]


def test_sleeping_job_is_not_delayed_by_urgent_work(loop: Any, failures: list[Exception]) -> None:
    log: list[str] = []
    Scheduler(loop, failures.append, lambda: True).start(waiting(1.0, log))
    loop.advance(0.5)
    assert log == []
    loop.now += 0.5
    loop.run_once()
    assert log == ["continued", "released"]


@pytest.mark.parametrize("state", ["queued", "waiting", "sleeping"])
@pytest.mark.parametrize("stops", [False, True])
def test_cancel_and_stop_close_job_immediately(loop: FakeLoop, scheduler: Scheduler, state: str, stops: bool) -> None:
    log: list[str] = []
    signal = Signal()
    until: dict[str, Signal | float | None] = {"queued": None, "waiting": signal, "sleeping": 1.0}
    task = scheduler.start(waiting(until[state], log))
    if stops:
        scheduler.stop()
    else:
        task.cancel()
    assert (log, len(scheduler)) == (["released"], 0)
    signal.notify()
    loop.advance(1)
    assert log == ["released"]


def test_job_that_cancels_itself_is_closed_after_its_step(
    loop: FakeLoop, scheduler: Scheduler, failures: list[Exception]
) -> None:
    log: list[str] = []

    def job() -> Job:
        yield None
        task.cancel()
        yield from waiting(None, log)

    task = scheduler.start(job())
    loop.run()
    assert (log, failures) == (["released"], [])
