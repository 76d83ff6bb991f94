"""Scenarios that once exposed a bug, saved as JSON. `test_simulator` runs each as a regression test."""

from __future__ import annotations

from pathlib import Path
from typing import Final

from tests.sim.scenario import Scenario

_HERE: Final = Path(__file__).parent


def names() -> list[str]:
    return sorted(path.stem for path in _HERE.glob("*.json"))


def load(name: str) -> Scenario:
    return Scenario.from_json((_HERE / f"{name}.json").read_text(encoding="utf-8"))


def save(name: str, scenario: Scenario) -> Path:
    path = _HERE / f"{name}.json"
    path.write_text(f"{scenario.to_json()}\n", encoding="utf-8")
    return path
