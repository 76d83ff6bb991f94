"""Runs the subjects side by side, and gives them the load in turns, so that a drift of the machine hits all alike."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator, Mapping, Sequence
from contextlib import ExitStack, closing, contextmanager
from itertools import groupby
from pathlib import Path
from typing import Final

from bench.harness.disk import scratch
from bench.harness.errors import BenchError
from bench.harness.servers import Program
from bench.harness.subjects import CONTROL
from bench.reference.results import Measurement, Values
from bench.reference.rows import AGE, DISK, FILL, LARGE, LOAD_KEYS, MANY_KEYS, Kind, Plan, Row, Site
from bench.reference.trial import Binaries, Trial, started
from raftkv.client import EtcdError

_FAILURES: Final = (BenchError, EtcdError, OSError)


def measure(
    programs: Sequence[Program], plan: Plan, binaries: Binaries, root: Path, announce: Callable[[str], None]
) -> Generator[tuple[Row, list[Measurement]], None, None]:
    """Yields each row when it is complete. If a subject's cluster becomes unusable, its other rows there fail."""
    for site, group in groupby(plan.chosen_rows, lambda row: row.site):
        rows = list(group)
        with scratch(root) as directory, ExitStack() as clusters:
            subjects = _Subjects()
            for program in _present_at(site, programs):
                with subjects.dropping(program.name):
                    trial = clusters.enter_context(started(program, site, plan, binaries, directory / program.name))
                    subjects.trials[program.name] = trial
                    announce(trial.describe())
            yield from subjects.run(site, rows, plan)


def _present_at(site: Site, programs: Sequence[Program]) -> Sequence[Program]:
    """Large stores take minutes to fill and have no rounds, so the control joins only if it is compared alone."""
    if (site == LARGE or site.is_sustained) and len(programs) > 2:
        return [program for program in programs if program.name != CONTROL]
    return programs


def _with_preparation(site: Site, rows: Sequence[Row]) -> list[Row]:
    """Adds the rows that fill and age the store."""
    first = [LOAD_KEYS] if site == MANY_KEYS else []
    if site.is_filled:
        first = [FILL, DISK, AGE] if set(rows) - {FILL, DISK} else [FILL]
    return list(dict.fromkeys([*first, *rows]))


def alternate(readings: Mapping[str, Iterator[Values]], row: str, rounds: int) -> list[Measurement]:
    """Takes one reading of each subject in each round. A subject that fails takes no further part.

    Every other round is in reverse (A B, B A), so that a steady drift favours nobody.
    """
    measurements, order = [], list(readings)
    for number in range(1, rounds + 1):
        for subject in list(order):
            try:
                values = {name: round(value, 6) for name, value in next(readings[subject]).items()}
                measurements.append(Measurement(row, subject, number, values))
            except _FAILURES as failure:
                measurements.append(Measurement(row, subject, number, {}, str(failure) or repr(failure)))
                order.remove(subject)
        order.reverse()
    return measurements


class _Subjects:
    """The subjects at one site."""

    def __init__(self) -> None:
        self.trials: Final[dict[str, Trial]] = {}
        self._dropped: Final[dict[str, str]] = {}
        """The reasons."""

    @contextmanager
    def dropping(self, subject: str) -> Iterator[None]:
        """A failure in the block makes the subject's cluster unusable."""
        try:
            yield
        except _FAILURES as failure:
            self._drop(subject, str(failure) or repr(failure))

    def run(self, site: Site, rows: Sequence[Row], plan: Plan) -> Iterator[tuple[Row, list[Measurement]]]:
        for row in _with_preparation(site, rows):
            failed = [Measurement(row.name, subject, 1, {}, reason) for subject, reason in self._dropped.items()]
            measurements = failed + self._measure(row, plan)
            if row in rows:
                yield row, measurements
            if row.compacts and row is not rows[-1]:
                for subject, trial in list(self.trials.items()):
                    with self.dropping(subject):
                        trial.compact()

    def _measure(self, row: Row, plan: Plan) -> list[Measurement]:
        with ExitStack() as stack:
            readings = {name: stack.enter_context(closing(trial.readings(row))) for name, trial in self.trials.items()}
            measurements = alternate(readings, row.name, plan.rounds_of(row))
        for each in measurements:
            if each.error and row.kind is Kind.FILL:
                self._drop(each.subject, f"the store could not be filled: {each.error}")
        return measurements

    def _drop(self, subject: str, reason: str) -> None:
        self.trials.pop(subject, None)
        self._dropped[subject] = reason
