"""The event loop of a simulated process, in virtual time."""

from __future__ import annotations

import asyncio
from collections import deque
from collections.abc import Callable, Coroutine
from heapq import heappop, heappush
from typing import TYPE_CHECKING, Any, Final

from greenlet import GreenletExit

from tests.sim.world import Thread

if TYPE_CHECKING:
    from tests.sim.process import Process
    from tests.sim.world import World

ITERATION_S: Final = 50e-6
"""The minimum duration of an iteration."""
ITERATIONS: Final = range(2)
"""The iterations that run without yielding. An incoming message is usually handled in the second one, and a thread
switch costs as much as an iteration."""
ROUNDING_S: Final = 1e-9


class Handle:
    """A scheduled callback or a timer."""

    __slots__ = ("_arguments", "_callback", "_when_s")

    def __init__(self, callback: Callable[..., object], arguments: tuple[Any, ...], when_s: float = 0.0) -> None:
        self._callback: Callable[..., object] | None = callback
        self._arguments = arguments
        self._when_s = when_s

    def run(self) -> None:
        if self._callback is not None:
            self._callback(*self._arguments)

    def cancel(self) -> None:
        self._callback, self._arguments = None, ()

    def cancelled(self) -> bool:
        return self._callback is None

    def when(self) -> float:
        return self._when_s


class Task(asyncio.Task):
    """Hashed by its number and not by its address, because a TaskGroup cancels its tasks in the order of a set."""

    def __init__(self, coro, loop, number):
        self._number = number
        super().__init__(coro, loop=loop)

    def __hash__(self):
        return self._number


class Loop(asyncio.AbstractEventLoop):
    """An event loop without sockets: the simulated network calls the members directly.

    An exception in a callback fails the simulation, unless the exception handler deals with it. asyncio would log it
    and continue, so it is always a bug.
    """

    def __init__(self, world: World, process: Process) -> None:
        self._world = world
        self._process = process
        self._ready: deque[Handle] = deque()
        self._arrived: deque[Handle] = deque()
        """Network deliveries. They run after the timers, as in a real event loop."""
        self._timers: list[tuple[float, int, Handle]] = []
        self._count = 0
        self._task_count = 0
        self._waits = False
        self._wakes_at_s = float("inf")
        self._readers: dict[int, Callable[[], object]] = {}
        self.tasks: dict[asyncio.Task[Any], None] = {}
        self.after_iteration: Callable[[], None] = lambda: None
        self._on_error: Callable[[Loop, dict[str, Any]], object] = Loop.default_exception_handler
        self._thread = Thread(world, process, self._run, has_loop=True)

    def start(self) -> None:
        self._thread.start()

    def time(self) -> float:
        return self._process.clock()

    # --- iterations ---------------------------------------------------------------------------------------------------

    def _run(self) -> None:
        ready, timers, world, process = self._ready, self._timers, self._world, self._process
        while not process.ended:
            self._waits = False
            now_s = self.time() + ROUNDING_S
            while timers and (timers[0][0] <= now_s or timers[0][2].cancelled()):
                ready.append(heappop(timers)[2])
            ready.extend(self._arrived)
            self._arrived.clear()
            for _ in ITERATIONS:
                for _ in range(len(ready)):
                    try:
                        ready.popleft().run()
                    except Exception as failure:
                        self._on_error(self, {"exception": failure})
                    if process.ended:  # a task has swallowed GreenletExit
                        raise GreenletExit
                self.after_iteration()
                if not ready:
                    break
            if ready:
                world.sleep(ITERATION_S + process.take_busy_s())
                continue
            self._waits = True
            if timers:
                self._wake_at(world.now_s + max(timers[0][0] - self.time(), 0.0))
            world.wait()

    def _wake_at(self, when_s: float) -> None:
        if when_s < self._wakes_at_s - ROUNDING_S:
            self._wakes_at_s = when_s
            self._world.at(when_s, self._wake, when_s)

    def _wake(self, when_s: float) -> None:
        if self._wakes_at_s == when_s:
            self._wakes_at_s = float("inf")
        if self._waits:
            self._world.resume(self._thread)

    # --- what asyncio and raftkv call ---------------------------------------------------------------------------------

    def call_soon(self, callback: Callable[..., object], *args: Any, context: Any = None) -> Handle:
        handle = Handle(callback, args)
        self._ready.append(handle)
        if self._waits:
            self._wake_at(self._world.now_s)
        return handle

    call_soon_threadsafe = call_soon

    def call_later(self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Handle:
        return self.call_at(self.time() + delay, callback, *args)

    def call_at(self, when: float, callback: Callable[..., object], *args: Any, context: Any = None) -> Handle:
        handle = Handle(callback, args, when)
        self._count += 1
        heappush(self._timers, (when, self._count, handle))
        if self._waits:
            self._wake_at(self._world.now_s + max(when - self.time(), 0.0))
        return handle

    def create_future(self) -> asyncio.Future[Any]:
        return asyncio.Future(loop=self)

    def create_task(self, coro: Coroutine[Any, Any, Any], **_named: Any) -> asyncio.Task[Any]:
        self._task_count += 1
        task = Task(coro, self, self._task_count)
        self.tasks[task] = None
        task.add_done_callback(self.tasks.pop)
        return task

    def run_in_executor(self, executor: Any, func: Callable[..., Any], *args: Any) -> asyncio.Future[Any]:
        """Always uses a new thread. raftkv never submits more jobs to an executor than it has threads."""
        future = self.create_future()

        def work() -> None:
            try:
                result = func(*args)
            except Exception as failure:
                self.call_soon(settle, future, None, failure)
            else:
                self.call_soon(settle, future, result, None)

        Thread(self._world, self._process, work).start()
        return future

    def add_reader(self, fd: Any, callback: Callable[..., object], *_args: Any) -> None:
        self._readers[fd] = callback

    def remove_reader(self, fd: Any) -> bool:
        return self._readers.pop(fd, None) is not None

    def deliver(self, callback: Callable[..., object], *args: Any) -> None:
        """`call_soon` for the network, which runs outside all threads and can resume the loop directly."""
        self._arrived.append(Handle(callback, args))
        if self._waits:
            self._world.resume(self._thread)

    def on_readable(self, descriptor: int) -> None:
        self.call_soon(lambda: self._readers.get(descriptor, bool)())

    def get_debug(self) -> bool:
        return False

    def is_running(self) -> bool:
        return True

    def is_closed(self) -> bool:
        return self._process.ended

    def set_exception_handler(self, handler: Any) -> None:
        self._on_error = handler

    def default_exception_handler(self, context: dict[str, Any]) -> None:
        raise context["exception"]

    def call_exception_handler(self, context: dict[str, Any]) -> None:
        """Called for a future whose exception is never retrieved, and for a task that is destroyed while pending."""
        if not self._process.ended:
            self._world.violations.append(f"{self._process.name}: {context['message']}: {context.get('exception')!r}")


def settle(future: asyncio.Future[Any], result: Any = None, failure: Exception | None = None) -> None:
    """Complete the future unless it was cancelled."""
    if future.cancelled():
        return
    if failure is None:
        future.set_result(result)
    else:
        future.set_exception(failure)
