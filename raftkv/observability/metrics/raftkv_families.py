"""Metrics that etcd does not have: raftkv_*, and some about the process. `process` adds those of prometheus_client."""

from __future__ import annotations

from typing import Final

from raftkv.observability.metrics.family import Family, counter, exponential, gauge, histogram

PORT: Final = ("port",)
"""client or peer."""
QUOTA: Final = ("prefix",)
"""A prefix that has a quota."""
REGISTRY: Final = ("method", "prefix")
REGISTRY_HERE: Final = (
    "The prefix is a built-in Kubernetes resource, as in `/registry/pods`, or `other`. While authentication is off, up "
    "to 256 API groups that have objects get a prefix too. A transaction counts by the key of its first compare."
)

OWN_FAMILIES: Final[tuple[Family, ...]] = (
    gauge("raftkv_build_info", "The version of raftkv; always 1.", ("version",)),
    gauge("raftkv_member_info", "The name of this member; always 1.", ("member",)),
    gauge("raftkv_cluster_info", "The id of this member's cluster; always 1.", ("cluster_id",)),
    gauge(
        "raftkv_peer_info",
        "The names at both ends of the link to the peer with the id in To; always 1.",
        ("member", "To", "peer"),
    ),
    gauge(
        "raftkv_peer_not_serving",
        "1 for a peer that reports that it does not serve, with the cause, such as full, stalled or without_data.",
        ("peer", "cause"),
    ),
    gauge(
        "raftkv_peer_round_trip_seconds",
        "Median of the last 16 round trips to a connected peer, which is probed once a second.",
        ("To",),
    ),
    gauge(
        "raftkv_peer_behind_entries",
        "Committed entries that a connected peer has not stored yet. Only the leader exports it.",
        ("peer",),
    ),
    gauge("raftkv_voters", "Voting members of the cluster."),
    gauge("raftkv_voters_serving", "Voting members that serve: among this member, and the peers it is connected to."),
    counter("raftkv_failovers_total", "Elections that this member has won. Transfers of leadership do not count."),
    gauge("raftkv_election_timeout_seconds", "The value of --election-timeout."),
    histogram(
        "raftkv_loop_lag_seconds",
        "Event loop lag, measured ten times a second.",
        exponential(0.001, 2, 13),
    ),
    histogram(
        "raftkv_batch_requests",
        "Number of requests in one Raft log entry, on the member that proposed it.",
        exponential(1, 2, 14),
    ),
    counter(
        "raftkv_proposals_retried_total",
        "Proposals that were lost in a leader change, and that this member queued again for the new leader.",
    ),
    histogram(
        "raftkv_checkpoint_duration_seconds",
        "Duration of checkpoints, which make the backend durable. They run in a thread, not on the event loop.",
        exponential(0.001, 2, 16),
    ),
    gauge(
        "raftkv_checkpoint_age_seconds",
        "Time since the last checkpoint. After a crash, the WAL is replayed from there.",
    ),
    gauge(
        "raftkv_history_bytes",
        "Estimate of the space that a compaction would free. Updated only while over half of the quota is in use, "
        "and either --auto-compaction-on-quota is in effect or nothing else compacts the store.",
    ),
    gauge(
        "raftkv_history_fills_quota_seconds",
        "Estimate of the time until history that nothing compacts has filled the quota; -1 if that is not expected.",
    ),
    counter(
        "raftkv_watch_write_delay_seconds_total",
        "Time for which writes were delayed so that watchers, lists and compaction could keep up.",
    ),
    gauge("raftkv_auto_compaction_on_quota", "1 if --auto-compaction-on-quota is in effect."),
    counter("raftkv_quota_compactions_total", "Compactions that this member started because it was near its quota."),
    gauge(
        "raftkv_disk_full",
        "1 if there is no disk space for the backend or the WAL to grow. The member then lags behind, provided that "
        "a majority still has space.",
    ),
    gauge(
        "raftkv_disk_space_postponed",
        "1 while this work waits for disk space: append, apply, snapshot, checkpoint, compaction, lease_expiry, "
        "lease_checkpoint or defragmentation.",
        ("work",),
    ),
    gauge(
        "raftkv_serving",
        "0 while the member starts, stops, repairs or waits for its data, or cannot apply changes. /readyz says why.",
    ),
    gauge(
        "raftkv_disk_stalled",
        "1 while a write or fsync does not return. The member then fails /livez, and rejects watches.",
    ),
    gauge("raftkv_watch_lag_revisions", "Number of revisions by which the slowest watcher lags behind."),
    counter("raftkv_mvcc_deleted_keys_total", "Number of deleted keys."),
    counter("raftkv_slow_requests_total", "Requests that took longer than --warning-unary-request-duration."),
    counter("raftkv_log_lines_lost_total", "Log lines that were dropped, because they could not be written in time."),
    counter("raftkv_audit_records_total", "Writes and denied requests submitted to the audit log (--audit-log)."),
    counter("raftkv_audit_records_lost_total", "Audit records dropped because they could not be written in time."),
    counter(
        "raftkv_rate_limited_requests_total",
        "Requests rejected, and watchers delayed, by a rate limit. The limit is `default`, `override`, or `anonymous` "
        "for a client without a name.",
        ("limit",),
    ),
    counter(
        "raftkv_limit_rejections_total",
        "Calls and connections rejected by a limit that etcd lacks. The log names the flag that raises it.",
        ("limit",),
    ),
    gauge("raftkv_store_format", "The format of the store. From format 3 on, its records have checksums."),
    counter("raftkv_scrub_passes_total", "Background verifications of the whole store that found it intact."),
    counter("raftkv_scrub_bad_pages_total", "Pages of the store that differed between the disk and the page cache."),
    gauge(
        "raftkv_scrub_bad_page_timestamp_seconds", "When the last such page was found; 0 if none was since the start."
    ),
    counter("raftkv_scrub_records_total", "Records verified in the background."),
    gauge(
        "raftkv_scrub_last_success_timestamp_seconds", "When the last such pass ended; 0 if none has since the start."
    ),
    gauge("raftkv_scrub_last_duration_seconds", "Duration of that pass."),
    counter(
        "raftkv_repairs_total",
        "Repairs of a corrupt `store` or `wal`. The count is kept in the data directory.",
        ("part",),
    ),
    gauge("raftkv_recent_repairs", "Repairs of this data directory in the last seven days."),
    gauge("raftkv_repair_last_timestamp_seconds", "When the last repair ended; 0 if there was none."),
    gauge(
        "raftkv_repair_lost_history_timestamp_seconds",
        "When a repair last had to give up old revisions that had no intact copy; 0 if none did.",
    ),
    gauge("raftkv_repair_in_progress", "1 during a repair, when the member exports only a few metrics."),
    counter("raftkv_state_hash_checks_total", "Comparisons of this member's state hash with a peer's."),
    counter("raftkv_state_hash_differences_total", "State hash mismatches: one of the two members is corrupt."),
    gauge(
        "raftkv_hash_mismatch_timestamp_seconds",
        "When this member last learned that a peer has other data; 0 if it has not since the start.",
    ),
    counter("raftkv_content_hash_checks_total", "Comparisons of this member's stored data with that of its peers."),
    counter("raftkv_content_hash_differences_total", "Comparisons of stored data that found a difference."),
    gauge("raftkv_content_hash_last_check_timestamp_seconds", "Time of the last such comparison; 0 if there was none."),
    gauge("raftkv_content_hash_overdue_seconds", "How long such a comparison has been due without a result."),
    counter("raftkv_backups_total", "Snapshots that clients have downloaded completely."),
    gauge(
        "raftkv_last_backup_timestamp_seconds",
        "When a client last downloaded a snapshot; 0 if none has since the start.",
    ),
    gauge("raftkv_prefix_quota_used_bytes", "Size of the live keys and values under a prefix with a quota.", QUOTA),
    gauge("raftkv_prefix_quota_used_keys", "Number of live keys under a prefix with a quota.", QUOTA),
    gauge("raftkv_prefix_quota_max_bytes", "The limit on that size; absent if there is none.", QUOTA),
    gauge("raftkv_prefix_quota_max_keys", "The limit on that number; absent if there is none.", QUOTA),
    counter(
        "raftkv_prefix_quota_rejections_total",
        "Writes rejected by the quota of a prefix. Every member counts those of the whole cluster.",
        QUOTA,
    ),
    gauge("raftkv_list_bytes_in_flight", "Memory held by large responses in flight."),
    gauge("raftkv_list_cache_bytes", "Memory used by the range cache (--list-cache-bytes)."),
    gauge("raftkv_lists_waiting", "Large responses waiting for a share of the memory budget."),
    counter("raftkv_lists_refused_total", "Large responses rejected because too many were waiting."),
    counter("raftkv_lists_given_up_total", "Large responses aborted because their clients did not read them."),
    gauge("raftkv_connections", "Open connections.", PORT),
    counter("raftkv_connections_accepted_total", "Connections accepted.", PORT),
    counter("raftkv_connections_refused_total", "Connections rejected because of the connection limit.", PORT),
    counter(
        "raftkv_http2_protocol_errors_total", "Connections closed because of a protocol error by the remote side.", PORT
    ),
    counter("raftkv_http2_floods_total", "Connections closed because of a flood of control or empty frames.", PORT),
    counter("raftkv_http2_ping_strikes_total", "Pings received more often than allowed.", PORT),
    counter("raftkv_http2_keepalive_timeouts_total", "Connections closed because a keepalive ping timed out.", PORT),
    counter(
        "raftkv_http2_handshake_timeouts_total",
        "Connections closed because they did not complete a handshake in time.",
        PORT,
    ),
    counter("raftkv_http2_streams_refused_total", "Streams reset with REFUSED_STREAM because of a limit.", PORT),
    counter("raftkv_http2_streams_reset_by_peer_total", "Streams reset by the remote side.", PORT),
    counter("raftkv_http2_streams_reset_total", "Streams reset by this member.", PORT),
    counter(
        "raftkv_http_bodies_refused_total", "HTTP requests rejected with 413 because their body was too large.", PORT
    ),
    counter(
        "raftkv_http_pipelining_closes_total",
        "HTTP/1.1 connections closed because they pipelined too much data.",
        PORT,
    ),
    counter("raftkv_http_idle_closes_total", "HTTP/1.1 connections closed because they were idle.", PORT),
    counter(
        "raftkv_rpc_calls_rejected_total",
        "RPCs rejected because of their headers, for example an unknown method.",
        PORT,
    ),
    counter("raftkv_rpc_calls_expired_total", "RPCs that exceeded their deadline.", PORT),
    counter("raftkv_rpc_handler_errors_total", "RPCs that failed because of a bug in raftkv.", PORT),
    counter("raftkv_tls_handshakes_total", "Successful TLS handshakes.", PORT),
    counter("raftkv_tls_handshakes_failed_total", "Failed TLS handshakes.", PORT),
    gauge(
        "raftkv_tls_certificate_expiry_timestamp_seconds",
        "Unix time at which the certificate in use expires.",
        ("side",),
    ),
    gauge("raftkv_tls_certificate_lifetime_seconds", "The whole validity period of that certificate.", ("side",)),
    gauge(
        "raftkv_tls_ca_expiry_timestamp_seconds",
        "Unix time at which the CA expires that must be renewed first: of the CA file, or in this member's own chain.",
        ("side",),
    ),
    gauge("raftkv_tls_ca_lifetime_seconds", "The whole validity period of that CA.", ("side",)),
    gauge(
        "raftkv_tls_crl_expiry_timestamp_seconds",
        "Unix time at which the revocation list in use expires.",
        ("side",),
    ),
    gauge("raftkv_tls_files_unusable", "1 while the TLS files on disk cannot replace the ones in use.", ("side",)),
    counter("raftkv_tls_reloads_total", "Successful reloads of TLS files.", ("side",)),
    counter("raftkv_tls_reload_failures_total", "Failed reloads of TLS files.", ("side",)),
    gauge(
        "raftkv_root_password_unenforced",
        "1 after `auth disable`, if this member has a root password and so enables authentication at its next start.",
    ),
    counter("raftkv_registry_requests_total", "Requests for keys under /registry/.", REGISTRY, REGISTRY_HERE),
    counter("raftkv_registry_received_bytes_total", "Bytes of requests for keys under /registry/.", REGISTRY),
    counter(
        "raftkv_registry_sent_bytes_total",
        "Bytes of Range and RangeStream responses for keys under /registry/.",
        REGISTRY,
    ),
    histogram(
        "raftkv_scrape_duration_seconds",
        "Event loop time spent on a scrape, excluding other work between its steps.",
        exponential(0.0005, 2, 8),
    ),
)

PROCESS_FAMILIES: Final[tuple[Family, ...]] = (
    gauge("os_fd_used", "File descriptors in use, counted every 10 s."),
    gauge("os_fd_limit", "File descriptor limit of this process."),
    gauge("process_virtual_memory_max_bytes", "Virtual memory limit of this process."),
)
