"""Bugs that are planted on purpose, to prove that the simulator finds them.

Each one replaces a few functions of raftkv while a simulation runs, and has a sentence that says what is wrong then.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from contextlib import AbstractContextManager
from importlib import import_module
from typing import Final, NamedTuple

from tests.sim.replacement import Replacement, replaced
from tests.sim.scenario import Focus, Scenario, draw

_MODULES: Final = ("consensus", "durability", "leases", "requests", "watches")


Replacements = Callable[[], Iterator[Replacement]]


class Bug(NamedTuple):
    name: str
    kind: str
    """Its module."""
    about: str
    focus: Focus
    """What a run needs to meet it."""
    replacements: Replacements


BUGS: Final[dict[str, Bug]] = {}


def bug(about: str, *, work: str = "", upkeep: str = "", faults: str = "") -> Callable[[Replacements], Replacements]:
    """The last three are those of `Focus`."""

    def register(function: Replacements) -> Replacements:
        kind = function.__module__.rpartition(".")[2]
        BUGS[function.__name__] = Bug(function.__name__, kind, about, Focus(work, upkeep, faults), function)
        return function

    return register


def load() -> dict[str, Bug]:
    """All bugs, by name."""
    for name in _MODULES:
        import_module(f"{__name__}.{name}")
    return BUGS


def draw_with(name: str, seed: int) -> Scenario:
    """The run of this seed, with this bug and with what it takes to meet it. The empty name stands for no bug."""
    return draw(seed, load()[name].focus if name else None, name)


def planted(name: str) -> AbstractContextManager[None]:
    """Nothing is planted for the empty name."""
    return replaced(load()[name].replacements() if name else ())
