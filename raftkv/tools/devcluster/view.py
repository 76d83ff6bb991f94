"""The status of a local cluster: the state of each process, combined with the health view of its members.

Reads GET /raftkv/member, which needs no login and has the Raft role and progress that the gRPC API lacks.
"""

from __future__ import annotations

import json
from collections.abc import Sequence
from dataclasses import dataclass
from typing import TYPE_CHECKING, Any, Final

from raftkv.observability.health.collector import collect
from raftkv.observability.health.conditions import why_not_serving
from raftkv.observability.health.member_page import PATH, report_from_page
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.readings import not_serving
from raftkv.observability.health.view import ClusterView, MemberView, Outage, Pages, Report, Unreachable
from raftkv.system.launcher.ports import HOST
from raftkv.tools.devcluster.directory import LocalCluster, LocalMember, read_faults
from raftkv.tools.devcluster.hints import how_to_undo
from raftkv.tools.devcluster.processes import State
from raftkv.tools.http_client import HTTP_ERRORS, BadResponse, HttpClient

if TYPE_CHECKING:
    from raftkv.pb import rpc_pb2

TIMEOUT_S: Final = 1.0

STARTING: Final = "starting"
"""The process runs, but does not accept clients yet; it may be waiting for a leader."""
TIMED_OUT: Final = "no answer"
"""It accepted the connection, but did not respond in time."""


@dataclass(frozen=True, kw_only=True)
class Row:
    """One member. None means unknown."""

    name: str
    state: str
    """running, paused, dead, starting or no answer."""
    pid: int | None = None
    id: str | None = None
    role: str | None = None
    """leader, follower, candidate, pre-candidate or learner."""
    term: int | None = None
    index: int | None = None
    """Commit index."""
    applied: int | None = None
    lag: int | None = None
    """Entries that the leader has committed and this member has not applied. If the member does not respond: entries
    that it has not acknowledged to the leader."""
    db_size_bytes: int | None = None
    rtt_s: float | None = None
    """The member's last round trip to the leader."""
    why_not_serving: str | None = None
    """For a member that runs, if it says. With the remedy."""
    page: dict[str, Any] | None = None
    """Its /raftkv/member."""

    @property
    def is_serving(self) -> bool:
        return self.page is not None and self.why_not_serving is None

    @property
    def state_text(self) -> str:
        """`state` for display. JSON keeps "dead", which scripts depend on."""
        if self.state == State.DEAD.value:
            return "stopped"
        if self.why_not_serving is None:
            return self.state
        if self.state == State.RUNNING.value:
            return "not serving"
        return "repairing" if self.why_not_serving.startswith("it is repairing") else self.state


@dataclass(frozen=True)
class View:
    rows: tuple[Row, ...]
    leader: str | None
    """The name of the leader, if it responded."""
    term: int | None
    """The highest term that any member reported."""
    alarms: tuple[str, ...]
    """Such as "CORRUPT at m2"."""
    faults: tuple[str, ...] = ()
    """Such as "cut: m1-m2"."""
    advice: tuple[str, ...] = ()
    """Such as "To resume m2: raftkv cluster resume m2"."""

    def row(self, name: str) -> Row:
        return next(row for row in self.rows if row.name == name)


def view_of(cluster: LocalCluster) -> View:
    """Blocks for at most TIMEOUT_S, because the members are queried concurrently."""
    return make_view(cluster, collect(_PageSource(cluster), [each.name for each in cluster.members]))


class _PageSource:
    """Its endpoints are member names. Its errors are the `state` of a row, and perhaps ": " and the reason."""

    def __init__(self, cluster: LocalCluster) -> None:
        self._members = {each.name: each for each in cluster.members}

    def fetch(self, endpoint: str) -> Report | Unreachable:
        member = self._members[endpoint]
        if member.process.state is State.RUNNING:
            try:
                with HttpClient(HOST, member.client_port, TIMEOUT_S) as http:
                    page = json.loads(http.get(PATH))
                if report := report_from_page(endpoint, Pages(Metrics(""), page, None)):
                    return report
            except TimeoutError:
                return Unreachable(endpoint, TIMED_OUT)
            except BadResponse as response:
                if activity := _activity(response.body):
                    return Unreachable(endpoint, f"{STARTING}: it is {activity}")
            except (*HTTP_ERRORS, ValueError):
                pass  # it does not serve yet, or has just exited
        state = member.process.state
        return Unreachable(endpoint, STARTING if state is State.RUNNING else state.value)

    def endpoints_of(self, member: rpc_pb2.Member) -> Sequence[str]:
        return ()


def _activity(body: bytes) -> str:
    """What a member that does not serve yet is doing, according to its error. Empty for any other body."""
    try:
        return str(json.loads(body)["message"].partition("raftkv: this member is ")[2])
    except (ValueError, LookupError, TypeError, AttributeError):
        return ""


def make_view(cluster: LocalCluster, health: ClusterView) -> View:
    reports = [*(each.report for each in health.members if each.report), *health.foreign]
    pages = {each.endpoint: each.pages.member for each in reports if each.pages}
    # Followers may still name a leader that has stepped down.
    leaders = (page for page in pages.values() if page["id"] == f"{health.leader_id:x}" and page["role"] == "leader")
    leader = next(leaders, None)
    ids = {each.name: f"{each.id:x}" for each in health.members}
    names = {each.id: each.name for each in health.members}
    states = {each.endpoint: each.error for each in health.unreachable}
    for each in health.members:
        if states.get(each.name) == STARTING:  # the process runs, and its client port is closed
            states[each.name] = _state_by_peers(each)
    faults = tuple(read_faults(cluster.faults_file).lines())
    # A member that was removed from the cluster cannot start again.
    stopped = [name for name, state in states.items() if state == State.DEAD.value and (name in ids or not ids)]
    paused = [name for name, state in states.items() if state == State.PAUSED.value]
    return View(
        rows=tuple(
            _row(each, states.get(each.name, State.RUNNING.value), ids.get(each.name), pages.get(each.name), leader)
            for each in cluster.members
        ),
        leader=leader["name"] if leader is not None else None,
        term=max((page["term"] for page in pages.values()), default=None),
        alarms=tuple(sorted(f"{kind} at {names.get(id_, f'{id_:x}')}" for id_, kind in health.alarms)),
        faults=faults,
        advice=tuple(how_to_undo(cluster.directory, stopped, paused, bool(faults))),
    )


def _state_by_peers(member: MemberView) -> str:
    """In the form of `_PageSource`'s errors."""
    if (why := not_serving(member)) and why.condition != STARTING:
        return f"{State.RUNNING.value}: {why.reason}. {why.remedy}"
    return f"{STARTING}: {member.error}" if Outage.STARTING in member.outage else STARTING


def _row(
    member: LocalMember, state: str, id_: str | None, page: dict[str, Any] | None, leader: dict[str, Any] | None
) -> Row:
    pid = member.process.pid
    if page is None:
        # The match index is 0 until the member has responded to this leader.
        match = (_peer(leader, id_).get("progress") or {}).get("match_index")
        lag = max(0, leader["commit_index"] - match) if leader and match else None
        state, _, reason = state.partition(": ")
        return Row(name=member.name, state=state, pid=pid, id=id_, lag=lag, why_not_serving=reason or None)
    why = why_not_serving(page)
    return Row(
        name=member.name,
        state=state,
        pid=pid,
        id=page["id"],
        role="learner" if page["is_learner"] else page["role"],
        term=page["term"],
        index=page["commit_index"],
        applied=page["applied_index"],
        lag=max(0, leader["commit_index"] - page["applied_index"]) if leader else None,
        db_size_bytes=page["db"]["size_bytes"],
        rtt_s=_peer(page, leader["id"]).get("rtt_s") if leader else None,
        why_not_serving=why and f"{why.reason}. {why.remedy}",
        page=page,
    )


def _peer(page: dict[str, Any] | None, id_: str | None) -> dict[str, Any]:
    return next((each for each in page["peers"] if each["id"] == id_), {}) if page else {}
