"""Inspect.Samples: this member's load and latency during the last hour."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.api.inspect.task import start_inspection
from raftkv.pb import inspect_pb2
from raftkv.server.timeline.samples import INTERVAL_S, Sample

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.steps import Steps


def samples(context: ApiContext, call: Call, request: inspect_pb2.SamplesRequest, _message: bytes) -> None:
    start_inspection(context, call, _respond(context, call, request.after))


def _respond(context: ApiContext, call: Call, after_s: int) -> Steps[None]:
    response = inspect_pb2.SamplesResponse(interval_s=INTERVAL_S)
    for name, column in zip(Sample._fields, zip(*context.node.samples.after(after_s), strict=True), strict=False):
        getattr(response, name).extend(column)
    yield
    call.reply(context.header_now() + response.SerializeToString())
