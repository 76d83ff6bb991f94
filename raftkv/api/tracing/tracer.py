"""Decides which calls are sampled, and sends their spans to the exporter process."""

from __future__ import annotations

import json
import logging
from collections.abc import Mapping
from dataclasses import asdict
from importlib.util import find_spec
from random import random
from typing import TYPE_CHECKING, Final, cast

from raftkv.api.record_sender import Child, RecordSender
from raftkv.api.tracing.calls import STREAMS, TracedCall, TracedReceiver, observe
from raftkv.api.tracing.spans import Span, is_sampled, new_root, parent_of
from raftkv.api.tracing.stages import Stages
from raftkv.rpc.service import Method, MethodKind

if TYPE_CHECKING:
    import asyncio

    from raftkv.api.methods import MethodRow
    from raftkv.config.model import TracingConfig
    from raftkv.rpc.service import Call, Routes, StreamHandler, StreamReceiver, UnaryHandler
    from raftkv.server import Node
    from raftkv.server.callbacks import Linearizable
    from raftkv.system.child_link import Message

_log = logging.getLogger(__name__)

MAX_BACKLOG: Final = 5_000
"""While this many spans wait for the exporter, no further call is sampled. Those that were keep all their spans."""
EXIT_TIMEOUT_S: Final = 1.0
REPORT_INTERVAL_S: Final = 60.0


def start_tracer(loop: asyncio.AbstractEventLoop, config: TracingConfig) -> Tracer | None:
    """None, after a warning, if OpenTelemetry is not installed."""
    try:
        is_installed = find_spec("opentelemetry.exporter.otlp.proto.grpc") is not None
    except ModuleNotFoundError:
        is_installed = False
    if not is_installed:
        _log.warning(
            "distributed tracing is off, because the extra raftkv[tracing] is not installed. Install it with: "
            "pip install opentelemetry-sdk opentelemetry-exporter-otlp-proto-grpc"
        )
        return None
    fields = {"address": config.address, "sampling-rate": config.sampled_per_million}
    _log.info("distributed tracing setup enabled", extra={"kv": fields})
    return Tracer(loop, config)


class Tracer(RecordSender):
    def __init__(self, loop: asyncio.AbstractEventLoop, config: TracingConfig) -> None:
        arguments = (json.dumps(asdict(config)),)
        super().__init__(loop, Child("trace exporter", "raftkv.api.tracing.exporter", arguments, EXIT_TIMEOUT_S))
        self._config = config
        self._skipped_calls = 0
        self._problem = ""
        """Why the exporter has failed since the last warning."""
        self._warned = (0, 0)
        """The counts of lost spans and skipped calls at the last warning."""
        self._next_warning_s = 0.0

    def follow(self, node: Node) -> Linearizable:
        """Record the stages of this member's writes from now on. Returns a `linearizable` that records the wait."""
        return Stages(node).linearizable

    def traced(self, routes: Routes, rows: Mapping[str, MethodRow], *, is_inner: bool = False) -> Routes:
        """The same methods, with spans for sampled calls. `is_inner`: for the calls that Lock and Election make."""
        return {path: self._traced(method, rows[method.path[1:]], is_inner) for path, method in routes.items()}

    def _traced(self, method: Method, row: MethodRow, is_inner: bool) -> Method:
        rate = 0.0 if is_inner else self._config.sampled_per_million / 1_000_000
        parse = row.request.FromString
        handler, open_stream = cast("UnaryHandler", method.handler), cast("StreamHandler", method.handler)
        wrap = STREAMS.get(method.path, TracedCall)

        def handle(call: Call, message: bytes) -> None:
            traceparent = call.metadata("traceparent")
            decision = None if traceparent is None else is_sampled(traceparent)
            if (random() < rate if decision is None else decision) and (span := self._span(call, decision, is_inner)):
                traced = TracedCall(call, span, is_inner)
                observe(traced, parse, message)
                if not is_inner:
                    call.when_closed(traced.on_closed)
                call = traced
            handler(call, message)

        def open_traced(call: Call) -> StreamReceiver:
            decision = is_sampled(call.metadata("traceparent") or "")
            if (random() < rate if decision is None else decision) and (span := self._span(call, decision, is_inner)):
                traced = wrap(call, span)
                return TracedReceiver(traced, parse, open_stream(traced))
            return open_stream(call)

        return method._replace(handler=handle if method.kind is MethodKind.UNARY else open_traced)

    def _span(self, call: Call, has_parent: bool | None, is_inner: bool) -> Span | None:
        """The span of a sampled call, unless the exporter is too far behind."""
        if self._waiting_count + len(self._new) >= MAX_BACKLOG:
            self._skipped_calls += 1
            return None
        parent = parent_of(call) if has_parent else new_root()
        name = call.method.path[1:]
        span = Span(self.add, parent, name, {"rpc.system.name": "grpc", "rpc.method": name})
        if is_inner:
            span.id = parent.span_id  # it stands in for the span of the outer call
        return span

    def _on_batch(self, batch: list[Message]) -> None:
        super()._on_batch(batch)
        self._problem = batch[-1][2]

    def on_tick(self, now_s: float) -> None:
        super().on_tick(now_s)
        if (self.lost, self._skipped_calls) != self._warned and now_s >= self._next_warning_s:
            fields = {
                "address": self._config.address,
                "lost_spans": self.lost - self._warned[0],
                "untraced_calls": self._skipped_calls - self._warned[1],
                "problem": self._problem or "calls are sampled faster than their spans can be exported",
            }
            _log.warning("failed to export some traces", extra={"kv": fields})
            self._warned, self._problem = (self.lost, self._skipped_calls), ""
            self._next_warning_s = now_s + REPORT_INTERVAL_S
