"""A collector that keeps the spans which it gets, and calls that are sampled."""

from __future__ import annotations

import secrets
import threading
from concurrent.futures import ThreadPoolExecutor
from typing import Any, NamedTuple

import grpc
from opentelemetry.proto.collector.trace.v1 import trace_service_pb2, trace_service_pb2_grpc

from bench.harness.ports import free_port
from raftkv.pb import rpc_pb2
from raftkv.system.launcher.ports import HOST
from tests.support.children import children_of
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until

CALLER_SPAN = "00f067aa0ba902b7"
STAGES = {"queue", "wal_fsync", "quorum", "apply", "read_index"}


def _values(attributes) -> dict[str, Any]:
    return {each.key: getattr(each.value, each.value.WhichOneof("value")) for each in attributes}


class Span(NamedTuple):
    raw: Any
    resource: dict[str, Any]

    @property
    def name(self) -> str:
        return self.raw.name

    @property
    def attributes(self) -> dict[str, Any]:
        return _values(self.raw.attributes)

    @property
    def is_call(self) -> bool:
        return self.raw.kind == self.raw.SPAN_KIND_SERVER

    def covers(self, time_ns: int) -> bool:
        return self.raw.start_time_unix_nano <= time_ns <= self.raw.end_time_unix_nano


class Trace:
    """The trace of a caller, which has decided whether it is sampled."""

    def __init__(self, flags: str = "01") -> None:
        self.id = secrets.token_hex(16)
        self.metadata = (("traceparent", f"00-{self.id}-{CALLER_SPAN}-{flags}"),)

    def call(self, method, request, timeout_s: float = PATIENCE_S, metadata=()):
        return method(request, metadata=(*self.metadata, *metadata), timeout=timeout_s)


class Collector(trace_service_pb2_grpc.TraceServiceServicer):
    def __init__(self) -> None:
        self.address = f"{HOST}:{free_port()}"
        self.flags = ("--enable-distributed-tracing", f"--distributed-tracing-address={self.address}")
        self.spans: list[Span] = []
        self.is_responding = threading.Event()
        self.is_responding.set()
        self.seconds_left = 0
        """Until the deadline of the latest export."""
        self.headers: dict[str, str] = {}
        """Of the latest export."""
        self._server = None

    def start(self, credentials: grpc.ServerCredentials | None = None) -> Collector:
        self._server = grpc.server(ThreadPoolExecutor(4))
        trace_service_pb2_grpc.add_TraceServiceServicer_to_server(self, self._server)
        if credentials is None:
            self._server.add_insecure_port(self.address)
        else:
            self._server.add_secure_port(self.address, credentials)
        self._server.start()
        return self

    def stop(self) -> None:
        self.is_responding.set()
        self._server.stop(None).wait()

    def Export(self, request, context):  # noqa: N802
        self.seconds_left = context.time_remaining()
        self.headers = dict(context.invocation_metadata())
        self.is_responding.wait()
        self.spans += [
            Span(span, _values(each.resource.attributes))
            for each in request.resource_spans
            for scope in each.scope_spans
            for span in scope.spans
        ]
        return trace_service_pb2.ExportTraceServiceResponse()

    def of(self, trace: Trace) -> list[Span]:
        return [each for each in self.spans if each.raw.trace_id.hex() == trace.id]

    def wait_for(self, trace: Trace, calls: int = 1) -> dict[str, Span]:
        """The spans by name. Those of a call arrive before its own."""
        wait_until("the trace is exported", lambda: sum(each.is_call for each in self.of(trace)) >= calls)
        return {each.name: each for each in self.of(trace)}

    def catch_up(self, member, metadata=()) -> None:
        """Wait until a new call of this member is traced. Spans are exported in the order in which they end."""
        trace, request = Trace(), rpc_pb2.RangeRequest(key=b"k", serializable=True)

        def is_traced():
            trace.call(member.client.calls.KV.Range, request, metadata=metadata)
            return self.of(trace)

        wait_until("calls are traced", is_traced)


def exporters_of(pid: int) -> list[int]:
    return children_of(pid, "tracing.exporter")
