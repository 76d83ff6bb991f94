"""Distributed tracing, with the spans of etcd and one for each stage of a write (docs/operations/tracing.md).

`tracer` decides which calls are sampled, `calls` records their spans, `operations` has etcd's names and attributes, and
`stages` follows a call through Raft. A separate process (`exporter`) passes the spans to OpenTelemetry (`otlp`), which
takes several times as long for a put as the member does, and would hold the GIL meanwhile.
"""
