"""Inspect.Usage: storage use by key prefix. Reads all keys with the requested prefix, in steps."""

from __future__ import annotations

from contextlib import closing
from operator import itemgetter
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import Status, reject
from raftkv.api.inspect.task import encode_in_steps, start_inspection
from raftkv.pb import inspect_pb2
from raftkv.prefix_tree import Counted, PrefixTree
from raftkv.rpc.codes import Code
from raftkv.state.apply.prefix_quotas import quota_message
from raftkv.state.mvcc.usage import count_usage

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.steps import Steps

NO_DEPTH: Final = Status(Code.INVALID_ARGUMENT, "the depth must be at least 1")
_NO_MEASURE: Final = Status(Code.INVALID_ARGUMENT, "the measure must be BYTES, KEYS or REVISIONS")
MAX_PREFIXES: Final = 100_000
_COUNTERS: Final = 3
"""In the order of UsageRequest.Measure."""


def usage(context: ApiContext, call: Call, request: inspect_pb2.UsageRequest, _message: bytes) -> None:
    if request.depth < 1:
        reject(call, NO_DEPTH)
    elif not 0 <= request.measure < _COUNTERS:
        reject(call, _NO_MEASURE)
    else:
        start_inspection(context, call, _count(context, call, request))


def _count(context: ApiContext, call: Call, request: inspect_pb2.UsageRequest) -> Steps[None]:
    header = context.header_now()
    quotas = [
        quota_message(each)
        for each in context.node.store.all_quotas
        if each.prefix.startswith(request.prefix) or request.prefix.startswith(each.prefix)
    ]
    limit = min(request.limit, MAX_PREFIXES) if request.limit > 0 else MAX_PREFIXES
    tree = PrefixTree(request.prefix, _COUNTERS, limit, itemgetter(request.measure))
    with closing(context.node.backend.pin()) as pin:
        tables, compacted = context.node.backend.tables, context.node.store.compacted_revision
        yield from count_usage(pin.txn, tables, request.prefix, request.depth, compacted, tree)
    body = yield from encode_in_steps((yield from tree.rows()), _encode)
    rest = inspect_pb2.UsageResponse(quotas=quotas, rolled_up=tree.rolled_up)
    call.reply(header + body + rest.SerializeToString())


def _encode(row: Counted) -> bytes:
    prefix, (size_bytes, keys, revisions) = row
    usage = inspect_pb2.PrefixUsage(prefix=prefix, keys=keys, revisions=revisions, bytes=size_bytes)
    return inspect_pb2.UsageResponse(prefixes=[usage]).SerializeToString()
