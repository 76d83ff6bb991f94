"""Exports spans with OpenTelemetry's SDK. Only this module imports it, and only in the exporter process."""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Sequence
from pathlib import Path
from time import monotonic_ns, time_ns
from typing import TYPE_CHECKING, Final

from grpc import ChannelCredentials, Compression, ssl_channel_credentials
from opentelemetry.attributes import BoundedAttributes
from opentelemetry.exporter.otlp.proto.grpc.trace_exporter import OTLPSpanExporter
from opentelemetry.sdk.resources import OTELResourceDetector, Resource
from opentelemetry.sdk.trace import Event, ReadableSpan, SpanLimits
from opentelemetry.sdk.trace.export import SpanExportResult
from opentelemetry.sdk.util.instrumentation import InstrumentationScope
from opentelemetry.trace import SpanContext, SpanKind, Status, StatusCode, TraceFlags, TraceState

from raftkv.version import RAFTKV_VERSION

if TYPE_CHECKING:
    from raftkv.api.tracing.spans import Attributes, Record
    from raftkv.config.model import TracingConfig

DEFAULT_TIMEOUT_MS: Final = 10_000


def _variable(name: str) -> str:
    """Removes it from the environment, so that the SDK does not read it too."""
    specific, general = (os.environ.pop(f"OTEL_EXPORTER_OTLP_{each}{name}", "").strip() for each in ("TRACES_", ""))
    return specific or general


def _target(address: str) -> str:
    """grpcio lacks two forms that Go's gRPC takes."""
    address = address.removeprefix("passthrough:///")
    return f"localhost{address}" if address.startswith(":") else address


def _credentials(address: str) -> ChannelCredentials | None:
    """None if no setting asks for TLS. Raises OSError, where etcd would fall back to plain text.

    The SDK would ignore a client certificate without a CA, or with the CA in the other variant of the variables.
    """
    ca, cert, key = map(_variable, ("CERTIFICATE", "CLIENT_CERTIFICATE", "CLIENT_KEY"))
    insecure, endpoint = _variable("INSECURE").lower(), _variable("ENDPOINT").lower()
    # The flag replaces the address in ENDPOINT, but HEADERS may hold a key that was meant to go there by TLS.
    is_secure = insecure != "true" if insecure else endpoint.startswith("https:")
    if not (ca or cert or key or is_secure or address.lower().startswith("https:")):
        return None
    roots = ca or ssl.get_default_verify_paths().cafile  # grpcio has its own list, which lacks a company's CA
    files = (roots, key, cert) if cert and key else (roots,)
    return ssl_channel_credentials(*(Path(each).read_bytes() if each else None for each in files))


def _timeout_s() -> float:
    text = _variable("TIMEOUT")
    return (int(text) if text.isdecimal() else DEFAULT_TIMEOUT_MS) / 1000


def _limits() -> SpanLimits | None:
    """None if a variable has a value that only etcd takes, such as -1 for no limit."""
    try:
        return SpanLimits()
    except ValueError:
        return None


class _LastMessage(logging.Handler):
    """OpenTelemetry says only in its logs why an export has failed."""

    text = ""

    def emit(self, record: logging.LogRecord) -> None:
        self.text = record.getMessage()


class Collector:
    def __init__(self, config: TracingConfig) -> None:
        self._logs = _LastMessage()
        logging.getLogger().addHandler(self._logs)
        instance = {"service.instance.id": config.instance_id} if config.instance_id else {}
        self._resource = (
            OTELResourceDetector().detect().merge(Resource({"service.name": config.service_name, **instance}))
        )
        self._scope = InstrumentationScope("raftkv", RAFTKV_VERSION)
        self._server: Attributes = {"server.address": config.server_address}
        if config.server_port:
            self._server["server.port"] = config.server_port
        self._limits = _limits()
        credentials = _credentials(config.address)
        self._exporter = OTLPSpanExporter(
            _target(config.address),
            insecure=credentials is None,
            credentials=credentials,
            # These two as etcd reads them. The SDK would take the timeout for seconds, and reject "none".
            timeout=_timeout_s(),
            compression=Compression.Gzip if _variable("COMPRESSION") == "gzip" else Compression.NoCompression,
            # grpcio would send even to localhost through a proxy.
            channel_options=(("grpc.enable_http_proxy", 0),),  # type: ignore[arg-type]
        )

    def export(self, records: Sequence[Record]) -> str | None:
        """Blocks, and retries for some seconds. Returns why it has failed, or None."""
        epoch_ns = time_ns() - monotonic_ns()
        try:
            result = self._exporter.export([self._span(each, epoch_ns) for each in records])
        except Exception as failure:
            return repr(failure)
        return None if result is SpanExportResult.SUCCESS else self._logs.text

    def _span(self, record: Record, epoch_ns: int) -> ReadableSpan:
        name, trace_id, state, span_id, parent_id, is_call, start_ns, end_ns, attributes, events, error = record
        flags, trace_state = TraceFlags(TraceFlags.SAMPLED), TraceState.from_header([state])
        attributes = attributes | self._server if is_call else attributes
        limits = self._limits
        return ReadableSpan(
            name,
            SpanContext(trace_id, span_id, False, flags, trace_state),
            SpanContext(trace_id, parent_id, is_call, flags) if parent_id else None,
            self._resource,
            BoundedAttributes(limits.max_span_attributes, attributes, max_value_len=limits.max_span_attribute_length)
            if limits
            else attributes,
            [Event(text, timestamp=epoch_ns + at_ns) for text, at_ns in events],
            kind=SpanKind.SERVER if is_call else SpanKind.INTERNAL,
            status=Status() if error is None else Status(StatusCode.ERROR, error),
            start_time=epoch_ns + start_ns,
            end_time=epoch_ns + end_ns,
            instrumentation_scope=self._scope,
        )
