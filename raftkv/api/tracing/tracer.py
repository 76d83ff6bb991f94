"""Wraps the handlers of a member, and sends the spans of sampled calls to the exporter process."""

from __future__ import annotations

import json
import logging
from dataclasses import asdict
from importlib.util import find_spec
from typing import TYPE_CHECKING, Final, cast

from raftkv.api.forwarded_call import ObservedReceiver
from raftkv.api.record_sender import Child, RecordSender
from raftkv.api.tracing.calls import STREAMS, TracedCall
from raftkv.api.tracing.exporter import EXIT_TIMEOUT_S
from raftkv.api.tracing.sampler import Sampler
from raftkv.api.tracing.spans import Parent, Span
from raftkv.api.tracing.stages import Stages
from raftkv.rpc.service import Method, MethodKind

if TYPE_CHECKING:
    import asyncio

    from raftkv.api.context import LinearizableCall
    from raftkv.config.model import TracingConfig
    from raftkv.rpc.service import Call, Routes, StreamHandler, StreamReceiver, UnaryHandler
    from raftkv.server.node import Node
    from raftkv.system.child_link import Message

_log = logging.getLogger(__name__)

MAX_BACKLOG: Final = 5_000
"""While this many spans wait for the exporter, no further call is sampled. Those in flight still add theirs."""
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

    def follow(self, node: Node) -> LinearizableCall:
        """Record the stages of this member's writes from now on. Returns a `linearizable` that records the wait."""
        return Stages(node).linearizable

    def traced(self, routes: Routes, *, is_inner: bool = False) -> Routes:
        """The same methods, with spans for sampled calls. `is_inner`: for the calls that Lock and Election make."""
        return {path: self._traced(method, is_inner) for path, method in routes.items()}

    def _traced(self, method: Method, is_inner: bool) -> Method:
        def handle(parent: Parent, call: Call, message: bytes) -> None:
            if (span := self._span(method, parent, is_inner)) is not None:
                traced = TracedCall(call, span, is_inner)
                traced.on_request(message)
                if not is_inner:
                    call.when_closed(traced.on_closed)
                call = traced
            cast("UnaryHandler", method.handler)(call, message)

        def open_stream(parent: Parent, call: Call) -> StreamReceiver:
            handler = cast("StreamHandler", method.handler)
            if (span := self._span(method, parent, is_inner)) is None:
                return handler(call)
            traced = STREAMS.get(method.path, TracedCall)(call, span)
            return ObservedReceiver(traced, handler(traced))

        rate = 0.0 if is_inner else self._config.sampled_per_million / 1_000_000
        return Sampler(method, handle if method.kind is MethodKind.UNARY else open_stream, rate).method

    def _span(self, method: Method, parent: Parent, is_inner: bool) -> Span | None:
        """The span of a sampled call, unless the exporter is too far behind."""
        if self.backlog >= MAX_BACKLOG:
            self._skipped_calls += 1
            return None
        name = method.path[1:]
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
