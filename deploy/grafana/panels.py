"""The content of the dashboard: rows of panels with their queries. `make_dashboard` turns it into Grafana's JSON.

$S stands for the selector of the chosen cluster and members. Queries use only metrics that are in
docs/reference/metrics.md. In legends, `make_dashboard` replaces {{instance}} and {{To}} with the names of the members.
"""

from __future__ import annotations

from typing import NamedTuple

Queries = dict[str, str]
"""Legend -> query."""


class Panel(NamedTuple):
    title: str
    unit: str
    queries: Queries
    description: str = ""
    """What it shows and which values are good. Grafana shows it under the (i) in the corner."""


class Stat(NamedTuple):
    """A tile with the latest value."""

    title: str
    unit: str
    queries: Queries
    description: str = ""
    shows_name: bool = False
    """Show the legend instead of the value."""
    is_bad_above_zero: bool = False
    """Otherwise it is bad at zero."""
    otherwise: str = ""
    """The query whose result is shown if the others have none."""


def quantile(share: float, name: str, by: str = "instance") -> str:
    return f"histogram_quantile({share}, sum by ({by}, le) (rate({name}_bucket{{$S}}[$__rate_interval])))"


def write_quantile(share: float, name: str) -> str:
    """For work that an idle cluster does not do. See IDLE."""
    return f"{quantile(share, name)} >= 0 or histogram_quantile({share}, sum by (instance, le) ({name}_bucket{{$S}}))"


def rate(name: str, by: str = "") -> str:
    rates = f"rate({name}{{$S}}[$__rate_interval])"
    return f"sum by ({by}) ({rates})" if by else rates


def each(legend: str, query: str) -> Queries:
    return {f"{{{{{legend}}}}}": query}


IDLE = "Without writes, the value is that since the member started."
OR_ZERO = " or on () 0 * count(etcd_server_has_leader{$S})"
"""Unlike vector(0), it reports nothing while no member is scraped."""
NO_LEADER = (
    'label_replace(max(etcd_server_has_leader{$S}) == 0, "member", "none", "", "")'
    ' or on () label_replace(vector(0), "member", "unknown", "", "")'
)
"""A tile that shows names ignores Grafana's "No value" and stays blank, so these words are names of series too."""
FSYNC = "etcd_disk_wal_fsync_duration_seconds"
ROUND_TRIP = "etcd_network_peer_round_trip_time_seconds"
FAILURES = "Unknown|DeadlineExceeded|ResourceExhausted|FailedPrecondition|Internal|Unavailable|DataLoss"
STREAMS = (
    'sum(grpc_server_started_total{{$S, grpc_service="{0}", grpc_type="bidi_stream"}})'
    ' - sum(grpc_server_handled_total{{$S, grpc_service="{0}", grpc_type="bidi_stream"}})'
)

ROWS: dict[str, tuple[Panel | Stat, ...]] = {
    "Cluster": (
        Stat(
            "Leader",
            "none",
            each("instance", "etcd_server_is_leader{$S} == 1"),
            "None: no scraped member has a leader. Unknown: any leader is among those not scraped or not selected.",
            shows_name=True,
            otherwise=NO_LEADER,
        ),
        Stat("Members up", "none", {"up": 'sum(up{job="$cluster"})'}, "Members that Prometheus can scrape."),
        Stat("Members with a leader", "none", {"members": "sum(etcd_server_has_leader{$S})"}),
        Stat(
            "Links down",
            "none",
            {"links": "count(etcd_network_active_peers{$S} == 0)" + OR_ZERO},
            "Connections from a member to a peer. Each direction counts.",
            is_bad_above_zero=True,
        ),
        Stat(
            "Alarms",
            "none",
            {"alarms": "sum(max by (alarm_type, server_id) (etcd_debugging_server_alarms{$S}))" + OR_ZERO},
            "Active NOSPACE and CORRUPT alarms.",
            is_bad_above_zero=True,
        ),
        Stat(
            "Firing alerts",
            "none",
            {"alerts": 'count(ALERTS{job="$cluster", alertstate="firing", severity!="info"})' + OR_ZERO},
            "Critical alerts and warnings of deploy/prometheus/raftkv.rules.yaml.",
            is_bad_above_zero=True,
        ),
        Panel("Leader over time", "none", each("instance", "etcd_server_is_leader{$S}"), "1 for the leader."),
        Panel(
            "WAL fsync, p99",
            "s",
            each("instance", write_quantile(0.99, FSYNC)),
            f"Every write waits for an fsync. Should be below 10 ms. {IDLE}",
        ),
        Panel(
            "Peer RTT, p99",
            "s",
            {"{{instance}} to {{To}}": quantile(0.99, ROUND_TRIP, "instance, To")},
            "Includes delays of both event loops. Should be below 10 ms. A gap means that the link was down.",
        ),
        Panel(
            "Links",
            "none",
            {"{{instance}} to {{To}}": 'label_replace(etcd_network_active_peers{$S}, "To", "$1", "Remote", "(.*)")'},
            "1 while a member is connected to that peer.",
        ),
        Panel(
            "Leader changes",
            "none",
            each("instance", "increase(etcd_server_leader_changes_seen_total{$S}[$__rate_interval])"),
            "As seen by each member. There should be none; a restart of the leader causes one or two.",
        ),
        Panel(
            "Members with a leader",
            "none",
            each("instance", "etcd_server_has_leader{$S}"),
            "0 while a member has no leader. It then accepts no writes.",
        ),
    ),
    "Raft log": (
        Panel(
            "Entries committed",
            "ops",
            each("instance", rate("etcd_server_proposals_committed_total")),
            "Log entries per second. One entry has all requests that arrived together, so under load there are far "
            "fewer entries than requests.",
        ),
        Panel(
            "Pending proposals",
            "none",
            each("instance", "etcd_server_proposals_pending{$S}"),
            "Write requests that wait for their result, on the member that the client is connected to.",
        ),
        Panel(
            "Failed proposals",
            "ops",
            each("instance", rate("etcd_server_proposals_failed_total")),
            "Writes that timed out, or failed because there was no leader.",
        ),
        Panel(
            "Entries behind",
            "none",
            {
                "not stored by {{peer}}": 'max by (peer) (raftkv_peer_behind_entries{job="$cluster"})',
                "not applied by {{instance}}": (
                    "etcd_server_proposals_committed_total{$S} - etcd_server_proposals_applied_total{$S}"
                ),
            },
            "Committed entries that a member has not stored, according to the leader, or has not applied.",
        ),
        Panel(
            "Requests per log entry",
            "none",
            {
                "mean {{instance}}": "sum by (instance) (rate(raftkv_batch_requests_sum{$S}[$__rate_interval]))"
                " / sum by (instance) (rate(raftkv_batch_requests_count{$S}[$__rate_interval])) > 0"
                " or 0 * sum by (instance) (raftkv_batch_requests_count{$S})"
            },
            "On the members that propose entries. Under load there are more requests in each entry.",
        ),
        Panel(
            "Data comparisons",
            "ops",
            {
                "{{instance}}": rate("raftkv_state_hash_checks_total"),
                "differences {{instance}}": rate("raftkv_state_hash_differences_total"),
            },
            "Followers compare their data with that of the leader all the time. There must be no difference.",
        ),
    ),
    "Requests": (
        Panel(
            "Calls",
            "reqps",
            each(
                "grpc_method",
                'sum by (grpc_method) (rate(grpc_server_started_total{$S, grpc_type="unary"}[$__rate_interval])) > 0',
            )
            | {"all": 'sum(rate(grpc_server_started_total{$S, grpc_type="unary"}[$__rate_interval]))' + OR_ZERO},
        ),
        Panel(
            "Failed calls",
            "reqps",
            each(
                "grpc_code",
                f'sum by (grpc_code) (rate(grpc_server_handled_total{{$S, grpc_code=~"{FAILURES}"}}'
                "[$__rate_interval]))",
            ),
            "By code. Excludes client errors.",
        ),
        Panel(
            "Operations",
            "ops",
            {
                "put": f"max({rate('etcd_mvcc_put_total')})",
                "delete": f"max({rate('etcd_mvcc_delete_total')})",
                "txn": f"max({rate('etcd_mvcc_txn_total')})",
                "range": f"sum({rate('etcd_mvcc_range_total')})",
            },
            "Writes: the rate of the fastest member, because all apply the same ones. Reads: the sum of all members. "
            "A transaction with one operation counts as that operation.",
        ),
        Panel(
            "Slow requests",
            "reqps",
            each("instance", rate("raftkv_slow_requests_total")),
            "Requests that take longer than --warning-unary-request-duration, 300 ms by default.",
        ),
        Panel(
            "Bytes from and to clients",
            "Bps",
            {
                "in {{instance}}": rate("etcd_network_client_grpc_received_bytes_total"),
                "out {{instance}}": rate("etcd_network_client_grpc_sent_bytes_total"),
            },
        ),
    ),
    "Large responses": (
        Panel(
            "Memory in use",
            "bytes",
            each("instance", "raftkv_list_bytes_in_flight{$S}"),
            "Memory of large responses, from reading until they are sent. At the limit, further ones wait.",
        ),
        Panel("Waiting", "none", each("instance", "raftkv_lists_waiting{$S}")),
        Panel(
            "Rejected or aborted",
            "ops",
            {
                "rejected {{instance}}": rate("raftkv_lists_refused_total"),
                "aborted {{instance}}": rate("raftkv_lists_given_up_total"),
            },
            "Rejected: too many were waiting. Aborted: the client did not read its response.",
        ),
    ),
    "Disk": (
        Panel("WAL fsync, median", "s", each("instance", write_quantile(0.5, FSYNC)), IDLE),
        Panel(
            "Backend commit, p99",
            "s",
            each("instance", write_quantile(0.99, "etcd_disk_backend_commit_duration_seconds")),
            f"Commits to the memory-mapped database, without fsync. 25 ms is slow. {IDLE}",
        ),
        Panel(
            "Applying a batch, p99",
            "s",
            each("instance", write_quantile(0.99, "etcd_server_apply_duration_seconds")),
            IDLE,
        ),
        Panel(
            "Checkpoints, p99",
            "s",
            each("instance", write_quantile(0.99, "raftkv_checkpoint_duration_seconds")),
            f"Time to sync the database, in a thread. {IDLE}",
        ),
        Panel(
            "Age of the last checkpoint",
            "s",
            each("instance", "raftkv_checkpoint_age_seconds{$S}"),
            "Normally up to five seconds plus the duration of a checkpoint.",
        ),
        Panel("Bytes written to the WAL", "Bps", each("instance", rate("etcd_disk_wal_write_bytes_total"))),
    ),
    "Store": (
        Panel(
            "Database size",
            "bytes",
            {
                "{{instance}}": "etcd_mvcc_db_total_size_in_bytes{$S}",
                "in use {{instance}}": "etcd_mvcc_db_total_size_in_use_in_bytes{$S}",
            },
        ),
        Panel(
            "Quota usage",
            "percentunit",
            each("instance", "etcd_mvcc_db_total_size_in_use_in_bytes{$S} / (etcd_server_quota_backend_bytes{$S} > 0)"),
            "At 100 % all writes are rejected.",
        ),
        Panel(
            "Keys",
            "short",
            each("instance", "etcd_debugging_mvcc_keys_total{$S}"),
        ),
        Panel(
            "Revisions",
            "short",
            {
                "current": "max(etcd_debugging_mvcc_current_revision{$S})",
                "compacted": "max(etcd_debugging_mvcc_compact_revision{$S})",
            },
            "Clients can read the revisions between the two.",
        ),
        Panel(
            "Revisions deleted by compactions",
            "ops",
            each("instance", rate("etcd_debugging_mvcc_db_compaction_keys_total")),
        ),
        Panel(
            "Read transactions and backups",
            "none",
            {
                "open read transactions {{instance}}": "etcd_mvcc_db_open_read_transactions{$S}",
                "backups in 24 h {{instance}}": "increase(raftkv_backups_total{$S}[24h])",
            },
        ),
    ),
    "Peers": (
        Panel("Peer RTT, median", "s", {"{{instance}} to {{To}}": quantile(0.5, ROUND_TRIP, "instance, To")}),
        Panel(
            "Bytes between members",
            "Bps",
            {
                "in {{instance}}": rate("etcd_network_peer_received_bytes_total", "instance"),
                "out {{instance}}": rate("etcd_network_peer_sent_bytes_total", "instance"),
            },
        ),
        Panel(
            "Lost messages",
            "ops",
            {"{{instance}} to {{To}}": rate("etcd_network_peer_sent_failures_total")},
            "Messages to members that are down or cannot be reached.",
        ),
    ),
    "Watches and leases": (
        Panel(
            "Streams",
            "none",
            {"watch": STREAMS.format("etcdserverpb.Watch"), "lease": STREAMS.format("etcdserverpb.Lease")},
        ),
        Panel(
            "Watchers",
            "none",
            {
                "{{instance}}": "etcd_debugging_mvcc_watcher_total{$S}",
                "slow {{instance}}": "etcd_debugging_mvcc_slow_watcher_total{$S}",
            },
            "A slow watcher has not received all past events yet.",
        ),
        Panel(
            "Watchers behind",
            "none",
            each("instance", "raftkv_watch_lag_revisions{$S}"),
            "Revisions that the slowest watcher has yet to read.",
        ),
        Panel("Events to watchers", "ops", each("instance", rate("etcd_debugging_mvcc_events_total"))),
        Panel(
            "Leases",
            "ops",
            {
                "granted": f"max({rate('etcd_debugging_lease_granted_total')})",
                "revoked": f"max({rate('etcd_debugging_lease_revoked_total')})",
                "expired": f"sum({rate('etcd_debugging_server_lease_expired_total')})",
                "renewed": f"sum({rate('etcd_debugging_lease_renewed_total')})",
            },
            "All members grant and revoke the same leases. Only the leader counts renewed and expired ones.",
        ),
    ),
    "Process": (
        Panel(
            "Event loop delay, p99",
            "s",
            each("instance", quantile(0.99, "raftkv_loop_lag_seconds")),
            "All requests on the member wait that long. 10 ms is normal under full load.",
        ),
        Panel(
            "CPU",
            "percentunit",
            each("instance", rate("process_cpu_seconds_total")),
            "100 % is one core. The event loop can use one core.",
        ),
        Panel(
            "Resident memory",
            "bytes",
            each("instance", "process_resident_memory_bytes{$S}"),
            "Includes mapped pages of the store, which the kernel frees when it needs memory.",
        ),
        Panel(
            "File descriptors",
            "short",
            {"{{instance}}": "process_open_fds{$S}", "limit {{instance}}": "process_max_fds{$S}"},
        ),
        Panel(
            "Duration of a scrape, p99",
            "s",
            each("instance", quantile(0.99, "raftkv_scrape_duration_seconds")),
            "On the event loop, in steps of a millisecond.",
        ),
        Panel("Uptime", "s", each("instance", "time() - process_start_time_seconds{$S}")),
    ),
    "Connections and abuse": (
        Panel(
            "Connections",
            "none",
            {
                "{{port}} {{instance}}": "raftkv_connections{$S}",
                "rejected {{port}} {{instance}}": rate("raftkv_connections_refused_total"),
            },
        ),
        Panel(
            "HTTP/2 abuse",
            "ops",
            {
                "floods": f"sum({rate('raftkv_http2_floods_total')})",
                "ping strikes": f"sum({rate('raftkv_http2_ping_strikes_total')})",
                "protocol errors": f"sum({rate('raftkv_http2_protocol_errors_total')})",
                "handshake timeouts": f"sum({rate('raftkv_http2_handshake_timeouts_total')})",
                "keepalive timeouts": f"sum({rate('raftkv_http2_keepalive_timeouts_total')})",
                "streams rejected": f"sum({rate('raftkv_http2_streams_refused_total')})",
                "streams reset by clients": f"sum({rate('raftkv_http2_streams_reset_by_peer_total')})",
            },
        ),
        Panel(
            "HTTP abuse and rejected calls",
            "ops",
            {
                "413": f"sum({rate('raftkv_http_bodies_refused_total')})",
                "pipelining": f"sum({rate('raftkv_http_pipelining_closes_total')})",
                "idle": f"sum({rate('raftkv_http_idle_closes_total')})",
                "calls rejected": f"sum({rate('raftkv_rpc_calls_rejected_total')})",
                "deadlines exceeded": f"sum({rate('raftkv_rpc_calls_expired_total')})",
            },
        ),
    ),
}

OPTIONAL_ROWS: dict[str, tuple[Panel | Stat, ...]] = {
    "With Kubernetes": (
        Panel(
            "Requests by resource",
            "reqps",
            {"{{method}} {{prefix}}": rate("raftkv_registry_requests_total", "method, prefix")},
            "Requests of a Kubernetes API server: keys below /registry/.",
        ),
        Panel(
            "Bytes received by resource", "Bps", each("prefix", rate("raftkv_registry_received_bytes_total", "prefix"))
        ),
        Panel("Bytes read by resource", "Bps", each("prefix", rate("raftkv_registry_sent_bytes_total", "prefix"))),
    ),
    "With --metrics=extensive": (
        Panel(
            "Call latency, p99",
            "s",
            each(
                "grpc_method",
                "histogram_quantile(0.99, sum by (grpc_method, le) (rate(grpc_server_handling_seconds_bucket"
                '{$S, grpc_type="unary"}[$__rate_interval])))',
            ),
            "Measured on the server. Needs --metrics=extensive.",
        ),
    ),
    "With prefix quotas": (
        Panel(
            "Prefix quota usage",
            "percentunit",
            {
                f"{{{{prefix}}}} {unit}": f"max by (prefix) (raftkv_prefix_quota_used_{unit}{{$S}} "
                f"/ raftkv_prefix_quota_max_{unit}{{$S}})"
                for unit in ("bytes", "keys")
            },
            "Writes beyond 100 % are rejected. Empty unless a prefix has a quota.",
        ),
    ),
    "With TLS": (
        Panel(
            "TLS handshakes",
            "ops",
            {
                "successful {{port}}": rate("raftkv_tls_handshakes_total", "port"),
                "failed {{port}}": rate("raftkv_tls_handshakes_failed_total", "port"),
            },
        ),
        Panel(
            "Certificates expire in",
            "s",
            {"{{side}} {{instance}}": "raftkv_tls_certificate_expiry_timestamp_seconds{$S} - time()"},
            "No data without TLS.",
        ),
    ),
}
"""Collapsed, because they have no data unless that feature is in use."""
