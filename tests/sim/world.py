"""Virtual time and cooperatively scheduled threads.

Every thread of every simulated process is a greenlet. It runs until it blocks, and then the next due event runs. So the
seed determines the order of all events, and nothing waits in real time.
"""

from __future__ import annotations

import random
import sys
from asyncio import tasks
from asyncio.events import _set_running_loop
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from hashlib import blake2b
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final

from greenlet import GreenletExit, getcurrent, greenlet

if TYPE_CHECKING:
    from asyncio import Task

    from tests.sim.loop import Loop
    from tests.sim.process import Process

MAX_EVENTS: Final = 200_000
"""A typical run has about 5,000 events. Far more means that the members are in a livelock."""
ONE_TASK_PER_THREAD: Final = sys.version_info >= (3, 14)
"""Before Python 3.14, asyncio tracks the current task per loop; since then, per OS thread."""


class World:
    def __init__(self, seed: int) -> None:
        self.seed = seed
        self.now_s = 0.0
        self.clock_errors_s: dict[str, float] = {}
        """Machine -> the offset of its wall clock, if any."""
        self.process: Process | None = None
        """The currently running process."""
        self.thread: Thread | None = None
        self._hub = getcurrent()
        self._due: list[tuple[float, int, Callable[..., object], tuple[Any, ...]]] = []
        self._count = 0
        self._until_s = 0.0
        self._loop: Loop | None = None
        """The loop that asyncio sees as running."""
        self._trace = blake2b(digest_size=8)
        self.violations: list[str] = []
        """Failed checks that do not stop the run immediately, including errors that asyncio would only log."""

    def rng(self, name: str) -> random.Random:
        """An independent random stream, so that a change elsewhere does not shift it.

        `name` is part of the seed: renaming a stream changes every run, including the saved regressions.
        """
        return random.Random(f"{self.seed} {name}")

    # --- scheduling ---------------------------------------------------------------------------------------------------

    def at(self, when_s: float, action: Callable[..., object], *arguments: Any) -> None:
        """Schedule `action` to run outside all processes. Events run in time order."""
        self._count += 1
        heappush(self._due, (max(when_s, self.now_s), self._count, action, arguments))

    def after(self, delay_s: float, action: Callable[..., object], *arguments: Any) -> None:
        self.at(self.now_s + delay_s, action, *arguments)

    def run(self, until_s: float, done: Callable[[], bool] = lambda: False) -> None:
        """Run all events up to `until_s`, or until `done` returns true."""
        due, self._until_s = self._due, until_s
        while due and due[0][0] <= until_s and not done():
            self.now_s, _, action, arguments = heappop(due)
            action(*arguments)
            if self._count > MAX_EVENTS:
                raise RuntimeError(f"{MAX_EVENTS:,} events in {self.now_s:.1f} s: livelock")
        if not done():
            self.now_s = max(self.now_s, until_s)
        self._leave_loop()

    # --- the trace ----------------------------------------------------------------------------------------------------

    def trace(self, what: str) -> None:
        """Add an event to the trace. Two runs with the same seed must have the same trace."""
        self._trace.update(f"{self.now_s:.6f} {what}\n".encode())

    @property
    def trace_hash(self) -> str:
        return self._trace.hexdigest()

    # --- threads ------------------------------------------------------------------------------------------------------

    def resume(self, thread: Thread) -> None:
        """Run a thread until it blocks again. Must not be called from a thread."""
        process = thread.process
        if process.ended or thread.done:
            return
        if process.frozen_until_s > self.now_s:
            self.at(process.frozen_until_s, self.resume, thread)
            return
        self._switch(thread, None)

    def kill(self, thread: Thread) -> None:
        """Unwind a thread of an exited process. Its system calls have no effect meanwhile: see `system`."""
        if not thread.done:
            self._switch(thread, GreenletExit)
            self._leave_loop()

    def _leave_loop(self) -> None:
        """Otherwise the next test would find a running loop."""
        self._loop = None
        _set_running_loop(None)

    def _switch(self, thread: Thread, failure: type[BaseException] | None) -> None:
        self.process, self.thread = thread.process, thread
        if thread.has_loop and self._loop is not thread.process.loop:
            self._loop = thread.process.loop
            _set_running_loop(self._loop)
        swaps_task = ONE_TASK_PER_THREAD and thread.has_loop
        if swaps_task:
            tasks._swap_current_task(self._loop, thread.task)
        try:
            if failure is None:
                thread.greenlet.switch()
            else:
                thread.greenlet.throw(failure)
        finally:
            self.process = self.thread = None
            if swaps_task:
                thread.task = tasks._swap_current_task(self._loop, None)

    def sleep(self, duration_s: float) -> None:
        """Block the current thread for this long."""
        assert self.thread is not None
        until_s = self.now_s + duration_s
        if until_s <= self._until_s and (not self._due or self._due[0][0] > until_s):
            self.now_s = until_s  # nothing else happens meanwhile
            return
        self.at(until_s, self.resume, self.thread)
        while self.now_s < until_s:
            self._hub.switch()

    @contextmanager
    def outside(self) -> Iterator[None]:
        """Let the simulation use real system calls while a process runs, bypassing its simulated disk."""
        process, self.process = self.process, None
        try:
            yield
        finally:
            self.process = process

    def wait(self) -> None:
        """Block the current thread until `wake`. Spurious wakeups are possible, so recheck the condition."""
        self._hub.switch()

    def wake(self, thread: Thread) -> None:
        self.at(self.now_s, self.resume, thread)


class Thread:
    """A thread of a simulated process. Like `threading.Thread`, as far as raftkv uses it."""

    __slots__ = ("_joining", "_target", "_world", "done", "greenlet", "has_loop", "process", "task")

    def __init__(self, world: World, process: Process, target: Callable[[], object], *, has_loop: bool = False) -> None:
        """`has_loop`: the event loop runs in it."""
        self.process = process
        self.has_loop = has_loop
        self.done = False
        self.task: Task[Any] | None = None
        """The current asyncio task, if this thread runs the event loop."""
        self._world = world
        self._target = target
        self._joining: list[Thread] = []
        self.greenlet = greenlet(self._run, parent=world._hub)

    def start(self) -> None:
        self.process.threads[self] = None
        self._world.wake(self)

    def join(self) -> None:
        while not self.done:
            assert self._world.thread is not None
            self._joining.append(self._world.thread)
            self._world.wait()

    def _run(self) -> None:
        try:
            self._target()
        finally:
            self.done = True
            self.process.threads.pop(self, None)
            for each in self._joining:
                self._world.wake(each)
