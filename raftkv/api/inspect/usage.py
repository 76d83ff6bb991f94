"""Inspect.Usage: what fills the store. It goes through all of it, in slices between other work."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status, refuse, status_of
from raftkv.api.inspect.task import Task
from raftkv.backend import BackendError
from raftkv.mvcc.usage import MOST_PREFIXES, TooManyPrefixesError, UsageScan
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.backend import Backend
    from raftkv.rpc.service import Call
    from raftkv.server.scheduler import Scheduler

NO_DEPTH: Final = Status(Code.INVALID_ARGUMENT, "the depth must be at least 1")
_TOO_DEEP: Final = Status(Code.OUT_OF_RANGE, f"there are more than {MOST_PREFIXES} prefixes: ask for less depth")


class Usage:
    def __init__(self, context: ApiContext, backend: Backend, scheduler: Scheduler) -> None:
        self._context = context
        self._backend = backend
        self._scheduler = scheduler

    def usage(self, call: Call, request: inspect_pb2.UsageRequest, _message: bytes) -> None:
        if request.depth < 1:
            refuse(call, NO_DEPTH)
            return
        try:
            pin = self._backend.pin()
        except BackendError as failure:
            refuse(call, status_of(failure))
            return
        scan = UsageScan(pin.txn, self._backend.tables, request.prefix, request.depth)
        header = self._context.header_now()
        self._scheduler.add(Task(call, lambda: _go_on(call, header, scan), pin.close))


def _go_on(call: Call, header: bytes, scan: UsageScan) -> bool:
    try:
        if not scan.step():
            return True
    except TooManyPrefixesError:
        refuse(call, _TOO_DEEP)
        return False
    found = (
        inspect_pb2.PrefixUsage(prefix=prefix, keys=each.keys, revisions=each.revisions, bytes=each.size_bytes)
        for prefix, each in sorted(scan.found.items())
    )
    call.reply(header + inspect_pb2.UsageResponse(prefixes=found).SerializeToString())
    return False
