"""Shares the event loop fairly between client connections, and runs long work (see `steps.py`) between other work.

Each client connection is a *flow*. A flow's work runs immediately, until it has used FLOW_SHARE_S of the current loop
iteration, or all flows together ITERATION_SHARE_S. The rest is deferred, and flows with deferred work take turns. Raft
messages, the WAL and apply belong to no flow, so they wait for one iteration at most.

Long work is a *job*. What others wait for goes first: committed entries, then the events of watchers that are reading,
then the rest (`Rank`). Each loop iteration runs one step of each rank, so none starves. Those that go first then
continue, in that order, for as long as requests and the rest took since their last turn. Within a rank the flows take
turns, so a flow gains nothing by starting many jobs. What a job yields says when it continues:

- nothing: after the other jobs of its rank.
- a `Signal`: the same, once the signal is notified.
- a number: after that many seconds. Such a job paces itself and does not queue, so load cannot make it fall behind.

Writes could outrun the jobs that they cause, such as watch catch-up and compaction. So while jobs are waiting, applying
writes may take only APPLY_SHARE of the time. Beyond that the member is *saturated*: its next batch is held, and jobs
share ITERATION_SHARE_S of each iteration, in the same order.

A job that is cancelled is closed immediately, so its `finally` and `with` blocks release what it holds.
"""

from __future__ import annotations

from collections import OrderedDict, deque
from collections.abc import Callable, Generator
from enum import IntEnum
from time import perf_counter
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

if TYPE_CHECKING:
    import asyncio

FLOW_SHARE_S: float = 0.003
ITERATION_SHARE_S: float = 0.015
"""Both apply twice in an iteration: to work that has just arrived, and to deferred work."""
MAX_DEFERRED: Final = 1000
"""A flow's input overtakes up to this many of its deferred requests, so that they do not delay its lease renewals. With
more, the input waits, which is backpressure."""
APPLY_SHARE: float = 0.4
"""With the responses and the events of synced watchers. Receiving and logging the same writes take up to as long."""
BURST_S: float = 0.05
"""Writes may be this far ahead of their share, so that a single large one is not saturation."""
MAX_OWED_S: Final = 0.2
"""The most time that jobs can claim back, and the longest that a batch is held."""

Argument = TypeVar("Argument")


class Rank(IntEnum):
    """The order of jobs."""

    ENTRY = 0
    """Applying a committed entry, which all later writes and linearizable reads wait for."""
    SEND_EVENTS = 1
    """Sending the output of a connection that has watchers. One whose client does not read has no job."""
    READ_EVENTS = 2
    """Reading events from the store, for watchers whose queues have space."""
    REST = 3


_FIRST: Final = tuple(rank for rank in Rank if rank < Rank.REST)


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

    __slots__ = ("flow", "is_done", "is_running", "job", "late_s", "scheduler")

    def __init__(self, flow: Flow, job: Job) -> None:
        self.flow = flow
        self.scheduler = flow.scheduler
        self.job = job
        self.is_running = False
        self.is_done = False
        self.late_s = 0.0
        """How much longer its pauses were than it asked for. The next ones make up for that."""

    def cancel(self) -> None:
        """Close the job. If it is the job itself that causes this, it is closed when its step ends."""
        self.is_done = True
        self.scheduler.forget(self)
        if not self.is_running:
            self.job.close()


class Flow:
    """The work of one client connection."""

    __slots__ = (
        "_deferred",
        "_input",
        "_is_in_turn",
        "_iteration",
        "_spent_s",
        "_yield_at",
        "rank",
        "ready",
        "scheduler",
        "watch_streams",
    )

    def __init__(self, scheduler: Scheduler, rank: Rank = Rank.REST) -> None:
        self.scheduler = scheduler
        self.rank = rank
        """Of its jobs."""
        self.watch_streams = 0
        """While the connection has any, its output has the rank SEND_EVENTS."""
        self.ready: OrderedDict[Task, None] = OrderedDict()
        """Its jobs that neither wait nor sleep."""
        self._input: Callable[[], None] | None = None
        self._deferred: deque[tuple[Callable[[Any], None], Any]] = deque()
        self._iteration = -1
        self._spent_s = 0.0
        """In `_iteration`."""
        self._yield_at = 0.0
        """While its work runs, when its share ends. Otherwise 0."""
        self._is_in_turn = False

    def is_exhausted(self) -> bool:
        """Whether the work that is running has used up its share, and should pass the rest to `receive` or `run`."""
        return perf_counter() > self._yield_at > 0.0

    def receive(self, process_input: Callable[[], None]) -> None:
        """Call `process_input` now or in the flow's next turn. A flow has one source of input."""
        if self._input is None and not self._yield_at and len(self._deferred) <= MAX_DEFERRED and self._has_share():
            self._run_charged(_call, process_input)
        else:
            self._input = process_input
            self.scheduler.add_backlogged(self)

    def run(self, work: Callable[[Argument], None], argument: Argument) -> None:
        """Call `work(argument)`, which takes no longer than a step, now or after the flow's other deferred work."""
        if not self._deferred:
            if not self._yield_at:
                if self._has_share():
                    self._run_charged(work, argument)
                    return
            elif not self._is_in_turn and not self.is_exhausted():
                work(argument)
                return
        self._deferred.append((work, argument))
        self.scheduler.add_backlogged(self)

    def _has_share(self) -> bool:
        scheduler = self.scheduler
        if self._iteration != scheduler.iteration:
            self._iteration, self._spent_s = scheduler.iteration, 0.0
        return self._spent_s < FLOW_SHARE_S and scheduler.spent_s < ITERATION_SHARE_S

    def _run_charged(self, work: Callable[[Any], None], argument: Any) -> None:
        started = perf_counter()
        self._yield_at = started + FLOW_SHARE_S - self._spent_s
        try:
            work(argument)
        finally:
            self._yield_at = 0.0
            took_s = perf_counter() - started
            self._spent_s += took_s
            self.scheduler.charge(took_s)

    def take_turn(self) -> bool:
        """Process one share of input and one of deferred work, so neither starves. Returns whether more is left."""
        deferred = self._deferred
        self._is_in_turn = True
        try:
            if self._input is not None and len(deferred) <= MAX_DEFERRED:
                process_input, self._input = self._input, None
                self._yield_at = perf_counter() + FLOW_SHARE_S
                process_input()
            self._yield_at = perf_counter() + FLOW_SHARE_S
            while deferred:
                work, argument = deferred.popleft()
                work(argument)
                if self.is_exhausted():
                    break
        finally:
            self._yield_at, self._is_in_turn = 0.0, False
        return bool(deferred) or self._input is not None


def _call(function: Callable[[], None]) -> None:
    function()


class Scheduler:
    def __init__(self, loop: asyncio.AbstractEventLoop, on_failed: Callable[[Exception], None]) -> None:
        """`on_failed` gets what a job or deferred work raises, and stops the member. So they must catch all that a
        client can cause."""
        self._loop = loop
        self._on_failed = on_failed
        self._tasks: dict[Task, None] = {}
        """At most one for each open request, and a few for background work."""
        self._with_ready_jobs: dict[Rank, OrderedDict[Flow, None]] = {rank: OrderedDict() for rank in Rank}
        self._rest_s = 0.0
        """How long the jobs that do not go first took in the last iteration."""
        self._backlogged: OrderedDict[Flow, None] = OrderedDict()
        """Flows with deferred work or input."""
        self._due: list[Task] = []
        """Jobs that pace themselves, and whose pause is over."""
        self.has_jobs = False
        """Stays set for an iteration after the last step: a job that has filled a socket continues after the flush."""
        self._owed_until = 0.0
        """When writes are within their share again."""
        self._release: Callable[[], None] | None = None
        """Set while a batch is held."""
        self._held_since = 0.0
        self.held_s = 0.0
        """How long batches were held in all."""
        self._scheduled = False
        self._is_stopped = False
        self.iteration = 0
        """Counts the loop iterations in which flows had work."""
        self.spent_s = 0.0
        """On work that ran immediately, in this iteration."""

    def __len__(self) -> int:
        """Number of jobs that are queued for a step."""
        return sum(len(flow.ready) for flows in self._with_ready_jobs.values() for flow in flows)

    def add(self, job: Job, flow: Flow | None = None) -> None:
        """Queue the first step. A generator that is closed before it runs no `finally`, so it must not own anything
        yet. Without `flow`, the job is a flow of its own."""
        self.enqueue(self._accept(job, flow))

    def add_first(self, job: Job, rank: Rank) -> None:
        """Like `add`, for a job that others wait for."""
        self.add(job, Flow(self, rank))

    def start(self, job: Job, flow: Flow | None = None) -> Task:
        """Run the first step now. What that step raises goes to the caller."""
        task = self._accept(job, flow)
        self._advance(task)
        return task

    def charge_apply(self, took_s: float) -> None:
        """Count the time that writes have just taken against their share."""
        # Not during a hold, or the writes through other members would prolong it for ever.
        if self.has_jobs and self._release is None:
            now = perf_counter()
            self._owed_until = min(max(self._owed_until, now - took_s) + took_s / APPLY_SHARE, now + MAX_OWED_S)

    def holds_writes(self, release: Callable[[], None]) -> bool:
        """Whether the next batch of writes must wait for jobs. If so, `release` is called when it may be proposed."""
        if self._release is None and self._is_saturated():
            self._release, self._held_since = release, perf_counter()
        return self._release is not None

    def stop(self) -> None:
        """Close all jobs and drop deferred work, because the member is stopping. Their calls fail when the connections
        are closed."""
        self._is_stopped = True
        self._backlogged.clear()
        for task in list(self._tasks):
            task.cancel()

    # --- for Signal, Task and Flow

    def enqueue(self, task: Task) -> None:
        if not task.is_done:
            task.flow.ready[task] = None
            self._with_ready_jobs[task.flow.rank][task.flow] = None
            self.has_jobs = True
            self._schedule()

    def forget(self, task: Task) -> None:
        self._tasks.pop(task, None)
        task.flow.ready.pop(task, None)
        if not task.flow.ready:
            self._with_ready_jobs[task.flow.rank].pop(task.flow, None)

    def add_backlogged(self, flow: Flow) -> None:
        if not self._is_stopped:
            self._backlogged[flow] = None
            self._schedule()

    def charge(self, took_s: float) -> None:
        self.spent_s += took_s
        self._schedule()

    # --- running

    def _accept(self, job: Job, flow: Flow | None) -> Task:
        task = Task(flow or Flow(self), job)
        self._tasks[task] = None
        return task

    def _schedule(self) -> None:
        if not self._scheduled:
            self._scheduled = True
            # On some loops call_soon would come back before the sockets are polled; a zero timer does not.
            self._loop.call_later(0, self._on_iteration)

    def _on_iteration(self) -> None:
        self._scheduled = False
        self.iteration += 1
        requests_s = self.spent_s
        self.spent_s = 0.0
        try:
            if self._backlogged:
                started = perf_counter()
                self._take_turns()
                requests_s += perf_counter() - started
            if self.has_jobs:
                self._run_jobs(requests_s)
                self._end_hold()
        except Exception as failure:
            self._on_failed(failure)
        if self._backlogged or self.has_jobs:
            self._schedule()

    def _take_turns(self) -> None:
        backlogged = self._backlogged
        until = perf_counter() + ITERATION_SHARE_S
        for _ in range(len(backlogged)):
            flow = backlogged.popitem(last=False)[0]
            if flow.take_turn():
                backlogged[flow] = None
            if not backlogged or perf_counter() > until:
                return

    def _is_saturated(self) -> bool:
        return self._release is not None or (self.has_jobs and self._owed_until - perf_counter() > BURST_S)

    def _run_jobs(self, requests_s: float) -> None:
        if not any(self._with_ready_jobs.values()) and not self._due:
            self.has_jobs = False
            self._owed_until = 0.0
            self._rest_s = 0.0
            return
        is_saturated = self._is_saturated()
        share_s = ITERATION_SHARE_S if is_saturated else min(requests_s + self._rest_s, ITERATION_SHARE_S)
        until = perf_counter() + share_s
        self._run_first(until)
        started = perf_counter()
        while self._run_due() and is_saturated and perf_counter() < started + FLOW_SHARE_S:
            pass
        while self._run_step(Rank.REST) and is_saturated and perf_counter() < until:
            pass
        self._rest_s = perf_counter() - started

    def _run_first(self, until: float) -> None:
        """Run a step of each rank that goes first, and then of the highest one that has a job, until this time."""
        for rank in _FIRST:
            self._run_step(rank)
        while perf_counter() < until and any(self._run_step(rank) for rank in _FIRST):
            pass

    def _end_hold(self) -> None:
        release = self._release
        if release is not None and (now := perf_counter()) > self._owed_until:
            self._release = None
            self.held_s += now - self._held_since
            release()

    def _run_due(self) -> bool:
        """Run a step of each job whose pause is over. Returns whether there was one."""
        due, self._due = self._due, []
        for task in due:
            if not task.is_done:
                self._advance(task)
        return bool(due)

    def _run_step(self, rank: Rank) -> bool:
        """Run a step of the next queued job of this rank. Returns whether there was one."""
        flows = self._with_ready_jobs[rank]
        if not flows:
            return False
        flow = flows.popitem(last=False)[0]
        task = flow.ready.popitem(last=False)[0]
        if flow.ready:
            flows[flow] = None
        self._advance(task)
        return True

    def _wake(self, task: Task, due_at: float) -> None:
        task.late_s = min(max(self._loop.time() - due_at, 0.0), MAX_OWED_S)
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
            until.waiter, task.late_s = task, 0.0
        elif (pause_s := until - task.late_s) > 0:
            self._loop.call_later(pause_s, self._wake, task, self._loop.time() + pause_s)
        else:
            task.late_s = -pause_s
            self._due.append(task)
            self.has_jobs = True
            self._schedule()
