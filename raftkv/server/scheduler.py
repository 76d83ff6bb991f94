"""Runs long work (see `raftkv/steps.py`) on the event loop, without delaying other work.

What a job yields says when it continues:

- nothing: after the other jobs. They run round robin, one step per loop iteration, and sockets are served in between.
  While there is urgent work, only every fifth iteration runs a step.
- a `Signal`: the same, once the signal is notified.
- a number: after that many seconds. Such a job paces itself and does not queue, so load cannot make it fall behind.

A job that is cancelled is closed immediately, so its `finally` and `with` blocks release what it holds.
"""

from __future__ import annotations

import asyncio
from collections import OrderedDict
from collections.abc import Callable, Generator
from typing import Final, TypeAlias

MAX_SKIPPED: Final = 4
"""Iterations in a row without a step because of urgent work. It slows long work down, but never starves it."""


class Signal:
    """Wakes the one job that has yielded it. It has no memory: check the condition before yielding."""

    __slots__ = ("waiter",)

    def __init__(self) -> None:
        self.waiter: Task | None = None

    def notify(self) -> None:
        """Only queues the job, so it is safe to call from anywhere."""
        task, self.waiter = self.waiter, None
        if task is not None:
            task.scheduler.enqueue(task)


Job: TypeAlias = Generator[Signal | float | None, None, None]
"""`Steps[None]` that may also wait."""


class Task:
    """A job that the scheduler has accepted."""

    __slots__ = ("is_done", "is_running", "job", "scheduler")

    def __init__(self, scheduler: Scheduler, job: Job) -> None:
        self.scheduler = scheduler
        self.job = job
        self.is_running = False
        self.is_done = False

    def cancel(self) -> None:
        """Close the job. If it is the job itself that causes this, it is closed when its step ends."""
        self.is_done = True
        self.scheduler.forget(self)
        if not self.is_running:
            self.job.close()


class Scheduler:
    __slots__ = ("_has_urgent_work", "_loop", "_on_failed", "_ready", "_scheduled", "_skipped", "_tasks")

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        on_failed: Callable[[Exception], None],
        has_urgent_work: Callable[[], bool] = lambda: False,
    ) -> None:
        """`on_failed` gets what a job raises, and stops the member. So a job must catch all that a client can cause."""
        self._loop = loop
        self._on_failed = on_failed
        self._has_urgent_work = has_urgent_work
        self._skipped = 0
        self._tasks: dict[Task, None] = {}
        """At most one for each open request, and a few for background work."""
        self._ready: OrderedDict[Task, None] = OrderedDict()
        """Those that neither wait nor sleep."""
        self._scheduled = False

    def __len__(self) -> int:
        """Number of jobs that are queued for a step."""
        return len(self._ready)

    def add(self, job: Job) -> None:
        """Queue the first step. A generator that is closed before it runs no `finally`, so it must not own anything
        yet."""
        task = Task(self, job)
        self._tasks[task] = None
        self.enqueue(task)

    def start(self, job: Job) -> Task:
        """Run the first step now. What that step raises goes to the caller."""
        task = Task(self, job)
        self._tasks[task] = None
        self._advance(task)
        return task

    def stop(self) -> None:
        """Close all jobs, because the member is stopping. Their calls fail when the connections are closed."""
        for task in list(self._tasks):
            task.cancel()

    # --- for Signal and Task

    def enqueue(self, task: Task) -> None:
        if not task.is_done:
            self._ready[task] = None
            self._schedule()

    def forget(self, task: Task) -> None:
        self._tasks.pop(task, None)
        self._ready.pop(task, None)

    # --- running

    def _schedule(self) -> None:
        if not self._scheduled and self._ready:
            self._scheduled = True
            # On some loops call_soon would come back before the sockets are polled; a zero timer does not.
            self._loop.call_later(0, self._run_next)

    def _run_next(self) -> None:
        self._scheduled = False
        if not self._ready:
            return
        if self._skipped < MAX_SKIPPED and self._has_urgent_work():
            self._skipped += 1
        else:
            self._skipped = 0
            self._run(self._ready.popitem(last=False)[0])
        self._schedule()

    def _run(self, task: Task) -> None:
        try:
            if not task.is_done:
                self._advance(task)
        except Exception as failure:
            self._on_failed(failure)

    def _advance(self, task: Task) -> None:
        task.is_running = True
        try:
            until = next(task.job)
        except StopIteration:
            task.is_done = True
            return
        except BaseException:
            task.is_done = True
            raise
        finally:
            task.is_running = False
            if task.is_done:
                task.cancel()
        if until is None:
            self.enqueue(task)
        elif isinstance(until, Signal):
            until.waiter = task
        else:
            self._loop.call_later(until, self._run, task)
