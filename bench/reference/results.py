"""The results of a run, and their JSON file."""

from __future__ import annotations

import json
from pathlib import Path
from typing import NamedTuple

from bench.harness.errors import BenchError
from bench.harness.machine import Machine
from bench.reference.rows import Plan

Values = dict[str, float]
"""Raw readings by name, such as `operations`, `seconds` and `cpu_s`."""


class Subject(NamedTuple):
    name: str
    version: str
    is_etcd: bool
    remark: str = ""


class Measurement(NamedTuple):
    row: str
    subject: str
    round: int
    values: Values
    error: str = ""
    """The reason if it failed, in which case there are no values."""


class Results(NamedTuple):
    commit: str
    date: str
    machine: Machine
    generators: dict[str, str]
    """Their versions."""
    plan: Plan
    subjects: list[Subject]
    measurements: list[Measurement]
    seconds: float = 0.0
    complete: bool = False
    remark: str = ""
    """Shown with the results, such as the rows that this machine could not measure."""
    additions: tuple[str, ...] = ()
    """For each later run whose rows were added: which they are, and when and where it took place."""

    @property
    def names(self) -> list[str]:
        return [subject.name for subject in self.subjects]

    @property
    def ours(self) -> list[str]:
        return [subject.name for subject in self.subjects if not subject.is_etcd]

    def save(self, path: Path) -> None:
        """Replaces the file atomically, so that a crash leaves the previous state."""
        document = {
            **self._asdict(),
            "machine": self.machine._asdict(),
            "plan": self.plan._asdict(),
            "subjects": [subject._asdict() for subject in self.subjects],
            "measurements": [measurement._asdict() for measurement in self.measurements],
        }
        path.parent.mkdir(parents=True, exist_ok=True)
        partial = path.with_name(f"{path.name}.part")
        partial.write_text(json.dumps(document, indent=1) + "\n")
        partial.replace(path)


def load(path: Path) -> Results:
    """Raises OSError, BenchError."""
    try:
        document = json.loads(path.read_text())
        document["machine"] = Machine(**document["machine"])
        document["plan"] = Plan(**document["plan"])._replace(rows=tuple(document["plan"]["rows"]))
        document["subjects"] = [Subject(**subject) for subject in document["subjects"]]
        document["measurements"] = [Measurement(**measurement) for measurement in document["measurements"]]
        document["additions"] = tuple(document.get("additions", ()))
        return Results(**document)
    except (ValueError, KeyError, TypeError) as error:
        raise BenchError(f"{path} does not hold the results of a run: {error!r}") from None
