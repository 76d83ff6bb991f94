"""Where the value of each metric comes from: one reader for each family of `raftkv.observability.metrics`.

Components count in plain integers and know nothing of Prometheus. This module maps their counters to metric families. A
reader is called once per scrape, on the event loop.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from operator import attrgetter
from typing import TYPE_CHECKING, Final

from raftkv.api.errors import status_of
from raftkv.api.grpc.status import reported_quota_bytes
from raftkv.api.http.offline import repair_readers, serving_readers
from raftkv.api.methods import MethodRow, served_rows
from raftkv.api.registry_counts import METHODS, READS
from raftkv.config.tables import FEATURE_GATES
from raftkv.display.escape import visible_prefix
from raftkv.observability.health.conditions import explain
from raftkv.observability.histogram import Histogram
from raftkv.observability.limit_hits import HITS
from raftkv.observability.logging import setup
from raftkv.observability.metrics.exposition import Labels, Reader
from raftkv.observability.metrics.process import Descriptors, max_virtual_memory_bytes
from raftkv.observability.metrics.tables import EXTENSIVE
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import GO_NAMES
from raftkv.rpc.service import MethodKind
from raftkv.server.maintenance.disk_space import DiskState
from raftkv.server.maintenance.postponed import Work
from raftkv.storage.backend.schema import SCHEMA_VERSION
from raftkv.version import ETCD_VERSION, RAFTKV_VERSION

if TYPE_CHECKING:
    from raftkv.api.audit.recorder import AuditRecorder
    from raftkv.api.http.health import CheckCount, HealthPages
    from raftkv.api.listeners import Serving
    from raftkv.api.registry_counts import RegistryCounts
    from raftkv.rpc.stats import MethodStats, Stats
    from raftkv.rpc.tls.contexts import Tls
    from raftkv.server.node import Node
    from raftkv.server.transport.link import Link
    from raftkv.server.transport.transfers import Transfers

Series = Iterable[tuple[Labels, float]]

TYPES: Final = {MethodKind.UNARY: "unary", MethodKind.SERVER_STREAM: "server_stream", MethodKind.BIDI: "bidi_stream"}
"""The values of the label grpc_type."""

MAX_ALARMS: Final = 64
"""Exported series. A client can raise an alarm for any member id, so those of real members come first."""

_PORT_COUNTERS: Final = {
    "raftkv_connections_accepted_total": "connections_accepted",
    "raftkv_connections_refused_total": "connections_refused",
    "raftkv_http2_protocol_errors_total": "protocol_errors",
    "raftkv_http2_floods_total": "floods",
    "raftkv_http2_ping_strikes_total": "ping_strikes",
    "raftkv_http2_keepalive_timeouts_total": "keepalive_timeouts",
    "raftkv_http2_handshake_timeouts_total": "handshake_timeouts",
    "raftkv_http2_streams_refused_total": "streams_refused",
    "raftkv_http2_streams_reset_by_peer_total": "streams_reset_by_peer",
    "raftkv_http2_streams_reset_total": "streams_reset_by_us",
    "raftkv_http_bodies_refused_total": "http_bodies_rejected",
    "raftkv_http_pipelining_closes_total": "http_pipelining_closes",
    "raftkv_http_idle_closes_total": "http_idle_closes",
    "raftkv_rpc_calls_rejected_total": "calls_rejected",
    "raftkv_rpc_calls_expired_total": "calls_expired",
    "raftkv_rpc_handler_errors_total": "handler_errors",
    "raftkv_tls_handshakes_total": "tls_handshakes",
    "raftkv_tls_handshakes_failed_total": "tls_handshakes_failed",
}
"""Metric family -> attribute of `Stats`."""


def readers(
    node: Node,
    server: Serving,
    health: HealthPages,
    registry: RegistryCounts,
    recorder: AuditRecorder | None,
    descriptors: Descriptors,
    scrapes: Histogram,
) -> dict[str, Reader]:
    """Metric family -> reader, for every family that the configuration enables."""
    return {
        **_server(node, health),
        **_disk(node),
        **_network(node),
        **_store(node),
        **_prefix_quotas(node),
        **_calls(server.stats, served_rows(node.config), timed=node.config.metrics == "extensive"),
        **_own(node, server),
        **_tls(server),
        **_registry(node, registry),
        "raftkv_rate_limited_requests_total": lambda: [
            ((limit,), count) for limit, count in node.counters.rate_limited.items()
        ],
        "raftkv_limit_rejections_total": lambda: [((limit.label,), count) for limit, count in HITS.counts.items()],
        "raftkv_audit_records_total": lambda: 0 if recorder is None else recorder.records,
        "raftkv_audit_records_lost_total": lambda: 0 if recorder is None else recorder.lost,
        "raftkv_scrape_duration_seconds": lambda: scrapes,
        "os_fd_used": lambda: descriptors.used,
        "os_fd_limit": lambda: descriptors.limit,
        "process_virtual_memory_max_bytes": max_virtual_memory_bytes,
    }


# --- the member -------------------------------------------------------------------------------------------------------


def _server(node: Node, health: HealthPages) -> dict[str, Reader]:
    counters = node.counters
    promotions, installer = node.promotions, node.installer
    config = node.config
    gates = [((name, gate.stage.upper()), name) for name, gate in FEATURE_GATES.items()]
    return {
        **serving_readers(lambda: node.conditions.allowed.ready, lambda: bool(node.leader_id)),
        "etcd_server_is_leader": lambda: int(node.leader_id == node.member_id),
        "etcd_server_is_learner": lambda: int(node.is_learner),
        "etcd_server_leader_changes_seen_total": lambda: counters.leader_changes,
        "raftkv_failovers_total": lambda: counters.failovers,
        "raftkv_root_password_unenforced": lambda: int(node.root_login.is_unenforced),
        "raftkv_election_timeout_seconds": lambda: config.election_timeout_ms / 1000,
        "etcd_server_learner_promote_successes": lambda: promotions.promoted,
        "etcd_server_learner_promote_failures": lambda: _promotions_failed(promotions.failed.values()),
        "etcd_server_heartbeat_send_failures_total": lambda: counters.late_heartbeats,
        "etcd_server_proposals_committed_total": lambda: node.committed,
        "etcd_server_proposals_applied_total": lambda: node.applier.index,
        "etcd_server_proposals_pending": lambda: node.proposals.pending,
        "etcd_server_proposals_failed_total": lambda: node.proposals.failed,
        "etcd_server_slow_apply_total": lambda: counters.slow_applies,
        "etcd_server_slow_read_indexes_total": lambda: node.reads.slow,
        "etcd_server_read_indexes_failed_total": lambda: node.reads.failed,
        "etcd_server_snapshot_apply_in_progress_total": lambda: int(installer.installing),
        "etcd_server_apply_duration_seconds": lambda: ((("Batch", "true", "v3"), node.durations.apply),),
        "etcd_server_quota_backend_bytes": lambda: reported_quota_bytes(node),
        "etcd_server_version": lambda: (((ETCD_VERSION,), 1),),
        "etcd_server_id": lambda: (((f"{node.member_id:x}",), 1),),
        "etcd_server_feature_enabled": lambda: ((labels, int(config.feature_gates[name])) for labels, name in gates),
        "etcd_server_health_success": lambda: health.health_count.passes,
        "etcd_server_health_failures": lambda: health.health_count.failed,
        "etcd_server_healthcheck": lambda: (
            ((name, probe), each.passed) for (probe, name), each in _checks_run(health.check_counts)
        ),
        "etcd_server_healthchecks_total": lambda: _check_totals(health.check_counts),
        "etcd_cluster_version": lambda: _cluster_version(node.applier.cluster_version),
    }


def _promotions_failed(failures: Iterable[tuple[Exception, int]]) -> Series:
    counts: Counter[Labels] = Counter()
    for error, count in failures:
        counts[(status_of(error).text,)] += count
    return counts.items()


def _checks_run(counts: Mapping[tuple[str, str], CheckCount]) -> Iterator[tuple[tuple[str, str], CheckCount]]:
    """The checks that a probe has run at least once."""
    return ((key, each) for key, each in counts.items() if each.passes or each.failed)


def _check_totals(counts: Mapping[tuple[str, str], CheckCount]) -> Series:
    for (probe, name), each in _checks_run(counts):
        if each.passes:
            yield (name, "success", probe), each.passes
        if each.failed:
            yield (name, "error", probe), each.failed


def _cluster_version(version: str) -> Series:
    return [((version.rpartition(".")[0],), 1)] if version else []


# --- disk -------------------------------------------------------------------------------------------------------------


def _disk(node: Node) -> dict[str, Reader]:
    durations, defragmenter = node.durations, node.defragmenter
    return {
        "etcd_disk_wal_fsync_duration_seconds": lambda: durations.wal_fsync,
        "etcd_disk_wal_write_duration_seconds": lambda: durations.wal_write,
        "etcd_disk_wal_write_bytes_total": lambda: node.counters.wal_bytes,
        "etcd_disk_backend_commit_duration_seconds": lambda: node.backend.commit_durations,
        "etcd_disk_backend_defrag_duration_seconds": lambda: defragmenter.durations,
        "etcd_disk_backend_snapshot_duration_seconds": lambda: durations.snapshot,
        "etcd_disk_defrag_inflight": lambda: int(defragmenter.running),
        "etcd_snap_db_save_total_duration_seconds": lambda: node.installer.saves,
    }


# --- peers ------------------------------------------------------------------------------------------------------------


def _network(node: Node) -> dict[str, Reader]:
    peer_manager = node.peer_manager
    service = node.peer_service
    own = f"{node.member_id:x}"

    def per_link(value: Callable[[Link], float]) -> Callable[[], Series]:
        return lambda: (((own, f"{link.peer_id:x}"), value(link)) for link in peer_manager.links)

    def to_link(value: Callable[[Link], float | Histogram]) -> Reader:
        return lambda: (((f"{link.peer_id:x}",), value(link)) for link in peer_manager.links)

    def transfers(table: Mapping[int, Transfers], attribute: str) -> Reader:
        value = attrgetter(attribute)
        return lambda: (((f"{member_id:x}",), value(each)) for member_id, each in table.items())

    found: dict[str, Reader] = {
        "raftkv_member_info": lambda: (((node.config.name,), 1),),
        "raftkv_cluster_info": lambda: (((f"{node.cluster_id:x}",), 1),),
        "raftkv_peer_info": lambda: (
            ((node.config.name, f"{peer.id:x}", peer.name or f"{peer.id:x}"), 1)
            for peer in node.members
            if peer.id != node.member_id
        ),
        "raftkv_peer_not_serving": lambda: (
            ((peer.name or f"{peer.id:x}", explain(link.not_serving).condition), 1)
            for peer in node.members
            if (link := peer_manager.links.get(peer.id)) is not None and link.not_serving
        ),
        "raftkv_peer_round_trip_seconds": lambda: (
            ((f"{link.peer_id:x}",), link.median_rtt_s) for link in peer_manager.links if link.up and link.rtt_s
        ),
        "raftkv_peer_behind_entries": lambda: _entries_behind(node),
        "raftkv_voters": lambda: sum(not each.is_learner for each in node.members),
        "raftkv_voters_serving": lambda: sum(not each.is_learner and _serves(node, each.id) for each in node.members),
        "etcd_network_active_peers": per_link(lambda link: int(link.is_connected)),
        "etcd_network_known_peers": lambda: (((own, f"{member.id:x}"), 1) for member in node.members),
        "etcd_network_disconnected_peers_total": per_link(lambda link: link.disconnects),
        "etcd_network_peer_sent_bytes_total": to_link(lambda link: link.sent_bytes),
        "etcd_network_peer_sent_failures_total": to_link(lambda link: link.lost),
        "etcd_network_peer_round_trip_time_seconds": to_link(lambda link: link.round_trips),
        "etcd_network_peer_received_bytes_total": lambda: _by_member(service.received_from),
        "etcd_network_peer_received_failures_total": lambda: _by_member(service.malformed_from),
    }
    tables = {"send": peer_manager.snapshots.transfers.members, "receive": node.installer.transfers.members}
    for direction, table in tables.items():
        found[f"etcd_network_snapshot_{direction}_success"] = transfers(table, "succeeded")
        found[f"etcd_network_snapshot_{direction}_failures"] = transfers(table, "failed")
        found[f"etcd_network_snapshot_{direction}_inflights_total"] = transfers(table, "in_flight")
        found[f"etcd_network_snapshot_{direction}_total_duration_seconds"] = transfers(table, "durations")
    return found


def _serves(node: Node, member_id: int) -> bool:
    if member_id == node.member_id:
        return node.conditions.allowed.ready
    link = node.peer_manager.links.get(member_id)
    return link is not None and link.up and not link.not_serving


def _entries_behind(node: Node) -> Series:
    status = node.raft_status()
    for peer in node.members:
        progress, link = status.progress.get(peer.id), node.peer_manager.links.get(peer.id)
        if progress is not None and link is not None and link.up:
            # A new leader knows no match until the peer has accepted an append, which may take a snapshot.
            yield (peer.name or f"{peer.id:x}",), max(status.committed - (progress.match or link.last_index), 0)


def _by_member(counts: Mapping[int, int]) -> Series:
    return (((f"{member_id:x}",), count) for member_id, count in counts.items())


# --- the store and the leases -----------------------------------------------------------------------------------------


def _store(node: Node) -> dict[str, Reader]:
    store, backend, hub, lessor = node.store, node.backend, node.hub, node.lessor
    compactor, compaction, durations = node.compactor, node.store.compaction, node.durations
    ttls = lessor.granted_ttls
    assert ttls is not None, "the node measures them"
    alarms = _Alarms(node)
    return {
        "etcd_mvcc_range_total": lambda: store.ranges,
        "etcd_mvcc_put_total": lambda: store.puts,
        "etcd_mvcc_delete_total": lambda: store.deletions,
        "etcd_mvcc_txn_total": lambda: store.transactions,
        "etcd_mvcc_db_total_size_in_bytes": lambda: backend.size_bytes,
        "etcd_mvcc_db_total_size_in_use_in_bytes": lambda: backend.in_use_bytes,
        "etcd_mvcc_db_open_read_transactions": lambda: backend.pin_count,
        "etcd_mvcc_hash_duration_seconds": lambda: durations.hash,
        "etcd_mvcc_hash_rev_duration_seconds": lambda: durations.hash_kv,
        "etcd_debugging_mvcc_current_revision": lambda: store.current_revision,
        "etcd_debugging_mvcc_compact_revision": lambda: store.compacted_revision,
        "etcd_debugging_mvcc_keys_total": lambda: store.live_keys,
        "etcd_debugging_mvcc_watch_stream_total": lambda: hub.statistics().streams,
        "etcd_debugging_mvcc_watcher_total": lambda: hub.statistics().watchers,
        "etcd_debugging_mvcc_slow_watcher_total": lambda: hub.statistics().slow,
        "etcd_debugging_mvcc_events_total": lambda: hub.statistics().events_sent,
        "etcd_debugging_mvcc_pending_events_total": lambda: hub.statistics().backlog_revisions,
        "etcd_debugging_mvcc_total_put_size_in_bytes": lambda: node.counters.applied_bytes,
        "etcd_debugging_mvcc_db_compaction_pause_duration_milliseconds": lambda: compactor.steps_ms,
        "etcd_debugging_mvcc_db_compaction_total_duration_milliseconds": lambda: compactor.totals_ms,
        "etcd_debugging_mvcc_db_compaction_last": lambda: compactor.last_s,
        "etcd_debugging_mvcc_db_compaction_keys_total": lambda: compaction.removed,
        "etcd_debugging_lease_granted_total": lambda: lessor.granted,
        "etcd_debugging_lease_revoked_total": lambda: lessor.revoked,
        "etcd_debugging_lease_renewed_total": lambda: lessor.renewed,
        "etcd_debugging_lease_ttl_total": lambda: ttls,
        "etcd_debugging_server_lease_expired_total": lambda: node.lease_keeper.expired,
        "etcd_debugging_server_alarms": alarms.read,
        "etcd_debugging_auth_revision": lambda: node.auth.revision,
    }


def _prefix_quotas(node: Node) -> dict[str, Reader]:
    def series(attribute: str, *, with_zero: bool = True) -> Reader:
        value = attrgetter(attribute)
        return lambda: [
            ((visible_prefix(each.prefix),), value(each)) for each in node.store.all_quotas if with_zero or value(each)
        ]

    return {
        "raftkv_prefix_quota_used_bytes": series("used_bytes"),
        "raftkv_prefix_quota_used_keys": series("used_keys"),
        "raftkv_prefix_quota_max_bytes": series("max_bytes", with_zero=False),
        "raftkv_prefix_quota_max_keys": series("max_keys", with_zero=False),
        "raftkv_prefix_quota_rejections_total": series("rejections"),
    }


class _Alarms:
    """A cleared alarm is still exported, as 0. Otherwise a graph would show a gap instead of a drop."""

    def __init__(self, node: Node) -> None:
        self._node = node
        self._seen: dict[Labels, None] = {}

    def read(self) -> Series:
        members = self._node.members
        alarms = sorted(self._node.alarms.active(), key=lambda alarm: (members.get(alarm[0]) is None, alarm))
        active = dict.fromkeys(
            (rpc_pb2.AlarmType.Name(kind), f"{member_id:x}")  # type: ignore[arg-type]
            for member_id, kind in alarms[:MAX_ALARMS]
        )
        self._seen = dict.fromkeys([*(active | self._seen)][:MAX_ALARMS])
        return [(labels, int(labels in active)) for labels in self._seen]


# --- gRPC -------------------------------------------------------------------------------------------------------------


def _calls(stats: Stats, rows: Mapping[str, MethodRow], *, timed: bool) -> dict[str, Reader]:
    """Every method has its series from the start."""
    methods = [_Method(f"/{name}".encode(), TYPES[row.kind], stats) for name, row in rows.items()]
    totals = {
        "grpc_server_started_total": attrgetter("started"),
        "grpc_server_msg_received_total": attrgetter("received"),
        "grpc_server_msg_sent_total": attrgetter("sent"),
    }

    def total(value: Callable[[MethodStats], int]) -> Callable[[], Series]:
        return lambda: ((each.labels, sum(map(value, each.stats()))) for each in methods)

    found: dict[str, Reader] = {name: total(value) for name, value in totals.items()}
    found["grpc_server_handled_total"] = lambda: (series for each in methods for series in each.handled())
    found["etcd_server_client_requests_total"] = lambda: _client_requests(methods)
    if timed:
        [name] = EXTENSIVE
        found[name] = lambda: ((each.labels, histogram) for each in methods for histogram in each.durations())
    return found


class _Method:
    """The series of one method."""

    __slots__ = ("_coded", "_path", "_stats", "kind", "labels")

    def __init__(self, path: bytes, kind: str, stats: Stats) -> None:
        _, service, method = path.decode().split("/")
        self.kind = kind
        self.labels = (method, service, kind)
        self._coded = [(name, *self.labels) for name in GO_NAMES.values()]
        """Labels with the code, in the order of the codes."""
        self._path = path
        self._stats = stats

    def stats(self) -> list[MethodStats]:
        """One for each client version that has called this method."""
        tables = (self._stats.methods, *self._stats.versions.values())
        return [found for table in tables if (found := table.get(self._path)) is not None]

    def handled(self) -> Iterable[tuple[Labels, int]]:
        found = self.stats()
        if not found:
            return ((labels, 0) for labels in self._coded)
        sums = found[0].handled if len(found) == 1 else map(sum, zip(*(each.handled for each in found), strict=True))
        return zip(self._coded, sums, strict=True)

    def durations(self) -> list[Histogram]:
        """No histogram before the first call."""
        found = [each.durations for each in self.stats() if each.durations is not None]
        return [Histogram.merged(found)] if found else []


def _client_requests(methods: Iterable[_Method]) -> Series:
    """By the version that the client names in its metadata, and by unary or stream."""
    counts: Counter[Labels] = Counter()
    for method in methods:
        kind = "unary" if method.kind == "unary" else "stream"
        for each in method.stats():
            counts[each.client_version, kind] += each.started
    return [(labels, count) for labels, count in counts.items() if count]


# --- raftkv's own -----------------------------------------------------------------------------------------------------


def _own(node: Node, server: Serving) -> dict[str, Reader]:
    checkpoints, budget = node.checkpoints, node.list_budget
    ports = {"client": server.stats, "peer": server.peer_stats}

    def per_port(value: Callable[[Stats], int]) -> Callable[[], Series]:
        return lambda: [((port,), value(stats)) for port, stats in ports.items()]

    found: dict[str, Reader] = {
        "etcd_network_client_grpc_sent_bytes_total": lambda: server.stats.bytes_sent,
        "etcd_network_client_grpc_received_bytes_total": lambda: server.stats.bytes_received,
        "raftkv_build_info": lambda: (((RAFTKV_VERSION,), 1),),
        "raftkv_loop_lag_seconds": lambda: node.durations.loop_lag,
        "raftkv_batch_requests": lambda: node.proposals.batch_requests,
        "raftkv_proposals_retried_total": lambda: node.proposals.retried,
        "raftkv_checkpoint_duration_seconds": lambda: checkpoints.durations,
        "raftkv_checkpoint_age_seconds": lambda: node.now() - checkpoints.durable_s,
        "raftkv_history_bytes": lambda: node.history.sizes.total_bytes,
        "raftkv_history_fills_quota_seconds": lambda: node.history_forecast.full_in_s,
        "raftkv_auto_compaction_on_quota": lambda: int(node.compacts_on_quota),
        "raftkv_quota_compactions_total": lambda: node.quota_keeper.compactions,
        "raftkv_disk_full": lambda: int(node.disk.state >= DiskState.FULL),
        "raftkv_disk_space_postponed": lambda: [
            ((each.name.lower(),), int(each in node.postponed.work)) for each in Work
        ],
        "raftkv_disk_stalled": lambda: int(bool(node.disk_stall.reason)),
        "raftkv_watch_lag_revisions": lambda: node.hub.statistics().backlog_revisions,
        "raftkv_watch_write_delay_seconds_total": lambda: node.scheduler.held_s,
        "raftkv_mvcc_deleted_keys_total": lambda: node.store.deletes,
        "raftkv_slow_requests_total": lambda: node.slow_requests.total,
        "raftkv_log_lines_lost_total": setup.lost_lines,
        "raftkv_state_hash_checks_total": lambda: node.divergence.checked,
        "raftkv_state_hash_differences_total": lambda: node.divergence.differed,
        "raftkv_hash_mismatch_timestamp_seconds": lambda: node.divergence.last_mismatch_s,
        "raftkv_content_hash_checks_total": lambda: node.content_checks.checked,
        "raftkv_content_hash_differences_total": lambda: node.content_checks.differed,
        "raftkv_content_hash_last_check_timestamp_seconds": lambda: node.content_checks.last_s,
        "raftkv_content_hash_overdue_seconds": lambda: node.content_checks.overdue_s,
        "raftkv_backups_total": lambda: node.counters.backups,
        "raftkv_last_backup_timestamp_seconds": lambda: node.counters.last_snapshot_s,
        "raftkv_list_bytes_in_flight": lambda: budget.in_flight_bytes,
        "raftkv_store_format": lambda: SCHEMA_VERSION,
        **repair_readers(node.repairs, is_repairing=False),
        "raftkv_scrub_passes_total": lambda: node.scrubber.passes,
        "raftkv_scrub_bad_pages_total": lambda: node.scrubber.bad_pages,
        "raftkv_scrub_bad_page_timestamp_seconds": lambda: node.scrubber.last_bad_page_s,
        "raftkv_scrub_records_total": lambda: node.scrubber.records,
        "raftkv_scrub_last_success_timestamp_seconds": lambda: node.scrubber.last_finished_s,
        "raftkv_scrub_last_duration_seconds": lambda: node.scrubber.last_duration_s,
        "raftkv_list_cache_bytes": lambda: node.store.range_cache.held_bytes,
        "raftkv_lists_waiting": lambda: budget.waiting,
        "raftkv_lists_refused_total": lambda: budget.rejected,
        "raftkv_lists_given_up_total": lambda: budget.aborted,
        "raftkv_connections": per_port(lambda stats: stats.connections_accepted - stats.connections_closed),
    }
    for name, attribute in _PORT_COUNTERS.items():
        found[name] = per_port(attrgetter(attribute))
    return found


def _tls(server: Serving) -> dict[str, Reader]:
    def per_side(value: Callable[[Tls], float | None]) -> Reader:
        return lambda: [
            ((side,), found) for side, tls in server.tls_sides().items() if (found := value(tls)) is not None
        ]

    return {
        "raftkv_tls_certificate_expiry_timestamp_seconds": per_side(
            lambda tls: tls.loaded.expiry and tls.loaded.expiry.time_s
        ),
        "raftkv_tls_certificate_lifetime_seconds": per_side(
            lambda tls: tls.loaded.expiry and tls.loaded.expiry.lifetime_s
        ),
        "raftkv_tls_ca_expiry_timestamp_seconds": per_side(lambda tls: (ca := tls.loaded.ca_expiry) and ca.time_s),
        "raftkv_tls_ca_lifetime_seconds": per_side(lambda tls: (ca := tls.loaded.ca_expiry) and ca.lifetime_s),
        "raftkv_tls_crl_expiry_timestamp_seconds": per_side(attrgetter("loaded.crl_next_update_s")),
        "raftkv_tls_files_unusable": per_side(lambda tls: int(bool(tls.problem))),
        "raftkv_tls_reloads_total": per_side(attrgetter("reloads")),
        "raftkv_tls_reload_failures_total": per_side(attrgetter("reload_failures")),
    }


def _registry(node: Node, counts: RegistryCounts) -> dict[str, Reader]:
    def per_prefix(attribute: str, methods: Iterable[str] = METHODS) -> Callable[[], Series]:
        value = attrgetter(attribute)
        return lambda: [
            ((method, prefix.decode()), total)
            for method in methods
            for prefix, total in counts[method].totals(value, shows_groups=not node.auth.enabled).items()
        ]

    return {
        "raftkv_registry_requests_total": per_prefix("requests"),
        "raftkv_registry_received_bytes_total": per_prefix("received_bytes"),
        "raftkv_registry_sent_bytes_total": per_prefix("sent_bytes", READS),
    }
