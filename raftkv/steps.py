"""The one protocol for work that takes too long for a single iteration of the event loop.

Such work is a generator. It yields after every few milliseconds, and returns its result. `scheduler.py` runs it
between other work; code without an event loop uses `run_to_end`.

Anything may be written between two steps, and the backend's shared transaction may end. So only work on a pinned
snapshot may keep a transaction or a cursor across a yield. Other work keeps the key to continue from.
"""

from __future__ import annotations

import resource
from collections.abc import Generator
from resource import getrusage
from time import perf_counter
from typing import Final, TypeAlias, TypeVar

T = TypeVar("T")

Steps: TypeAlias = Generator[None, None, T]

COLD_STEP_S: float = 0.003
"""A step that has taken this long ends early if `has_waited_for_disk`. The store is mapped, so each page that is not in
memory blocks the event loop for a disk read."""

_THREAD: Final[int] = getattr(resource, "RUSAGE_THREAD", resource.RUSAGE_SELF)
"""Commands import this module on macOS too, which counts only for the whole process."""

_major_faults = 0


def has_waited_for_disk() -> bool:
    """Whether the event loop has read a mapped page from disk since the last call."""
    global _major_faults
    before, _major_faults = _major_faults, getrusage(_THREAD).ru_majflt
    return _major_faults != before


class StepTimer:
    """Tells a step whether it must end early. Create it when the step starts."""

    __slots__ = ("_check_at",)

    def __init__(self) -> None:
        self._check_at = perf_counter() + COLD_STEP_S

    def is_cold(self) -> bool:
        """Asks the kernel once in COLD_STEP_S, because that takes as long as reading a key."""
        now = perf_counter()
        if now <= self._check_at:
            return False
        self._check_at = now + COLD_STEP_S
        return has_waited_for_disk()


def run_to_end(steps: Steps[T]) -> T:
    """Run all steps without pausing, and return the result."""
    try:
        while True:
            next(steps)
    except StopIteration as end:
        result: T = end.value
        return result
