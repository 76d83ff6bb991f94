"""Planted bugs, which show that the simulator detects real defects.

Each one patches a few functions of raftkv during a simulation, and has a one-line description.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from importlib import import_module
from typing import Final, NamedTuple

from tests.sim.replacement import Replacement, replaced
from tests.sim.scenario import Focus, Scenario, draw

_MODULES: Final = (
    "consensus",
    "corruption",
    "durability",
    "elections",
    "leases",
    "quotas",
    "requests",
    "safeguards",
    "watches",
)


Replacements = Callable[[], Iterator[Replacement]]


class Bug(NamedTuple):
    name: str
    kind: str
    """The name of its module."""
    description: str
    focus: Focus
    """What a run needs to trigger it."""
    replacements: Replacements
    symptom: str
    """A regular expression that the failure must contain."""


BUGS: Final[dict[str, Bug]] = {}


def bug(
    description: str,
    *,
    workloads: str = "",
    operations: str = "",
    faults: str = "",
    corruption: str = "",
    symptom: str = "",
) -> Callable[[Replacements], Replacements]:
    """Register a bug. The keyword arguments are `Bug.symptom` and the fields of `Focus`."""

    def register(function: Replacements) -> Replacements:
        kind = function.__module__.rpartition(".")[2]
        BUGS[function.__name__] = Bug(
            function.__name__, kind, description, Focus(workloads, operations, faults, corruption), function, symptom
        )
        return function

    return register


def load() -> dict[str, Bug]:
    """All bugs, by name."""
    for name in _MODULES:
        import_module(f"{__name__}.{name}")
    return BUGS


def draw_with(name: str, seed: int) -> Scenario:
    """The scenario of this seed, with the bug and whatever triggers it. An empty name means no bug."""
    return draw(seed, load()[name].focus if name else None, name)


def planted(name: str) -> AbstractContextManager[None]:
    """Nothing is planted for the empty name."""
    return replaced(load()[name].replacements() if name else ())
