"""The scheduler of long work: one step per loop iteration, waiting, and cancellation."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.scheduler import APPLY_SHARE, MAX_OWED_S, Job, Rank, Scheduler, Signal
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


def test_sleeping_job_continues_after_its_pause(loop: FakeLoop, scheduler: Scheduler) -> None:
    log: list[str] = []
    scheduler.start(waiting(1.0, log))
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


# --- saturation


class Load:
    """Batches and steps that take a known time on the clock of the loop."""

    def __init__(self, loop: FakeLoop, scheduler: Scheduler) -> None:
        self.loop, self.scheduler = loop, scheduler
        self.applied_s = self.worked_s = 0.0
        self.releases = 0

    def job(self, pause_s: float | None = None) -> Job:
        while True:
            self.loop.now += 0.002
            self.worked_s += 0.002
            yield pause_s

    def apply(self, took_s: float) -> None:
        self.loop.now += took_s
        self.applied_s += took_s
        self.scheduler.charge_apply(took_s)

    def is_held(self) -> bool:
        return self.scheduler.holds_writes(self._release)

    def _release(self) -> None:
        self.releases += 1

    def write(self, duration_s: float, batch_s: float, other_s: float = 0.0) -> None:
        """`other_s`: what else takes time in each iteration."""
        until = self.loop.now + duration_s
        while self.loop.now < until:
            if not self.is_held():
                self.apply(batch_s)
            self.loop.now += other_s
            self.loop.run_once()


@pytest.fixture
def load(loop: FakeLoop, scheduler: Scheduler, monkeypatch: pytest.MonkeyPatch) -> Load:
    monkeypatch.setattr("raftkv.scheduler.perf_counter", loop.time)
    return Load(loop, scheduler)


@pytest.mark.parametrize("batch_s", [0.002, 0.05])
@pytest.mark.parametrize("pause_s", [None, 0.0], ids=["queued", "paced"])
def test_writes_keep_to_their_share_while_a_job_waits(load: Load, batch_s: float, pause_s: float | None) -> None:
    load.scheduler.add(load.job(pause_s))
    load.write(10.0, batch_s)
    assert load.applied_s / 10.0 == pytest.approx(APPLY_SHARE, abs=0.03)


def test_writes_alone_are_never_held(load: Load) -> None:
    load.write(10.0, 0.05)
    assert load.scheduler.held_s == 0


def test_cheap_writes_do_not_pay_for_a_flood_of_reads(load: Load) -> None:
    load.scheduler.add(load.job())
    load.write(10.0, 0.001, other_s=0.03)
    assert load.scheduler.held_s == 0


def test_writes_through_other_members_do_not_prolong_a_hold(load: Load) -> None:
    load.scheduler.add(load.job())
    load.apply(5.0)
    assert load.is_held()
    for _ in range(100):
        load.apply(0.01)
        load.loop.run_once()
    assert (load.releases, load.scheduler.held_s) == (1, pytest.approx(MAX_OWED_S, abs=0.03))


def test_hold_ends_with_the_last_job(load: Load) -> None:
    task = load.scheduler.start(load.job())
    load.apply(1.0)
    assert load.is_held()
    task.cancel()
    load.loop.run_once()
    assert (load.releases, load.is_held()) == (1, False)


def test_paced_job_keeps_its_pace_beside_long_batches(load: Load) -> None:
    load.scheduler.add(load.job(0.008))
    load.write(10.0, 0.05)
    assert load.worked_s > 1.0  # of 2.0 on an idle member; one step for each batch would be 0.4


# --- ranks


def timed(load: Load, name: str, step_s: float, log: list[str]) -> Job:
    while True:
        load.loop.now += step_s
        log.append(name)
        yield None


def timed_pace(load: Load, log: list[str]) -> Job:
    for _ in timed(load, "p", 0.002, log):
        yield 0.0


def add_all_ranks(load: Load, rest_s: float) -> list[str]:
    log: list[str] = []
    for _ in range(20):
        load.scheduler.add(timed(load, ".", rest_s, log))
    for name, rank in (("r", Rank.READ_EVENTS), ("s", Rank.SEND_EVENTS), ("e", Rank.ENTRY)):
        load.scheduler.add_first(timed(load, name, 0.002, log), rank)
    return log


@pytest.mark.parametrize(
    ("rest_s", "requests_s", "steps"),
    [(0.001, 0.0, "esr."), (0.009, 0.0, "esree."), (0.001, 0.008, "esree."), (1.0, 1.0, "esreeeee.")],
    ids=["a step each", "long steps", "many requests", "at most the share of an iteration"],
)
def test_first_ranks_get_as_much_time_as_the_rest(load: Load, rest_s: float, requests_s: float, steps: str) -> None:
    log = add_all_ranks(load, rest_s)
    for _ in range(3):
        log.clear()
        load.scheduler.charge(requests_s)
        load.loop.run_once()
    assert "".join(log) == steps


def test_time_of_held_writes_goes_to_the_first_ranks(load: Load) -> None:
    log = add_all_ranks(load, 0.001)
    load.scheduler.start(timed_pace(load, log))
    load.apply(1.0)
    log.clear()
    load.loop.run_once()
    assert "".join(log) == "esreeeeepp."
