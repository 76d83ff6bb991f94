"""Runs many seeds in several processes. One that dies, because a bug damaged its memory, costs only its own seed."""

from __future__ import annotations

import multiprocessing
import os
import shutil
import signal
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from multiprocessing.connection import Connection, wait
from typing import Any, Final

from tests.sim import bugs
from tests.sim.scenario import Scenario
from tests.sim.simulation import BROKEN_PROMISE, Outcome, directory_of, run

LOOK_S: Final = 1.0
"""How often a worker without work looks whether it is still wanted."""

RunAll = Callable[[Iterable[Scenario]], Iterator[Outcome]]
"""Runs these, and yields the results as they come."""


class _Worker:
    def __init__(self) -> None:
        self.connection, theirs = multiprocessing.Pipe()
        self.process = multiprocessing.Process(target=_work, args=(theirs,), daemon=True)
        self.process.start()
        theirs.close()
        self.scenario: Scenario

    def begin(self, scenario: Scenario) -> None:
        self.scenario = scenario
        self.connection.send(scenario)

    def result(self) -> Outcome:
        try:
            outcome: Outcome = self.connection.recv()
        except EOFError:
            self.process.join()
            number = -(self.process.exitcode or 0)
            assert number > 0, "the simulator has a bug, see above"
            is_excused = number == signal.SIGABRT and (directory_of(self.process.pid or 0) / BROKEN_PROMISE).exists()
            self.end()
            return Outcome(self.scenario, "" if is_excused else f"the process was killed by signal {number}")
        return outcome

    def end(self) -> None:
        """Other workers have its pipe too, so closing that would not end it."""
        self.connection.close()
        self.process.terminate()
        self.process.join()
        shutil.rmtree(directory_of(self.process.pid or 0), ignore_errors=True)


def _work(connection: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the hunt ends its workers itself
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    parent = os.getppid()
    while os.getppid() == parent:  # a killed parent does not close the pipe, because other workers have it too
        if connection.poll(LOOK_S):
            try:
                scenario: Scenario = connection.recv()
            except EOFError:
                return
            connection.send(run(scenario))


def run_all(scenarios: Iterable[Scenario], jobs: int) -> Iterator[Outcome]:
    """The results, as they come. Close the iterator to end early."""
    waiting = iter(scenarios)
    working: dict[Any, _Worker] = {}
    try:
        for scenario in islice(waiting, jobs):
            worker = _Worker()
            worker.begin(scenario)
            working[worker.connection] = worker
        while working:
            for connection in wait(list(working)):
                worker = working.pop(connection)
                outcome = worker.result()
                following = next(waiting, None)
                if following is None:
                    worker.end()
                else:
                    if not worker.process.is_alive():
                        worker = _Worker()
                    worker.begin(following)
                    working[worker.connection] = worker
                yield outcome
    finally:
        for worker in working.values():
            worker.end()


def hunt(planted: Iterable[str], seeds: Iterable[int], run_all: RunAll) -> Iterator[Outcome]:
    """The first run that finds each of these bugs, if there is one.

    Each seed is tried with all bugs that are still missing, so the easy ones come first.
    """
    missing = dict.fromkeys(planted)
    scenarios = (bugs.draw_with(bug, seed) for seed in seeds for bug in list(missing) if bug in missing)
    for outcome in run_all(scenarios):
        if outcome.failure and outcome.scenario.bug in missing:
            del missing[outcome.scenario.bug]
            yield outcome
