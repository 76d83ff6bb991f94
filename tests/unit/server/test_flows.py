"""Flows share the event loop: each gets a share of an iteration, and the rest waits for its turn."""

from typing import Any

import pytest

from raftkv import scheduler as module
from raftkv.scheduler import FLOW_SHARE_S, ITERATION_SHARE_S, MAX_DEFERRED, Flow, Job, Scheduler
from tests.support.fakes import FakeLoop


class Work:
    """Records what ran, and is the clock: each item takes a little more than a flow's share."""

    def __init__(self) -> None:
        self.done: list[str] = []

    def __call__(self, name: str) -> None:
        self.done.append(name)

    def clock(self) -> float:
        return 1 + len(self.done) * FLOW_SHARE_S * 1.01


@pytest.fixture
def work(monkeypatch: pytest.MonkeyPatch) -> Work:
    work = Work()
    monkeypatch.setattr(module, "perf_counter", work.clock)
    return work


@pytest.fixture
def loop() -> FakeLoop:
    return FakeLoop()


@pytest.fixture
def scheduler(loop: Any) -> Scheduler:
    return Scheduler(loop, lambda failure: pytest.fail(str(failure)))


def test_a_light_flow_overtakes_the_backlog_of_a_heavy_one(loop: FakeLoop, scheduler: Scheduler, work: Work) -> None:
    heavy, light = Flow(scheduler), Flow(scheduler)
    for name in "abc":
        heavy.run(work, name)
    light.run(work, "X")
    light.run(work, "Y")
    assert work.done == ["a", "X"]
    loop.run()
    assert "".join(work.done) == "aXbYc"


def test_many_flows_together_have_a_limit(loop: FakeLoop, scheduler: Scheduler, work: Work) -> None:
    names = [str(number) for number in range(100)]
    for name in names:
        Flow(scheduler).run(work, name)
    assert len(work.done) == round(ITERATION_SHARE_S / FLOW_SHARE_S)
    loop.run()
    assert work.done == names


@pytest.mark.parametrize(("deferred", "position"), [(10, 1), (MAX_DEFERRED + 10, 11)])
def test_input_overtakes_deferred_work_up_to_a_limit(
    loop: FakeLoop, scheduler: Scheduler, work: Work, deferred: int, position: int
) -> None:
    flow = Flow(scheduler)
    for _ in range(1 + deferred):
        flow.run(work, "read")
    flow.receive(lambda: work("input"))
    loop.run()
    assert (work.done.index("input"), len(work.done)) == (position, deferred + 2)


def test_endless_input_does_not_starve_deferred_work(loop: FakeLoop, scheduler: Scheduler, work: Work) -> None:
    flow = Flow(scheduler)

    def process_input() -> None:
        work("input")
        if "read" not in work.done:
            flow.run(work, "read")
            flow.receive(process_input)

    flow.receive(process_input)
    loop.run()
    assert work.done.index("read") == 2


def test_a_flow_gains_nothing_by_starting_many_jobs(loop: FakeLoop, scheduler: Scheduler, work: Work) -> None:
    def job(name: str) -> Job:
        for _ in range(3):
            work(name)
            yield None

    greedy = Flow(scheduler)
    for name in "abcde":
        scheduler.add(job(name), greedy)
    scheduler.add(job("X"), Flow(scheduler))
    loop.run()
    assert "".join(work.done).startswith("aXbXcXdea")


def test_deferred_work_is_dropped_when_the_member_stops(loop: FakeLoop, scheduler: Scheduler, work: Work) -> None:
    flow = Flow(scheduler)
    flow.run(work, "a")
    flow.run(work, "b")
    scheduler.stop()
    loop.run()
    assert work.done == ["a"]
