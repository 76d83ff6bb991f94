"""Inspect.Usage: storage use by key prefix. Scans the whole store, in steps."""

from __future__ import annotations

from contextlib import closing
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status, reject
from raftkv.api.inspect.task import encode_in_steps, start_inspection
from raftkv.pb import inspect_pb2
from raftkv.rpc.codes import Code
from raftkv.state.apply.prefix_quotas import quota_message
from raftkv.state.mvcc.usage import MAX_PREFIXES, TooManyPrefixesError, count_usage

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.scheduler import Scheduler
    from raftkv.state.mvcc import Store
    from raftkv.steps import Steps
    from raftkv.storage.backend import Backend

NO_DEPTH: Final = Status(Code.INVALID_ARGUMENT, "the depth must be at least 1")
_TOO_DEEP: Final = Status(Code.OUT_OF_RANGE, f"there are more than {MAX_PREFIXES} prefixes: use a smaller depth")


class Usage:
    def __init__(self, context: ApiContext, store: Store, backend: Backend, scheduler: Scheduler) -> None:
        self._context = context
        self._store = store
        self._backend = backend
        self._scheduler = scheduler

    def usage(self, call: Call, request: inspect_pb2.UsageRequest, _message: bytes) -> None:
        if request.depth < 1:
            reject(call, NO_DEPTH)
        else:
            start_inspection(self._scheduler, call, self._count(call, request))

    def _count(self, call: Call, request: inspect_pb2.UsageRequest) -> Steps[None]:
        header = self._context.header_now()
        quotas = [
            quota_message(each)
            for each in self._store.all_quotas
            if each.prefix.startswith(request.prefix) or request.prefix.startswith(each.prefix)
        ]
        try:
            with closing(self._backend.pin()) as pin:
                found = yield from count_usage(pin.txn, self._backend.tables, request.prefix, request.depth)
        except TooManyPrefixesError:
            reject(call, _TOO_DEEP)
            return

        def encode(prefix: bytes) -> bytes:
            each = found[prefix]
            usage = inspect_pb2.PrefixUsage(
                prefix=prefix, keys=each.keys, revisions=each.revisions, bytes=each.size_bytes
            )
            return inspect_pb2.UsageResponse(prefixes=[usage]).SerializeToString()

        body = yield from encode_in_steps(sorted(found), encode)
        call.reply(header + body + inspect_pb2.UsageResponse(quotas=quotas).SerializeToString())
