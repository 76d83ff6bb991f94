"""The one protocol for work that takes too long for a single iteration of the event loop.

Such work is a generator. It yields after every few milliseconds, and returns its result. `scheduler.py` runs it
between other work; code without an event loop uses `run_to_end`.

Anything may be written between two steps, and the backend's shared transaction may end. So only work on a pinned
snapshot may keep a transaction or a cursor across a yield. Other work keeps the key to continue from.
"""

from __future__ import annotations

from collections.abc import Generator
from typing import TypeAlias, TypeVar

T = TypeVar("T")

Steps: TypeAlias = Generator[None, None, T]


def run_to_end(steps: Steps[T]) -> T:
    """Run all steps without pausing, and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
