"""Metrics that etcd does not have: raftkv_*, and some about the process. `process` adds those of prometheus_client."""

from __future__ import annotations

from typing import Final

from raftkv.observability.metrics.family import Family, counter, exponential, gauge, histogram

PORT: Final = ("port",)
"""client or peer."""
REGISTRY: Final = ("method", "prefix")
REGISTRY_HERE: Final = (
    "The prefix is the part up to the resource, as in `/registry/pods`. A transaction counts by the key of its first "
    "comparison. Each method has at most 256 prefixes; further ones count as `other`."
)

OWN_FAMILIES: Final[tuple[Family, ...]] = (
    gauge("raftkv_build_info", "The version of raftkv; always 1.", ("version",)),
    histogram(
        "raftkv_loop_lag_seconds",
        "Delay of the event loop, measured ten times a second.",
        exponential(0.001, 2, 13),
    ),
    histogram(
        "raftkv_batch_requests",
        "Number of requests in one log entry, on the member that proposed it.",
        exponential(1, 2, 14),
    ),
    histogram(
        "raftkv_checkpoint_duration_seconds",
        "Duration of checkpoints, which make the store durable. They run in a thread, not on the event loop.",
        exponential(0.001, 2, 16),
    ),
    gauge(
        "raftkv_checkpoint_age_seconds",
        "Time since the last checkpoint. A start after a crash replays the log since then.",
    ),
    gauge(
        "raftkv_disk_full",
        "1 if the disk has no space for more of the store or of the log. The member then lags behind, if a majority "
        "of the others still has space.",
    ),
    gauge("raftkv_watch_lag_revisions", "Number of revisions by which the slowest watcher lags behind."),
    counter("raftkv_mvcc_deleted_keys_total", "Number of deleted keys."),
    counter("raftkv_slow_requests_total", "Requests that took longer than --warning-unary-request-duration."),
    counter("raftkv_log_lines_lost_total", "Log lines that were dropped, because they could not be written in time."),
    counter("raftkv_audit_records_total", "Writes and refused calls that the audit log (--audit-log) was told of."),
    counter(
        "raftkv_audit_records_lost_total", "Those that are missing in the log, because it could not be written in time."
    ),
    counter("raftkv_state_hash_checks_total", "Comparisons of the state of this member with that of another one."),
    counter(
        "raftkv_state_hash_differences_total", "Comparisons that found a difference: one of the two members is wrong."
    ),
    counter("raftkv_backups_total", "Snapshots that clients have saved completely."),
    gauge("raftkv_list_bytes_in_flight", "Memory of large answers, from reading until they are sent."),
    gauge("raftkv_list_cache_bytes", "Memory of the cache of objects that lists have read."),
    gauge("raftkv_lists_waiting", "Large answers that wait for memory to start or to continue."),
    counter("raftkv_lists_refused_total", "Large answers that were refused, because too many were waiting."),
    counter("raftkv_lists_given_up_total", "Large answers that were aborted, because their clients did not read them."),
    gauge("raftkv_workers", "Always 0: --workers has no effect."),
    counter("raftkv_worker_restarts_total", "Always 0: --workers has no effect."),
    gauge("raftkv_connections", "Open connections.", PORT),
    counter("raftkv_connections_accepted_total", "Connections accepted.", PORT),
    counter("raftkv_connections_refused_total", "Connections refused because of the limit.", PORT),
    counter(
        "raftkv_http2_protocol_errors_total", "Connections closed because of a protocol error of the other side.", PORT
    ),
    counter("raftkv_http2_floods_total", "Connections closed because of too many frames that are no requests.", PORT),
    counter("raftkv_http2_ping_strikes_total", "Pings that came earlier than allowed.", PORT),
    counter("raftkv_http2_keepalive_timeouts_total", "Connections closed because a ping was not answered.", PORT),
    counter(
        "raftkv_http2_handshake_timeouts_total",
        "Connections closed because they sent no valid start of a protocol in time.",
        PORT,
    ),
    counter("raftkv_http2_streams_refused_total", "Streams refused because of the limit.", PORT),
    counter("raftkv_http2_streams_reset_by_peer_total", "Streams that the other side reset.", PORT),
    counter("raftkv_http2_streams_reset_total", "Streams that this member reset.", PORT),
    counter(
        "raftkv_http_bodies_refused_total", "HTTP requests answered with 413, because their body was too large.", PORT
    ),
    counter(
        "raftkv_http_pipelining_closes_total",
        "HTTP/1.1 connections closed because too much data came while a request was being served.",
        PORT,
    ),
    counter("raftkv_http_idle_closes_total", "HTTP/1.1 connections closed because they were idle.", PORT),
    counter(
        "raftkv_rpc_calls_rejected_total",
        "Calls refused because of their headers, for example for an unknown path.",
        PORT,
    ),
    counter("raftkv_rpc_calls_expired_total", "Calls whose deadline has passed.", PORT),
    counter("raftkv_rpc_handler_errors_total", "Calls that failed because of a bug in raftkv.", PORT),
    counter("raftkv_tls_handshakes_total", "Successful TLS handshakes.", PORT),
    counter("raftkv_tls_handshakes_failed_total", "Failed TLS handshakes.", PORT),
    gauge(
        "raftkv_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the certificate in use expires.",
        ("side",),
    ),
    gauge(
        "raftkv_tls_ca_expiry_timestamp_seconds",
        "Unix time at which the first of the CA certificates in use expires.",
        ("side",),
    ),
    gauge(
        "raftkv_tls_crl_expiry_timestamp_seconds",
        "Unix time at which the revocation list in use expires.",
        ("side",),
    ),
    counter("raftkv_tls_reloads_total", "Changed TLS files that were loaded.", ("side",)),
    counter("raftkv_tls_reload_failures_total", "Changed TLS files that could not be loaded.", ("side",)),
    counter("raftkv_registry_requests_total", "Requests for keys below /registry/.", REGISTRY, REGISTRY_HERE),
    counter("raftkv_registry_received_bytes_total", "Bytes of these requests.", REGISTRY),
    counter(
        "raftkv_registry_sent_bytes_total",
        "Bytes of the answers to reads among them: Range and RangeStream.",
        REGISTRY,
    ),
    histogram(
        "raftkv_scrape_duration_seconds",
        "Time that a scrape took on the event loop, without other work between its slices.",
        exponential(0.0005, 2, 8),
    ),
)

PROCESS_FAMILIES: Final[tuple[Family, ...]] = (
    gauge("os_fd_used", "File descriptors in use, counted every 10 s."),
    gauge("os_fd_limit", "Limit of file descriptors of this process."),
    gauge("process_virtual_memory_max_bytes", "Limit of virtual memory of this process."),
)
