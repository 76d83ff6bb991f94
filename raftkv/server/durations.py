"""Histograms that several parts of a member share, for the metrics."""

from __future__ import annotations

from raftkv.observability.metrics.tables import new_histogram


class Durations:
    """Seconds."""

    def __init__(self) -> None:
        self.apply = new_histogram("etcd_server_apply_duration_seconds")
        """For each batch of entries."""
        self.hash = new_histogram("etcd_mvcc_hash_duration_seconds")
        self.hash_kv = new_histogram("etcd_mvcc_hash_rev_duration_seconds")
        self.loop_lag = new_histogram("raftkv_loop_lag_seconds")
        self.snapshot = new_histogram("etcd_disk_backend_snapshot_duration_seconds")
        """For each snapshot that was sent completely."""
        self.wal_fsync = new_histogram("etcd_disk_wal_fsync_duration_seconds")
        self.wal_write = new_histogram("etcd_disk_wal_write_duration_seconds")
