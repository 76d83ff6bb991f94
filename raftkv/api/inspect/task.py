"""Runs the long work of an Inspect call. A bug in it fails the call, whereas in other jobs it would stop the member."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status, reject
from raftkv.api.long_call import rejecting, start_unary
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Job, Scheduler

_log = logging.getLogger(__name__)

_FAILED: Final = "inspect request failed (see the member's logs)"


def start_inspection(scheduler: Scheduler, call: Call, job: Job) -> None:
    """`job` sends the response."""
    start_unary(scheduler, call, _guarded(call, job))


def _guarded(call: Call, job: Job) -> Job:
    yield None  # even the first step queues, because many such calls may arrive together
    try:
        yield from rejecting(call, job)
    except Exception as failure:
        _log.exception("inspect request failed")
        reject(call, Status(Code.INTERNAL, f"{_FAILED}: {failure}"))
