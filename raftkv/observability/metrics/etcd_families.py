"""The metrics of etcd. Never change their names, types, labels or buckets: dashboards and alerts depend on them.

`differs` notes where a metric means something slightly different in raftkv.
"""

from __future__ import annotations

from typing import Final

from raftkv.observability.metrics.family import Family, counter, exponential, gauge, histogram

DISK_S: Final = exponential(0.001, 2, 14)
TRANSFER_S: Final = exponential(0.1, 2, 10)
CALL: Final = ("grpc_method", "grpc_service", "grpc_type")

SERVER: Final = (
    gauge("etcd_server_has_leader", "1 if this member knows of a leader, and serves clients."),
    gauge("etcd_server_is_leader", "1 if this member is the leader."),
    gauge("etcd_server_is_learner", "1 if this member is a learner."),
    counter("etcd_server_leader_changes_seen_total", "Leader changes seen by this member."),
    counter("etcd_server_learner_promote_successes", "Learner promotions while this member was leader."),
    counter(
        "etcd_server_learner_promote_failures",
        "Learner promotions rejected while this member was leader.",
        ("Reason",),
        differs="The reason is the error message returned to the client.",
    ),
    counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member sent late as leader.",
        differs="Counts each late round once (later than twice the heartbeat interval); etcd counts every follower.",
    ),
    gauge("etcd_server_proposals_committed_total", "Index of the last committed entry."),
    gauge("etcd_server_proposals_applied_total", "Index of the last applied entry."),
    gauge(
        "etcd_server_proposals_pending",
        "Proposals waiting to be committed and applied.",
        differs="Counts requests. Under load, one Raft log entry holds many of them, so the two indexes above grow "
        "more slowly than in etcd.",
    ),
    counter("etcd_server_proposals_failed_total", "Proposals that failed without a result."),
    counter(
        "etcd_server_slow_apply_total",
        "Batches that took longer than --warning-apply-duration to apply.",
        differs="Counts batches of entries; etcd counts requests.",
    ),
    counter("etcd_server_slow_read_indexes_total", "ReadIndex requests that had to be retried."),
    counter("etcd_server_read_indexes_failed_total", "ReadIndex requests that failed."),
    gauge("etcd_server_snapshot_apply_in_progress_total", "1 while a received snapshot is being installed."),
    histogram(
        "etcd_server_apply_duration_seconds",
        "Apply latency.",
        exponential(0.0001, 2, 20),
        ("op", "success", "version"),
        differs='One observation for each batch of entries, with op="Batch" and success="true"; etcd measures each '
        "request.",
    ),
    counter(
        "etcd_server_client_requests_total",
        "Client requests, by the API version that the client reports.",
        ("client_api_version", "type"),
        differs="The versions are 3.0 to 3.19, without a patch number. Any other text counts as `other`.",
    ),
    gauge("etcd_server_quota_backend_bytes", "Backend quota in bytes; -1 if there is none."),
    gauge("etcd_server_version", "The etcd version whose API is served; always 1.", ("server_version",)),
    gauge("etcd_server_id", "The ID of this member; always 1.", ("server_id",)),
    gauge(
        "etcd_server_feature_enabled",
        "1 if the feature gate is enabled.",
        ("name", "stage"),
        differs="Excludes AllAlpha and AllBeta, which only set other gates.",
    ),
    counter("etcd_server_health_success", "Successful /health checks."),
    counter("etcd_server_health_failures", "Failed /health checks."),
    gauge("etcd_server_healthcheck", "1 if this /livez or /readyz check last passed.", ("name", "type")),
    counter("etcd_server_healthchecks_total", "/livez and /readyz checks run.", ("name", "status", "type")),
    gauge("etcd_cluster_version", "The agreed cluster version; always 1.", ("cluster_version",)),
)

DISK: Final = (
    histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "WAL fsync latency.",
        DISK_S,
        differs="Measured from the start of the fsync until the event loop sees it complete.",
    ),
    histogram("etcd_disk_wal_write_duration_seconds", "WAL write latency, excluding fsync.", DISK_S),
    gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the WAL."),
    histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "Backend commit latency.",
        DISK_S,
        differs="Excludes fsync, which etcd includes. The backend is synced later, in a thread: see "
        "`raftkv_checkpoint_duration_seconds`.",
    ),
    histogram("etcd_disk_backend_defrag_duration_seconds", "Duration of defragmentations.", exponential(0.1, 2, 13)),
    histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "Time to send a backend snapshot.",
        exponential(0.01, 2, 17),
    ),
    gauge("etcd_disk_defrag_inflight", "1 while the backend is being defragmented."),
    histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "Time to fetch and save a snapshot from a peer.",
        TRANSFER_S,
        differs="Includes transfer, verification and fsync.",
    ),
)

NETWORK: Final = (
    gauge("etcd_network_active_peers", "1 while messages of any size reach the peer.", ("Local", "Remote")),
    gauge("etcd_network_known_peers", "1 for every member of the cluster, this one included.", ("Local", "Remote")),
    counter("etcd_network_disconnected_peers_total", "Connections to the peer that were lost.", ("Local", "Remote")),
    counter(
        "etcd_network_peer_sent_bytes_total",
        "Bytes of Raft messages sent to the peer.",
        ("To",),
        differs="Excludes framing and snapshots.",
    ),
    counter(
        "etcd_network_peer_received_bytes_total",
        "Bytes of Raft messages received from the peer.",
        ("From",),
        differs="Excludes framing and snapshots.",
    ),
    counter(
        "etcd_network_peer_sent_failures_total",
        "Raft messages to the peer that were dropped, because it was disconnected or its queue was full.",
        ("To",),
    ),
    counter("etcd_network_peer_received_failures_total", "Malformed messages received from the peer.", ("From",)),
    histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "Round-trip time to the peer, measured once a second.",
        exponential(0.0001, 2, 16),
        ("To",),
        differs="Measured with a small RPC, so it includes the event loop lag of both members.",
    ),
    counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to clients.",
        differs="All bytes on the sockets, including HTTP/2 framing and HTTP responses. etcd counts only the "
        "messages, about 60 bytes less for each. Not counted with --rpc-server=grpcio.",
    ),
    counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from clients.",
        differs="Counted like the bytes sent.",
    ),
    counter("etcd_network_snapshot_send_success", "Snapshots sent to the peer successfully.", ("To",)),
    counter("etcd_network_snapshot_send_failures", "Snapshot transfers to the peer that failed.", ("To",)),
    gauge("etcd_network_snapshot_send_inflights_total", "Snapshots being sent to the peer.", ("To",)),
    histogram(
        "etcd_network_snapshot_send_total_duration_seconds",
        "Time to send a snapshot to the peer.",
        TRANSFER_S,
        ("To",),
    ),
    counter("etcd_network_snapshot_receive_success", "Snapshots received from the peer successfully.", ("From",)),
    counter("etcd_network_snapshot_receive_failures", "Snapshot transfers from the peer that failed.", ("From",)),
    gauge("etcd_network_snapshot_receive_inflights_total", "Snapshots being received from the peer.", ("From",)),
    histogram(
        "etcd_network_snapshot_receive_total_duration_seconds",
        "Time to receive a snapshot from the peer.",
        TRANSFER_S,
        ("From",),
    ),
)

MVCC: Final = (
    counter(
        "etcd_mvcc_range_total",
        "Range operations on this member, including those in transactions.",
        differs="Excludes the reads of health checks and of transaction compares.",
    ),
    counter("etcd_mvcc_put_total", "Put operations applied."),
    counter(
        "etcd_mvcc_delete_total",
        "Delete operations applied, however many keys each matched. A lease revocation counts one per key.",
    ),
    counter(
        "etcd_mvcc_txn_total",
        "Transactions with more than one operation, including revocations of leases with several keys.",
    ),
    gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the database, including free pages."),
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "Size of the database, excluding free pages."),
    gauge("etcd_mvcc_db_open_read_transactions", "Read transactions held open by long reads and snapshots."),
    histogram("etcd_mvcc_hash_duration_seconds", "Duration of Hash requests.", exponential(0.01, 2, 15)),
    histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "Duration of HashKV requests, and of hashing to compare the members.",
        exponential(0.01, 2, 15),
        differs="Hash and HashKV run in steps. The time includes other work between the steps.",
    ),
    gauge("etcd_debugging_mvcc_current_revision", "Current revision of this member's store."),
    gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction; -1 before the first."),
    gauge(
        "etcd_debugging_mvcc_keys_total",
        "Keys in the store.",
        differs="Excludes deleted keys, which etcd counts until they are compacted.",
    ),
    gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams."),
    gauge("etcd_debugging_mvcc_watcher_total", "Watchers."),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Unsynced watchers, which are catching up from history."),
    counter("etcd_debugging_mvcc_events_total", "Events sent to watchers."),
    gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "How far unsynced watchers are behind.",
        differs="Number of revisions that the slowest one has yet to read. raftkv queues no events for slow watchers.",
    ),
    gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of applied requests.",
        differs="Size of whole Raft log entries, including deletions and about 10 bytes of overhead per request. etcd "
        "counts only keys and values of puts.",
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "Duration of one compaction step.",
        exponential(1, 2, 13),
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "Time to delete all revisions of a compaction.",
        exponential(100, 2, 14),
    ),
    gauge(
        "etcd_debugging_mvcc_db_compaction_last", "Unix time at which the last compaction started; 0 before the first."
    ),
    counter("etcd_debugging_mvcc_db_compaction_keys_total", "Revisions deleted by compaction."),
    counter("etcd_debugging_lease_granted_total", "Leases granted."),
    counter("etcd_debugging_lease_revoked_total", "Leases revoked, including expired ones."),
    counter("etcd_debugging_lease_renewed_total", "Leases renewed while this member was leader."),
    histogram("etcd_debugging_lease_ttl_total", "TTL of granted leases in seconds.", exponential(1, 2, 24)),
    counter("etcd_debugging_server_lease_expired_total", "Leases that expired while this member was leader."),
    gauge(
        "etcd_debugging_server_alarms",
        "1 if the alarm is active, 0 once it is cleared.",
        ("alarm_type", "server_id"),
    ),
    gauge("etcd_debugging_auth_revision", "Current revision of the auth store."),
)

GRPC: Final = (
    counter("grpc_server_started_total", "RPCs started.", CALL),
    counter("grpc_server_handled_total", "RPCs completed, by status code.", ("grpc_code", *CALL)),
    counter("grpc_server_msg_received_total", "Messages received.", CALL),
    counter("grpc_server_msg_sent_total", "Messages sent.", CALL),
)

GRPC_EXTENSIVE: Final = (
    histogram(
        "grpc_server_handling_seconds",
        "RPC latency, from request headers to status.",
        (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10),
        CALL,
        differs="Not measured with --rpc-server=grpcio, nor for calls through the JSON gateway.",
    ),
)
"""Only with --metrics=extensive."""

ETCD_FAMILIES: Final[tuple[Family, ...]] = (*SERVER, *DISK, *NETWORK, *MVCC, *GRPC)
