"""Inspect.Cluster: how the cluster is, as `raftkv status` says it, but through one member."""

from __future__ import annotations

import json
import logging
import time
from collections.abc import Callable, Iterable
from functools import partial
from typing import TYPE_CHECKING, Any, Final, TypeAlias

from raftkv.api.errors import Status, reject
from raftkv.observability.health.commands import COMPOSE, Caller, supervisor_of
from raftkv.observability.health.findings import Finding, findings
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.readings import (
    certificate_end_s,
    entries_behind,
    quota_bytes,
    round_trip_s,
    sync_p99_s,
    used_bytes,
    version_of,
)
from raftkv.observability.health.summary import LEVEL_NAMES, level_of, state_of, verdict
from raftkv.observability.health.view import Answer, Pages, Seen, View, view_of
from raftkv.pb import inspect_pb2, peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handler
    from raftkv.api.inspect.relay import Relay
    from raftkv.rpc.service import Call
    from raftkv.state.membership import Members

_log = logging.getLogger(__name__)

REPORT: Final = "Report"
FRESH_S: Final = 1.0
"""Whoever asks within this time gets the same answer: every open console asks all the time."""
FIGURES: Final = (
    "etcd_mvcc_put_total",
    "etcd_mvcc_delete_total",
    "etcd_mvcc_range_total",
    "etcd_disk_wal_fsync_duration_seconds_sum",
    "etcd_disk_wal_fsync_duration_seconds_count",
    "etcd_debugging_mvcc_keys_total",
    "etcd_debugging_mvcc_watcher_total",
)
"""What a console draws."""
FAMILIES: Final = (
    "raftkv_build_info",
    "raftkv_disk_full",
    "raftkv_tls_certificate_expiry_timestamp_seconds",
    "etcd_network_active_peers",
    "etcd_disk_wal_fsync_duration_seconds",
    *(name for name in FIGURES if not name.startswith("etcd_disk")),
)
"""What a report has of /metrics."""

MetricsExcerpt: TypeAlias = "Callable[[Iterable[str]], str]"
"""Returns these families of /metrics."""


class ClusterCheck:
    def __init__(
        self,
        context: ApiContext,
        own_id: int,
        cluster_id: int,
        members: Members,
        relay: Relay,
        status: Handler,
        page: Callable[[], dict[str, Any]],
        settings: Callable[[], bytes],
        metrics: MetricsExcerpt,
    ) -> None:
        """`status`: the handler of Maintenance.Status. `page`: /raftkv/member. `settings`: a SettingsResponse."""
        self._context = context
        self._own_id = own_id
        self._cluster_id = cluster_id
        self._members = members
        self._relay = relay
        self._status = status
        self._page = page
        self._settings = settings
        self._metrics = metrics
        self._waiting: list[Call] = []
        self._answer = b""
        self._answered_s = float("-inf")

    # --- one member ---------------------------------------------------------------------------------------------------

    def report(self, call: Call, _request: Any, _message: bytes) -> None:
        call.reply(self._own_report())

    def _own_report(self) -> bytes:
        status = _Reply()
        self._status(status, rpc_pb2.StatusRequest(), b"")  # type: ignore[arg-type]  # it only replies
        return peer_pb2.ReportResponse(
            status=status.message,
            metrics=self._metrics(FAMILIES),
            page=json.dumps(self._page()),
            settings=self._settings(),
        ).SerializeToString()

    # --- all members --------------------------------------------------------------------------------------------------

    def cluster(self, call: Call, _request: inspect_pb2.ClusterRequest, _message: bytes) -> None:
        if time.monotonic() - self._answered_s < FRESH_S:
            call.reply(self._answer)
            return
        if self._waiting:
            self._waiting.append(call)
            return
        own_report = self._own_report()
        self._waiting.append(call)
        members = [each.to_message() for each in self._members]
        found: dict[int, Answer | str] = {}
        for member in members:
            on_response = partial(self._on_report, members, found)
            if self._own_id == member.ID:
                on_response(member, Code.OK, "", own_report)
            else:
                self._relay.ask(member.ID, REPORT, b"", on_response, member)

    def _on_report(
        self,
        members: list[rpc_pb2.Member],
        found: dict[int, Answer | str],
        member: rpc_pb2.Member,
        code: Code,
        text: str,
        response: bytes,
    ) -> None:
        found[member.ID] = _read(member, response) if code is Code.OK else text
        if len(found) < len(members):
            return
        waiting, self._waiting = self._waiting, []
        try:
            self._answer = self._judged(members, found)
        except Exception as failure:  # the next one who asks must not wait for this answer
            _log.exception("the state of the cluster cannot be judged")
            for call in waiting:
                reject(call, Status(Code.INTERNAL, f"the state of the cluster cannot be judged: {failure}"))
            return
        self._answered_s = time.monotonic()
        for call in waiting:
            call.reply(self._answer)

    def _judged(self, members: list[rpc_pb2.Member], found: dict[int, Answer | str]) -> bytes:
        responses = {member_id: each for member_id, each in found.items() if isinstance(each, Answer)}
        why = {member_id: each for member_id, each in found.items() if isinstance(each, str)}
        view = view_of(self._cluster_id, members, responses, why)
        problems = findings(view, time.time(), self._caller(view))
        response = inspect_pb2.ClusterResponse(
            verdict=LEVEL_NAMES[level_of(problems)],
            text=verdict(view, problems),
            findings=map(_finding, problems),
            members=(_state(view, each) for each in view.members),
        )
        return self._context.header_now() + response.SerializeToString()

    def _caller(self, view: View) -> Caller:
        """How a reader of the console reaches this member from a shell."""
        login = ("--user=root",) if self._context.auth.enabled else ()
        own = next((each.member for each in view.members if self._own_id == each.member.ID), rpc_pb2.Member())
        if supervisor_of(view).kind == COMPOSE:  # the container's environment has the address and the certificates
            return Caller(flags=login, service=own.name)
        flags = [f"--endpoints={url}" for url in own.clientURLs[:1]]
        if any(url.startswith(("https:", "unixs:")) for url in own.clientURLs[:1]):
            flags += ["--cacert=CA-FILE"]
            settings = next((each.answer.settings for each in view.members if each.member is own and each.answer), None)
            if {"trusted-ca-file", "client-cert-auth"} & set(settings or ()):
                flags += ["--cert=CERT-FILE", "--key=KEY-FILE"]
        return Caller(flags=(*flags, *login))


class _Reply:
    """Keeps the answer of a handler."""

    message = b""

    def reply(self, message: bytes) -> None:
        self.message = message


def _read(member: rpc_pb2.Member, response: bytes) -> Answer | str:
    """Another member may run another release, so its answer is not trusted."""
    try:
        report = peer_pb2.ReportResponse.FromString(response)
        status = rpc_pb2.StatusResponse.FromString(report.status)
        page = json.loads(report.page)
        listed = inspect_pb2.SettingsResponse.FromString(report.settings).settings
    except Exception as damage:
        return f"its answer cannot be read: {damage}"
    pages = Pages(Metrics(report.metrics), page if isinstance(page, dict) else {}, None)
    settings = {each.name: each.value for each in listed} if report.settings else None
    return Answer(", ".join(member.clientURLs), status, (), pages, settings)


def _finding(found: Finding) -> inspect_pb2.Finding:
    return inspect_pb2.Finding(
        level=LEVEL_NAMES[found.level],
        member=found.member,
        text=found.text,
        remedy=found.remedy,
        command=found.command,
        is_there=found.is_there,
    )


def _state(view: View, seen: Seen) -> inspect_pb2.MemberState:
    state = inspect_pb2.MemberState(ID=seen.member.ID, name=seen.member.name, state=state_of(view, seen))
    if seen.answer is None:
        state.error = seen.why
        return state
    assert seen.pages is not None, "a report always has them"
    state.version = version_of(seen)
    state.revision = seen.answer.status.header.revision
    state.entries_behind = entries_behind(view, seen) or 0
    state.store_bytes = used_bytes(seen.answer)
    state.quota_bytes = quota_bytes(seen.answer) or 0
    state.sync_p99_s = sync_p99_s(seen) or 0.0
    state.round_trip_s = round_trip_s(seen) or 0.0
    state.certificate_end_s = int(certificate_end_s(seen) or 0)
    for name in FIGURES:
        state.figures.add(name=name, value=sum(each.value for each in seen.pages.metrics.all(name)))
    return state
