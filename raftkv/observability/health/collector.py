"""Combines the reports of the members into one view of the cluster.

The caller does the I/O. A member asks its peers and passes their reports to a `Collector`. A command that knows only
some endpoints passes a `Source` to `collect`.

A silent member holds up a round of queries for its timeout, in which the others may elect a leader or lose their
quorum. So another round replaces the reports that have become outdated meanwhile.
"""

from __future__ import annotations

import re
import time
from collections.abc import Callable, Iterable, Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial, reduce
from operator import or_
from typing import TYPE_CHECKING, Final, Protocol, TypeAlias

from raftkv.observability.health.conditions import REMEDIES, TOO_OLD, WITHOUT_DATA
from raftkv.observability.health.links import UP, link_between
from raftkv.observability.health.splits import split_endpoints
from raftkv.observability.health.view import Alarm, ClusterView, MemberView, Outage, Report, Unreachable
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.pb import inspect_pb2

MAX_AGE_S: Final = 1.0
"""An older report is outdated."""
MAX_ROUNDS: Final = 3
_ALARM: Final = re.compile(r"(?:memberID:(\d+)\s+)?alarm:(\w+)")
_MAX_THREADS: Final = 16
_WRONG_MEMBER: Final = "a different member responded at that address"

_Results: TypeAlias = dict[str, Report | Unreachable]
"""By endpoint."""


def _is_outdated(result: Report | Unreachable) -> bool:
    return isinstance(result, Report) and time.monotonic() - result.received_s > MAX_AGE_S


def _is_connected(member: MemberView, peers: Sequence[MemberView]) -> bool:
    return any(link_between(each, member).state == UP for each in peers)


class Collector:
    def __init__(self, cluster_id: int, members: Iterable[rpc_pb2.Member]) -> None:
        self._cluster_id: Final = cluster_id
        self._members: Final = sorted(members, key=lambda each: (not each.name, each.name, each.ID))
        self._reports: dict[int, Report] = {}
        self._errors: Final[dict[int, tuple[str, Outage]]] = {}

    @property
    def pending(self) -> list[rpc_pb2.Member]:
        """The members that have neither a report nor an error yet."""
        return [each for each in self._members if each.ID not in self._reports and each.ID not in self._errors]

    def add(self, member_id: int, result: Report | str, outage: Outage = Outage.OTHER) -> None:
        """Record the report of a member, or the reason why there is none."""
        if isinstance(result, Report):
            self._reports.setdefault(member_id, result)
        else:
            self._errors[member_id] = result, outage

    def forget_outdated(self) -> None:
        """Their members are `pending` again."""
        self._reports = {member_id: each for member_id, each in self._reports.items() if not _is_outdated(each)}

    def view(self) -> ClusterView:
        members = tuple(map(self._member_view, self._members))
        members = tuple(each._replace(is_connected=_is_connected(each, members)) for each in members)
        return ClusterView(self._cluster_id, members, self._leader(members), self._alarms())

    def _member_view(self, member: rpc_pb2.Member) -> MemberView:
        report = self._reports.get(member.ID)
        error, outage = self._errors.get(member.ID, ("", Outage.OTHER))
        view = MemberView(member, report, error, False, outage)
        conditions = self._told_to_peers(member.ID)
        if TOO_OLD in conditions:  # only its peers know why it waits
            return view._replace(by_peers=conditions, outage=Outage.OTHER)
        if report is not None or outage & (Outage.STARTING | Outage.REPAIRING):  # it has spoken for itself
            return view
        if WITHOUT_DATA in conditions:
            return view._replace(error=conditions[WITHOUT_DATA], outage=Outage.STARTING)
        return view._replace(by_peers=conditions)

    def _told_to_peers(self, member_id: int) -> dict[str, str]:
        """Why a member does not serve, according to the pages of its peers. Its own client ports may be closed."""
        for report in self._reports.values():
            conditions = report.pages and report.pages.peer(member_id).get("not_serving")
            if conditions and isinstance(conditions, dict):
                return {name: str(reason) for name, reason in conditions.items()}
        return {}

    def _leader(self, members: Sequence[MemberView]) -> int:
        """A partitioned or paused member may still name an old leader, so the highest term wins."""
        reports = self._reports
        known = [each.status for each in reports.values() if each.status.leader]
        leader = max(known, key=lambda each: each.raftTerm).leader if known else 0
        # Followers name a dead leader until the next election. If some metrics are missing, it may be alive and
        # merely unreachable from here.
        if leader in reports or not all(each.pages for each in reports.values()):
            return leader
        named = self._member_view(rpc_pb2.Member(ID=leader))  # the member list may not have it yet
        return leader if _is_connected(named, members) else 0

    def _alarms(self) -> tuple[Alarm, ...]:
        """Taken from Status, because the Alarm RPC needs a leader."""
        errors = (error for report in self._reports.values() for error in report.status.errors)
        return tuple(sorted({Alarm(int(id_ or 0), kind) for error in errors for id_, kind in _ALARM.findall(error)}))


class Source(Protocol):
    def fetch(self, endpoint: str) -> Report | Unreachable:
        """Called from several threads."""

    def endpoints_of(self, member: rpc_pb2.Member) -> Sequence[str]:
        """Where to try a member that did not respond at any of the initial endpoints."""


def collect(source: Source, endpoints: Sequence[str]) -> ClusterView:
    """Query these endpoints concurrently, then the members that were not among them. So it also works through a tunnel
    or a load balancer. The view has no members if no voter responded."""
    results: _Results = {}
    for _ in range(MAX_ROUNDS):
        results = {endpoint: each for endpoint, each in results.items() if not _is_outdated(each)}
        view = _one_round(source, endpoints, results)
        if not any(map(_is_outdated, results.values())):
            break
    return view


def _one_round(source: Source, endpoints: Sequence[str], results: _Results) -> ClusterView:
    fetch_all = partial(_fetch_all, source, results)
    reports, unreachable = fetch_all(endpoints)
    # If the endpoints belong to several clusters, choose the one with the most reports, or the first.
    ids = [each.cluster_id for each in reports]
    cluster_id = max(ids, key=ids.count, default=0)
    ours = [each for each in reports if each.cluster_id == cluster_id]
    # The member that has applied the most has the newest member list.
    newest = max((each for each in ours if each.members), key=lambda each: each.status.raftAppliedIndex, default=None)
    collector = Collector(cluster_id, newest.members if newest else ())
    for report in ours:
        collector.add(report.member_id, report)

    more, failed = fetch_all([url for each in collector.pending for url in source.endpoints_of(each)])
    for report in more:
        if report.cluster_id == cluster_id:
            collector.add(report.member_id, report)
            ours.append(report)
    errors = {each.endpoint: each for each in failed}
    for member in collector.pending:
        tried = [errors.get(url, Unreachable(url, _WRONG_MEMBER)) for url in source.endpoints_of(member)]
        text = "; ".join(each.text for each in tried) or "its client URL is unknown; add it to --endpoints"
        collector.add(member.ID, text, reduce(or_, (each.outage for each in tried), Outage.OTHER))
    foreign = tuple(each for each in reports if each.cluster_id != cluster_id)
    return collector.view()._replace(foreign=foreign, unreachable=unreachable, split=split_endpoints(ours))


def with_closed_ports(view: ClusterView, diagnose: Callable[[str], inspect_pb2.ClusterResponse | None]) -> ClusterView:
    """Tell the members that have closed their client ports from those that are down, where the peers' pages do not:
    because the client URLs serve only gRPC. `diagnose`: Inspect.Cluster at an endpoint."""
    refused = {each.id for each in view.members if Outage.REFUSED in each.outage and not each.by_peers}
    asked = next((each.report for each in view.members if each.report and each.report.settings is not None), None)
    diagnosis = diagnose(asked.endpoint) if refused and asked else None
    if diagnosis is None:
        return view
    members = {each.id: each for each in view.members}
    for state in (each for each in diagnosis.members if each.ID in refused):
        if state.state == "starting" and state.error:
            members[state.ID] = members[state.ID]._replace(error=state.error, outage=Outage.STARTING)
        elif state.state == "not serving":
            is_full = any(each.member == state.name and REMEDIES["full"] in each.remedy for each in diagnosis.findings)
            cause = "stalled" if state.is_disk_stalled else "full" if is_full else "out_of_rotation"
            conditions = {cause: "its client ports are closed"}
            members[state.ID] = members[state.ID]._replace(is_connected=True, by_peers=conditions)
    return view._replace(members=tuple(members.values()))


def _fetch_all(
    source: Source, results: _Results, endpoints: Sequence[str]
) -> tuple[list[Report], tuple[Unreachable, ...]]:
    """Queries only the endpoints that are not in `results`, and adds them."""

    def fetch(endpoint: str) -> Report | Unreachable:
        result = results.get(endpoint)
        if result is None:
            result = source.fetch(endpoint)
            if isinstance(result, Report):
                result = result._replace(received_s=time.monotonic())
            results[endpoint] = result
        return result

    with ThreadPoolExecutor(_MAX_THREADS) as pool:
        found = list(pool.map(fetch, dict.fromkeys(endpoints)))
    reports = [each for each in found if isinstance(each, Report)]
    return reports, tuple(each for each in found if isinstance(each, Unreachable))
