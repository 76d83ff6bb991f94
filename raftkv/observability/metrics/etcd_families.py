"""The metrics of etcd. Never change their names, types, labels or buckets: dashboards and alerts depend on them.

`differs` says where a figure of raftkv means something slightly different. ABSENT lists the metrics of etcd that raftkv
does not have.
"""

from __future__ import annotations

from typing import Final

from raftkv.observability.metrics.family import Absent, Family, counter, exponential, gauge, histogram

DISK_S: Final = exponential(0.001, 2, 14)
TRANSFER_S: Final = exponential(0.1, 2, 10)
CALL: Final = ("grpc_method", "grpc_service", "grpc_type")

SERVER: Final = (
    gauge("etcd_server_has_leader", "1 while this member knows a leader."),
    gauge("etcd_server_is_leader", "1 while this member leads."),
    gauge("etcd_server_is_learner", "1 while this member is a learner."),
    counter("etcd_server_leader_changes_seen_total", "Leaders that became known anew, to this member."),
    counter("etcd_server_learner_promote_successes", "Learners made voters while this member led."),
    counter(
        "etcd_server_learner_promote_failures",
        "Promotions refused while this member led.",
        ("Reason",),
        differs="The reason is the error text that the client gets.",
    ),
    counter(
        "etcd_server_heartbeat_send_failures_total",
        "Heartbeats that this member as leader sent late.",
        differs="Counts each late round once (later than twice the heartbeat interval); etcd counts every follower.",
    ),
    gauge("etcd_server_proposals_committed_total", "Index of the last entry known to be committed."),
    gauge("etcd_server_proposals_applied_total", "Index of the last entry applied."),
    gauge(
        "etcd_server_proposals_pending",
        "Requests that wait for their result.",
        differs="Counts requests. Under load, one log entry has many of them, so the two indexes above grow more "
        "slowly than in etcd.",
    ),
    counter("etcd_server_proposals_failed_total", "Requests that ended without a result."),
    counter(
        "etcd_server_slow_apply_total",
        "Batches whose applying took longer than --warning-apply-duration.",
        differs="Counts batches of entries; etcd counts requests.",
    ),
    counter("etcd_server_slow_read_indexes_total", "Rounds of linearizable reads that had to be asked for again."),
    counter("etcd_server_read_indexes_failed_total", "Rounds of linearizable reads that were given up."),
    gauge("etcd_server_snapshot_apply_in_progress_total", "1 while a received store is being put in place."),
    histogram(
        "etcd_server_apply_duration_seconds",
        "How long applying took.",
        exponential(0.0001, 2, 20),
        ("op", "success", "version"),
        differs='One observation for each batch of entries, with op="Batch" and success="true"; etcd measures each '
        "request.",
    ),
    counter(
        "etcd_server_client_requests_total",
        "Calls begun, by the API version that the client says it has.",
        ("client_api_version", "type"),
        differs="At most 32 versions, so that clients cannot use up the memory. Further ones count as `other`.",
    ),
    gauge("etcd_server_quota_backend_bytes", "Largest size that the store may reach; -1: any."),
    gauge("etcd_server_version", "The version of etcd that is spoken; always 1.", ("server_version",)),
    gauge("etcd_server_id", "Which member this is; always 1.", ("server_id",)),
    gauge(
        "etcd_server_feature_enabled",
        "1 for a feature gate that is on.",
        ("name", "stage"),
        differs="Without AllAlpha and AllBeta, which only set other gates.",
    ),
    counter("etcd_server_health_success", "/health requests answered with healthy."),
    counter("etcd_server_health_failures", "/health requests answered with not healthy."),
    gauge("etcd_server_healthcheck", "1 for a check of /livez or /readyz that passed the last time.", ("name", "type")),
    counter("etcd_server_healthchecks_total", "Checks of /livez and /readyz made.", ("name", "status", "type")),
    gauge("etcd_cluster_version", "The cluster version agreed on; always 1.", ("cluster_version",)),
)

DISK: Final = (
    histogram(
        "etcd_disk_wal_fsync_duration_seconds",
        "How long syncing the log took.",
        DISK_S,
        differs="From the start of the sync, in the kernel or in a thread, until the event loop learns of its end.",
    ),
    histogram("etcd_disk_wal_write_duration_seconds", "How long writing to the log took, without the sync.", DISK_S),
    gauge("etcd_disk_wal_write_bytes_total", "Bytes written to the log."),
    histogram(
        "etcd_disk_backend_commit_duration_seconds",
        "How long committing to the store took.",
        DISK_S,
        differs="Without fsync, which etcd includes. The sync comes later, in a thread: "
        "`raftkv_checkpoint_duration_seconds`.",
    ),
    histogram("etcd_disk_backend_defrag_duration_seconds", "How long defragmenting took.", exponential(0.1, 2, 13)),
    histogram(
        "etcd_disk_backend_snapshot_duration_seconds",
        "How long sending a whole copy of the store took.",
        exponential(0.01, 2, 17),
    ),
    gauge("etcd_disk_defrag_inflight", "1 while the store is being defragmented."),
    histogram(
        "etcd_snap_db_save_total_duration_seconds",
        "How long fetching a copy of another member's store, and saving it, took.",
        TRANSFER_S,
        differs="Includes the transfer, the check and the sync.",
    ),
)

NETWORK: Final = (
    gauge("etcd_network_active_peers", "1 while there is a connection to that member.", ("Local", "Remote")),
    gauge("etcd_network_known_peers", "1 for every member of the cluster, this one included.", ("Local", "Remote")),
    counter("etcd_network_disconnected_peers_total", "Connections to that member that were lost.", ("Local", "Remote")),
    counter(
        "etcd_network_peer_sent_bytes_total",
        "Bytes of Raft messages sent to that member.",
        ("To",),
        differs="Without frames, and without copies of the store.",
    ),
    counter(
        "etcd_network_peer_received_bytes_total",
        "Bytes of Raft messages received from that member.",
        ("From",),
        differs="Without frames, and without copies of the store.",
    ),
    counter(
        "etcd_network_peer_sent_failures_total",
        "Raft messages to that member that were dropped, for there was no connection or too much was queued.",
        ("To",),
    ),
    counter("etcd_network_peer_received_failures_total", "Malformed messages of that member.", ("From",)),
    histogram(
        "etcd_network_peer_round_trip_time_seconds",
        "Round trip to that member, measured once a second.",
        exponential(0.0001, 2, 16),
        ("To",),
        differs="Measured with a small call, so it includes delays of the event loops of both members.",
    ),
    counter(
        "etcd_network_client_grpc_sent_bytes_total",
        "Bytes sent to clients.",
        differs="Everything on the sockets, including HTTP/2 frames and HTTP answers. etcd counts only messages, about "
        "60 bytes less for each. Not counted with --rpc-server=grpcio.",
    ),
    counter(
        "etcd_network_client_grpc_received_bytes_total",
        "Bytes received from clients.",
        differs="As for the bytes sent.",
    ),
    counter("etcd_network_snapshot_send_success", "Copies of the store that the member has received whole.", ("To",)),
    counter("etcd_network_snapshot_send_failures", "Copies of the store that the member gave up.", ("To",)),
    gauge("etcd_network_snapshot_send_inflights_total", "Copies of the store being sent.", ("To",)),
    histogram(
        "etcd_network_snapshot_send_total_duration_seconds",
        "How long sending a copy of the store took.",
        TRANSFER_S,
        ("To",),
    ),
    counter("etcd_network_snapshot_receive_success", "Copies of the store received from that member.", ("From",)),
    counter("etcd_network_snapshot_receive_failures", "Copies that could not be received.", ("From",)),
    gauge("etcd_network_snapshot_receive_inflights_total", "Copies of the store being received.", ("From",)),
    histogram(
        "etcd_network_snapshot_receive_total_duration_seconds",
        "How long receiving a copy of the store took.",
        TRANSFER_S,
        ("From",),
    ),
)

MVCC: Final = (
    counter(
        "etcd_mvcc_range_total",
        "Range operations on this member, those in transactions included.",
        differs="Without the reads of health checks and of compares in transactions.",
    ),
    counter("etcd_mvcc_put_total", "Put operations applied."),
    counter(
        "etcd_mvcc_delete_total",
        "Delete operations applied, however many keys each found; for a lease that ends, one per key.",
    ),
    counter(
        "etcd_mvcc_txn_total", "Transactions of more than one operation; a lease that ends with several keys is one."
    ),
    gauge("etcd_mvcc_db_total_size_in_bytes", "Size of the store, free pages included."),
    gauge("etcd_mvcc_db_total_size_in_use_in_bytes", "The same without free pages."),
    gauge("etcd_mvcc_db_open_read_transactions", "Snapshots of the store that long reads and copies hold."),
    histogram("etcd_mvcc_hash_duration_seconds", "How long Hash took.", exponential(0.01, 2, 15)),
    histogram(
        "etcd_mvcc_hash_rev_duration_seconds",
        "How long HashKV took.",
        exponential(0.01, 2, 15),
        differs="Hash and HashKV run in slices. The time includes other work between the slices.",
    ),
    gauge("etcd_debugging_mvcc_current_revision", "Newest revision of this member's store."),
    gauge("etcd_debugging_mvcc_compact_revision", "Revision of the last compaction; -1 before the first."),
    gauge(
        "etcd_debugging_mvcc_keys_total",
        "Keys in the store.",
        differs="Without deleted keys, which etcd counts until they are compacted.",
    ),
    gauge("etcd_debugging_mvcc_watch_stream_total", "Open watch streams."),
    gauge("etcd_debugging_mvcc_watcher_total", "Watchers."),
    gauge("etcd_debugging_mvcc_slow_watcher_total", "Watchers that have yet to be told what has happened already."),
    counter("etcd_debugging_mvcc_events_total", "Events given to watchers."),
    gauge(
        "etcd_debugging_mvcc_pending_events_total",
        "How far the watchers being served from history are behind.",
        differs="Number of revisions that the slowest one has yet to read. raftkv queues no events for slow watchers.",
    ),
    gauge(
        "etcd_debugging_mvcc_total_put_size_in_bytes",
        "Bytes of requests applied.",
        differs="Size of whole log entries, including deletions and about 10 bytes of overhead for each request. etcd "
        "counts only keys and values of puts.",
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds",
        "How long one slice of a compaction took.",
        exponential(1, 2, 13),
    ),
    histogram(
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds",
        "How long deleting what a compaction made unreadable took.",
        exponential(100, 2, 14),
    ),
    gauge("etcd_debugging_mvcc_db_compaction_last", "Unix time at which the last compaction began; 0: none yet."),
    counter("etcd_debugging_mvcc_db_compaction_keys_total", "Revisions that compactions have deleted."),
    counter("etcd_debugging_lease_granted_total", "Leases granted."),
    counter("etcd_debugging_lease_revoked_total", "Leases ended."),
    counter("etcd_debugging_lease_renewed_total", "Leases renewed while this member led."),
    histogram("etcd_debugging_lease_ttl_total", "Seconds that leases were granted for.", exponential(1, 2, 24)),
    counter("etcd_debugging_server_lease_expired_total", "Leases that ran out while this member led."),
    gauge(
        "etcd_debugging_server_alarms",
        "1 for an alarm that is active, 0 for one that was.",
        ("alarm_type", "server_id"),
    ),
    gauge("etcd_debugging_auth_revision", "Revision of users and roles."),
)

GRPC: Final = (
    counter("grpc_server_started_total", "Calls begun.", CALL),
    counter("grpc_server_handled_total", "Calls ended, by the status that the client got.", ("grpc_code", *CALL)),
    counter("grpc_server_msg_received_total", "Messages received.", CALL),
    counter("grpc_server_msg_sent_total", "Messages sent.", CALL),
)

GRPC_EXTENSIVE: Final = (
    histogram(
        "grpc_server_handling_seconds",
        "From the head of a call to its status.",
        (0.005, 0.01, 0.025, 0.05, 0.1, 0.25, 0.5, 1, 2.5, 5, 10),
        CALL,
        differs="Not measured with --rpc-server=grpcio, nor for calls through the JSON gateway.",
    ),
)
"""Only with --metrics=extensive."""

ABSENT: Final = (
    Absent(
        "etcd_server_range_duration_seconds", "Single requests are not measured; see `grpc_server_handling_seconds`."
    ),
    Absent(
        "etcd_server_request_duration_seconds", "Single requests are not measured; see `grpc_server_handling_seconds`."
    ),
    Absent("etcd_server_go_version", "raftkv is not written in Go; see `python_info`."),
    Absent(
        "etcd_network_server_stream_failures_total", "A stream between members fails only together with its connection."
    ),
    Absent("etcd_snap_fsync_duration_seconds", "raftkv has no snapshot files."),
    Absent("etcd_snap_db_fsync_duration_seconds", "Part of `etcd_snap_db_save_total_duration_seconds`."),
    Absent("etcd_debugging_snap_save_total_duration_seconds", "raftkv has no snapshot files."),
    Absent("etcd_debugging_snap_save_marshalling_duration_seconds", "raftkv has no snapshot files."),
    Absent(
        "etcd_debugging_disk_backend_commit_rebalance_duration_seconds", "A step of bbolt, which LMDB does not have."
    ),
    Absent("etcd_debugging_disk_backend_commit_spill_duration_seconds", "A step of bbolt, which LMDB does not have."),
    Absent("etcd_debugging_disk_backend_commit_write_duration_seconds", "A step of bbolt, which LMDB does not have."),
    Absent("etcd_debugging_mvcc_index_compaction_pause_duration_milliseconds", "raftkv has no index in memory."),
    *(
        Absent(
            f"etcd_debugging_server_watch_send_loop_{each}_seconds", "raftkv has no send loop for each watch stream."
        )
        for each in (
            "watch_stream_duration",
            "watch_stream_duration_per_event",
            "control_stream_duration",
            "progress_duration",
        )
    ),
    Absent("etcd_debugging_mvcc_range_total", "The old name of `etcd_mvcc_range_total` in etcd 3.5."),
    Absent("process_network_receive_bytes_total", "A figure of the whole machine; node_exporter has it."),
    Absent("process_network_transmit_bytes_total", "A figure of the whole machine; node_exporter has it."),
)

ETCD_FAMILIES: Final[tuple[Family, ...]] = (*SERVER, *DISK, *NETWORK, *MVCC, *GRPC)
