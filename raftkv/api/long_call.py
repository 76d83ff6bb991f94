"""Ties a scheduler job to the call that it serves: an error rejects the call, and closing the call cancels the job."""

from __future__ import annotations

import operator
from typing import TYPE_CHECKING, Any

from raftkv.api.errors import reject, reject_if_corrupt, status_of
from raftkv.scheduler import Signal
from raftkv.server.errors import TooManyRequests
from raftkv.state.apply.errors import TooManyRanges
from raftkv.state.mvcc.errors import MvccError
from raftkv.storage.backend.errors import BackendError

if TYPE_CHECKING:
    from collections.abc import Callable, Generator

    from raftkv.rpc.service import Call
    from raftkv.scheduler import Job, Scheduler


def start_unary(scheduler: Scheduler, call: Call, job: Job) -> None:
    """Run the first step now, and the others for as long as the client waits. `job` sends the response."""
    task = scheduler.start(rejecting(call, job), call.flow)
    if not task.is_done:
        call.when_closed(task.cancel)


def run_for(call: Call, work: Callable[[], None]) -> None:
    """Run `work`, which takes no longer than a step, within the share of the call's connection."""
    if call.flow is None:
        work()
    else:
        call.flow.run(operator.call, work)


def called_back(start: Callable[[Callable[..., None]], object]) -> Generator[Signal, None, tuple[Any, ...]]:
    """Lets a job wait for a callback. `start` gets it, and may call it at once. Returns its arguments."""
    calls: list[tuple[Any, ...]] = []
    signal = Signal()

    def callback(*arguments: Any) -> None:
        calls.append(arguments)
        signal.notify()

    start(callback)
    if not calls:
        yield signal
    return calls[0]


def rejecting(call: Call, job: Job) -> Job:
    """Run `job`, and send the expected errors of a read to the client."""
    try:
        yield from job
    except Exception as error:
        is_expected = isinstance(error, MvccError | BackendError | TooManyRanges | TooManyRequests)
        if reject_if_corrupt(call, error) or not is_expected:
            raise
        reject(call, status_of(error))
