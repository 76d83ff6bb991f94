"""Inspect.Cluster: the diagnosis of `raftkv status` and the recent events, collected by one member from its peers."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.api.errors import Status, reject
from raftkv.api.grpc.status import status_response
from raftkv.api.http.member_page import describe
from raftkv.api.inspect.events import timeline
from raftkv.api.inspect.settings import redacted_response
from raftkv.observability.health.collector import MAX_AGE_S, MAX_ROUNDS, Collector
from raftkv.observability.health.commands import COMPOSE, Caller, supervisor_of
from raftkv.observability.health.findings import Finding, findings
from raftkv.observability.health.links import LinkReport, is_replicating, links, may_have_quorum_elsewhere
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.quotas import QUOTA_FAMILIES, prefix_quotas
from raftkv.observability.health.readings import (
    certificate_expiry_s,
    entries_behind,
    fsync_text,
    has_stalled_disk,
    last_scrub_s,
    quota_bytes,
    repairs,
    round_trip_s,
    sync_p99_s,
    used_bytes,
    version_of,
)
from raftkv.observability.health.summary import LEVEL_NAMES, level_of, state_of, verdict
from raftkv.observability.health.view import REPAIRING, ClusterView, MemberView, Outage, Pages, Report
from raftkv.pb import inspect_pb2, peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.api.inspect.relay import Relay
    from raftkv.rpc.service import Call

_log = logging.getLogger(__name__)

REPORT: Final = "Report"
FIGURES: Final = ("etcd_debugging_mvcc_keys_total", "etcd_debugging_mvcc_watcher_total")
"""The metrics in `MemberState.figures`."""
FAMILIES: Final = (
    "raftkv_build_info",
    "raftkv_content_hash_overdue_seconds",
    "raftkv_disk_full",
    "raftkv_disk_stalled",
    "raftkv_auto_compaction_on_quota",
    "raftkv_history_bytes",
    "raftkv_history_fills_quota_seconds",
    "raftkv_tls_certificate_expiry_timestamp_seconds",
    "raftkv_tls_certificate_lifetime_seconds",
    "raftkv_tls_ca_expiry_timestamp_seconds",
    "raftkv_tls_ca_lifetime_seconds",
    "raftkv_tls_files_unusable",
    "raftkv_election_timeout_seconds",
    "raftkv_hash_mismatch_timestamp_seconds",
    "raftkv_peer_behind_entries",
    "raftkv_scrub_bad_page_timestamp_seconds",
    "etcd_network_active_peers",
    "etcd_disk_wal_fsync_duration_seconds",
    *QUOTA_FAMILIES,
    *FIGURES,
)
"""The metric families that a report includes."""

MetricsExcerpt: TypeAlias = "Callable[[Iterable[str]], str]"
"""Returns these families of /metrics."""


class ClusterCheck:
    def __init__(self, context: ApiContext, relay: Relay, metrics: MetricsExcerpt) -> None:
        self._context = context
        self._node = context.node
        self._relay = relay
        self._metrics = metrics
        self._waiting: list[Call] = []
        self._response = b""
        self._outdated_at_s = float("-inf")
        """Until then the response is reused, because every open console polls."""

    # --- one member ---------------------------------------------------------------------------------------------------

    def report(self, call: Call, _request: Any, _message: bytes) -> None:
        call.reply(self._local_report())

    def _local_report(self) -> bytes:
        return peer_pb2.ReportResponse(
            status=status_response(self._context),
            metrics=self._metrics(FAMILIES),
            page=json.dumps(describe(self._node)),
            settings=redacted_response(self._context),
            events=self._node.events.all(),
        ).SerializeToString()

    # --- all members --------------------------------------------------------------------------------------------------

    def cluster(self, call: Call, _request: inspect_pb2.ClusterRequest, _message: bytes) -> None:
        if time.monotonic() < self._outdated_at_s:
            call.reply(self._response)
            return
        self._waiting.append(call)
        if len(self._waiting) == 1:
            self._ask(Collector(self._node.cluster_id, (each.to_message() for each in self._node.members)), 1)

    def _ask(self, collector: Collector, number: int) -> None:
        """Begin the round with this number."""
        try:
            local_report = self._local_report()
        except Exception as failure:
            self._fail(failure)
            return
        for member in collector.pending:
            if self._node.member_id == member.ID:
                self._on_report((collector, number, member), Code.OK, "", local_report)
            else:
                self._relay.ask(member.ID, REPORT, b"", self._on_report, (collector, number, member))

    def _on_report(
        self, context: tuple[Collector, int, rpc_pb2.Member], code: Code, text: str, response: bytes
    ) -> None:
        collector, number, member = context
        outage = Outage.REPAIRING if text == REPAIRING else Outage.OTHER
        collector.add(member.ID, _decode(member, response) if code is Code.OK else text, outage)
        if collector.pending:
            return
        if number < MAX_ROUNDS:
            collector.forget_outdated()
        if collector.pending:
            self._ask(collector, number + 1)
        else:
            self._respond(collector)

    def _respond(self, collector: Collector) -> None:
        try:
            view = collector.view()._replace(is_from_member=True)
            self._response = self._diagnose(view)
        except Exception as failure:
            self._fail(failure)
            return
        self._outdated_at_s = (
            min((each.report.received_s for each in view.members if each.report), default=0) + MAX_AGE_S
        )
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            call.reply(self._response)

    def _fail(self, failure: Exception) -> None:
        """Otherwise the waiting calls would never finish, nor any later one."""
        _log.exception("cluster health check failed")
        waiting, self._waiting = self._waiting, []
        for call in waiting:
            reject(call, Status(Code.INTERNAL, f"cluster health check failed: {failure}"))

    def _diagnose(self, view: ClusterView) -> bytes:
        problems = findings(view, time.time(), self._caller(view))
        response = inspect_pb2.ClusterResponse(
            verdict=LEVEL_NAMES[level_of(problems)],
            text=verdict(view, problems),
            findings=map(_finding, problems),
            members=(_state(view, each, self._relay.clock_ahead_s(each.id)) for each in view.members),
            quotas=(inspect_pb2.QuotaState(**each._asdict()) for each in prefix_quotas(view)),
            events=timeline(view, self._relay, self._node.member_id),
            time=int(time.time()),
            links=map(_link, links(view)),
            may_have_quorum_elsewhere=may_have_quorum_elsewhere(view),
        )
        return self._context.header_now() + response.SerializeToString()

    def _caller(self, view: ClusterView) -> Caller:
        """How a console user connects to this member from a shell."""
        login = ("--user=root",) if self._context.auth.enabled else ()
        local = view.member(self._node.member_id)
        own = local.info if local else rpc_pb2.Member()
        if supervisor_of(view).kind == COMPOSE:  # the container's environment has the address and the certificates
            return Caller(flags=login, service=own.name)
        flags = [f"--endpoints={url}" for url in own.clientURLs[:1]]
        if any(url.startswith(("https:", "unixs:")) for url in own.clientURLs[:1]):
            flags += ["--cacert=CA-FILE"]
            settings = local.report.settings if local and local.report else None
            if {"trusted-ca-file", "client-cert-auth"} & set(settings or ()):
                flags += ["--cert=CERT-FILE", "--key=KEY-FILE"]
        return Caller(flags=(*flags, *login))


def _decode(member: rpc_pb2.Member, response: bytes) -> Report | str:
    """A peer may run another release, so its response is not trusted."""
    try:
        report = peer_pb2.ReportResponse.FromString(response)
        status = rpc_pb2.StatusResponse.FromString(report.status)
        page = json.loads(report.page)
        listed = inspect_pb2.SettingsResponse.FromString(report.settings).settings
    except Exception as error:
        return f"its response cannot be decoded: {error}"
    pages = Pages(Metrics(report.metrics), page if isinstance(page, dict) else {}, None)
    settings = {each.name: each.value for each in listed}
    endpoint = ", ".join(member.clientURLs)
    return Report(endpoint, status, (), pages, settings, events=report.events, received_s=time.monotonic())


def _finding(found: Finding) -> inspect_pb2.Finding:
    return inspect_pb2.Finding(
        level=LEVEL_NAMES[found.level],
        member=found.member,
        text=found.text,
        remedy=found.remedy,
        command=found.command,
        is_there=found.is_there,
    )


def _link(link: LinkReport) -> inspect_pb2.LinkState:
    return inspect_pb2.LinkState(
        source=link.source.id, target=link.target.id, state=link.state, round_trip_s=link.round_trip_s or 0.0
    )


def _state(view: ClusterView, member: MemberView, clock_ahead_s: int) -> inspect_pb2.MemberState:
    state = inspect_pb2.MemberState(ID=member.id, name=member.info.name, state=state_of(view, member))
    state.client_urls.extend(member.info.clientURLs)
    state.peer_urls.extend(member.info.peerURLs)
    if member.report is None:
        state.error = member.error
        return state
    assert member.pages is not None, "a report always has them"
    state.clock_ahead_s = clock_ahead_s
    state.version = version_of(member)
    state.revision = member.report.status.header.revision
    state.entries_behind = entries_behind(view, member) or 0
    state.is_replicating = is_replicating(view, member)
    state.store_bytes = used_bytes(member.report)
    state.quota_bytes = quota_bytes(member.report) or 0
    state.sync_p99_s = sync_p99_s(member) or 0.0
    state.fsync = fsync_text(member)
    state.round_trip_s = round_trip_s(member) or 0.0
    state.certificate_end_s = int(certificate_expiry_s(member) or 0)
    state.is_disk_stalled = has_stalled_disk(member)
    if scrubbed_s := last_scrub_s(member):
        state.last_scrub_time = int(scrubbed_s) - clock_ahead_s
    if repaired := repairs(member):
        state.last_repair_time = int(repaired[-1]["time_s"]) - clock_ahead_s
    for name in FIGURES:
        state.figures.add(name=name, value=sum(each.value for each in member.pages.metrics.all(name)))
    return state
