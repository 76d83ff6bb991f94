"""A process on a simulated machine: its threads, its clock, and the resources that the kernel releases at exit."""

from __future__ import annotations

import os
from typing import TYPE_CHECKING, Any, Final

from tests.sim.loop import Loop

if TYPE_CHECKING:
    from collections.abc import Callable

    from tests.sim.disk import Disk
    from tests.sim.world import Thread, World

close = os.close
"""The real function, which `system` replaces."""
STEP_S: Final = 2e-6
"""The simulated CPU time between two clock readings."""


class Process:
    def __init__(self, world: World, name: str, disk: Disk | None = None, *, clock_s: float = 0.0) -> None:
        """`clock_s`: the value of its monotonic clock at the start of the simulation."""
        self.world = world
        self.name = name
        self.disk = disk
        self.ended = False
        self.is_gone = False
        """The kernel has closed its files. A process that kills itself is `ended` slightly earlier."""
        self.frozen_until_s = 0.0
        """As after SIGSTOP, or on a machine without a free core."""
        self._suspended_until_s = 0.0
        self.rng = world.rng(f"{name} at {world.now_s}")
        """The source of the program's random numbers."""
        self.threads: dict[Thread, None] = {}
        self.descriptors: set[int] = set()
        self.files: list[Any] = []
        """LMDB environments and file objects, some of which are still open."""
        self.on_end: list[Callable[[], None]] = []
        self._clock_s = clock_s
        self._busy_s = 0.0
        self.loop = Loop(world, self)

    # --- clocks -------------------------------------------------------------------------------------------------------

    def clock(self) -> float:
        """CLOCK_MONOTONIC. Constant during an event loop iteration, like uvloop's clock."""
        return self._clock_s + self.world.now_s

    def precise_clock(self) -> float:
        """`clock`, plus the CPU time of the current iteration."""
        self._busy_s += STEP_S
        return self._clock_s + self.world.now_s + self._busy_s

    def take_busy_s(self) -> float:
        busy_s, self._busy_s = self._busy_s, 0.0
        return busy_s

    def suspend(self, duration_s: float) -> None:
        """Suspend the whole machine: the monotonic clock stops too."""
        self.frozen_until_s = self._suspended_until_s = self.world.now_s + duration_s
        self._clock_s -= duration_s

    def resume(self) -> None:
        """Resume a frozen or suspended process."""
        self._clock_s += max(0.0, self._suspended_until_s - self.world.now_s)
        self.frozen_until_s = self._suspended_until_s = 0.0

    # --- exit ---------------------------------------------------------------------------------------------------------

    def kill(self) -> None:
        """As SIGKILL. From within one of its threads this does not return."""
        if self.ended:
            return
        self.ended = True
        if self.world.process is self:
            self.world.at(self.world.now_s, self._reap)
            self.world.wait()
        else:
            self._reap()

    def _reap(self) -> None:
        """Unwind the threads and tasks, and release what the kernel would release."""
        for thread in list(self.threads):
            self.world.kill(thread)
        self.world.process = self
        for task in self.loop.tasks:
            task._log_destroy_pending = False
            try:
                task.get_coro().close()
            except BaseException:  # its `finally` block tried to await, or to change a file
                continue
        self.world.process = None
        for file in self.files:
            file.close()
        for descriptor in self.descriptors:
            close(descriptor)
        self.descriptors.clear()
        self.is_gone = True
        for each in self.on_end:
            each()
