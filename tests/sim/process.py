"""One run of a program on a simulated machine: its threads, its clock, and what the kernel would close for it."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from tests.sim.loop import Loop

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.sim.disk import Disk
    from tests.sim.world import Thread, World

close = os.close
"""The real one: see `system`."""
STEP_S: Final = 2e-6
"""How much work lies between two looks at the clock."""


class Process:
    def __init__(self, world: World, name: str, disk: Disk | None = None, *, clock_s: float = 0.0) -> None:
        """`clock_s`: what its monotonic clock shows when the simulation begins."""
        self.world = world
        self.name = name
        self.disk = disk
        self.ended = False
        self.is_gone = False
        """The kernel has closed its files. A process that ends itself has ended a moment before that."""
        self.frozen_until_s = 0.0
        """As after SIGSTOP, or on a machine without a free core."""
        self._suspended_until_s = 0.0
        self.rng = world.rng(f"{name} at {world.now_s}")
        """What the program gets when it asks for random numbers."""
        self.threads: dict[Thread, None] = {}
        self.descriptors: set[int] = set()
        self.stores: list[Any] = []
        """Open LMDB environments."""
        self.on_end: list[Callable[[], None]] = []
        self._clock_s = clock_s
        self._busy_s = 0.0
        self.loop = Loop(world, self)

    # --- clocks -------------------------------------------------------------------------------------------------------

    def clock(self) -> float:
        """CLOCK_MONOTONIC. Stands still during a turn of the event loop, as uvloop's does."""
        return self._clock_s + self.world.now_s

    def precise_clock(self) -> float:
        """The same, with the work of this turn."""
        self._busy_s += STEP_S
        return self._clock_s + self.world.now_s + self._busy_s

    def take_busy_s(self) -> float:
        busy_s, self._busy_s = self._busy_s, 0.0
        return busy_s

    def suspend(self, duration_s: float) -> None:
        """With its machine: the monotonic clock does not count this time."""
        self.frozen_until_s = self._suspended_until_s = self.world.now_s + duration_s
        self._clock_s -= duration_s

    def go_on(self) -> None:
        """End what `frozen_until_s` and `suspend` have begun."""
        self._clock_s += max(0.0, self._suspended_until_s - self.world.now_s)
        self.frozen_until_s = self._suspended_until_s = 0.0

    # --- the end ------------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """As SIGKILL. From within one of its threads this does not return."""
        if self.ended:
            return
        self.ended = True
        if self.world.process is self:
            self.world.at(self.world.now_s, self._bury)
            self.world.wait()
        else:
            self._bury()

    def _bury(self) -> None:
        """Unwind what still runs, and close what the kernel would close."""
        for thread in list(self.threads):
            self.world.kill(thread)
        self.world.process = self
        for task in self.loop.tasks:
            task._log_destroy_pending = False  # type: ignore[attr-defined]
            try:
                task.get_coro().close()  # type: ignore[union-attr]
            except BaseException:  # its `finally` wanted to wait, or to change a file
                continue
        self.world.process = None
        for store in self.stores:
            store.close()
        for descriptor in self.descriptors:
            close(descriptor)
        self.descriptors.clear()
        self.is_gone = True
        for each in self.on_end:
            each()
