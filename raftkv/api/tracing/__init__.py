"""Distributed tracing, with the spans of etcd and one for each stage of a write (docs/operations/tracing.md).

`tracer` wraps the handlers, `sampler` chooses calls, `calls` records their spans, `operations` has etcd's names and
attributes, and `stages` follows a call through Raft. A separate process (`exporter`) passes the spans to OpenTelemetry
(`otlp`): see docs/internals/design.md.
"""
