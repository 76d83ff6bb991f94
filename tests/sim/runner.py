"""Runs many seeds in worker processes. A worker that crashes, as from memory corruption, fails only its own seed."""

from __future__ import annotations

import multiprocessing
import os
import re
import shutil
import signal
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from multiprocessing.connection import Connection, wait
from typing import Any, Final

from tests.sim import bugs
from tests.sim.scenario import Scenario
from tests.sim.simulation import SYNCED_DATA_LOST, Outcome, directory_of, run

POLL_S: Final = 1.0
"""How often an idle worker checks that its parent is alive."""

_STALE_PATCH: Final = re.compile(r"\b(AttributeError|NameError|TypeError)\b")
RunAll = Callable[[Iterable[Scenario]], Iterator[Outcome]]
"""Runs the scenarios and yields their outcomes in order of completion."""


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
            is_excused = number == signal.SIGABRT and (directory_of(self.process.pid or 0) / SYNCED_DATA_LOST).exists()
            self.end()
            return Outcome(self.scenario, "" if is_excused else f"the process was killed by signal {number}")
        return outcome

    def finish(self) -> None:
        """Lets an idle worker exit by itself, so that it can save its coverage."""
        if self.process.is_alive():
            self.connection.send(None)
            self.process.join()
        self.end()

    def end(self) -> None:
        """Other workers have inherited the pipe, so closing it is not enough to stop this one."""
        self.connection.close()
        self.process.terminate()
        self.process.join()
        shutil.rmtree(directory_of(self.process.pid or 0), ignore_errors=True)


def _work(connection: Connection) -> None:
    signal.signal(signal.SIGINT, signal.SIG_IGN)  # the parent terminates its workers
    signal.signal(signal.SIGTERM, signal.SIG_DFL)
    parent = os.getppid()
    while os.getppid() == parent:  # a killed parent does not close the pipe, because other workers have it too
        if connection.poll(POLL_S):
            try:
                scenario: Scenario | None = connection.recv()
            except EOFError:
                return
            if scenario is None:
                return
            connection.send(run(scenario))


def run_all(scenarios: Iterable[Scenario], jobs: int) -> Iterator[Outcome]:
    """Yield the outcomes in order of completion. Close the iterator to stop early."""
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
                    worker.finish()
                else:
                    if not worker.process.is_alive():
                        worker = _Worker()
                    worker.begin(following)
                    working[worker.connection] = worker
                yield outcome
    finally:
        for worker in working.values():
            worker.end()


def is_detection(bug: str, failure: str) -> bool:
    """Whether a run has detected its planted bug. A patch that no longer fits raftkv fails too, but proves nothing."""
    return bool(failure) and not _STALE_PATCH.search(failure) and bool(re.search(bugs.load()[bug].symptom, failure))


def find_bugs(planted: Iterable[str], seeds: Iterable[int], run_all: RunAll) -> Iterator[Outcome]:
    """Yield the first failing run for each planted bug, if there is one.

    Each seed is tried with all remaining bugs, so the easy ones are found first.
    """
    missing = dict.fromkeys(planted)
    scenarios = (bugs.draw_with(bug, seed) for seed in seeds for bug in list(missing) if bug in missing)
    for outcome in run_all(scenarios):
        if is_detection(outcome.scenario.bug, outcome.failure) and outcome.scenario.bug in missing:
            del missing[outcome.scenario.bug]
            yield outcome
