"""Reads reasons.toml, which says why each of etcd's test functions that does not pass does not."""

from __future__ import annotations

import tomllib
from collections.abc import Mapping
from pathlib import Path
from typing import Final, Literal, NamedTuple

Outcome = Literal["passed", "failed", "skipped"]
FILE: Final = Path(__file__).with_suffix(".toml")


class Reason(NamedTuple):
    outcome: Outcome
    why: str
    functions: list[str]
    run: bool = True


class Reasons(NamedTuple):
    functions: int
    """In the whole suite."""
    groups: list[Reason]

    def of(self, function: str) -> Reason | None:
        return next((reason for reason in self.groups if function in reason.functions), None)

    def expected(self, function: str) -> Outcome:
        reason = self.of(function)
        return reason.outcome if reason else "passed"

    def unexplained(self, results: Mapping[str, Outcome]) -> list[str]:
        return [name for name, outcome in results.items() if outcome not in ("passed", self.expected(name))]

    def outdated(self, results: Mapping[str, Outcome]) -> list[str]:
        return [name for name, outcome in results.items() if outcome == "passed" and self.of(name)]


def load() -> Reasons:
    data = tomllib.loads(FILE.read_text())
    return Reasons(data["functions"], [Reason(**reason) for reason in data["reason"]])
