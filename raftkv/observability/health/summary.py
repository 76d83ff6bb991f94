"""The health of a cluster, as one sentence or as JSON with all details."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from raftkv.config.shared import PRIORITY
from raftkv.observability.health.findings import Finding, Level
from raftkv.observability.health.links import failures_tolerated, is_replicating, links, may_have_quorum_elsewhere
from raftkv.observability.health.quotas import prefix_quotas
from raftkv.observability.health.readings import (
    certificate_expiry_s,
    entries_behind,
    is_stopped,
    is_up,
    last_scrub_s,
    not_serving,
    quota_bytes,
    recent_sync_p99_s,
    repairs,
    round_trip_s,
    sync_mean_s,
    sync_p99_s,
    version_of,
)
from raftkv.observability.health.splits import sides_of_split
from raftkv.observability.health.view import Outage

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, MemberView

_VERDICTS: Final = {
    Level.DOWN: "The cluster is not accepting writes.",
    Level.ATTENTION: "The cluster is available, but needs attention.",
    Level.HEALTHY: "The cluster is healthy.",
}
LEVEL_NAMES: Final = {Level.DOWN: "down", Level.ATTENTION: "attention", Level.HEALTHY: "healthy"}


def level_of(found: Sequence[Finding]) -> Level:
    return min((each.level for each in found), default=Level.HEALTHY)


def verdict(view: ClusterView, found: Sequence[Finding]) -> str:
    if sides_of_split(view):
        return "The cluster is split: its members do not have the same data."
    if may_have_quorum_elsewhere(view):
        here = ", ".join(each.name for each in view.members if each.report is not None)
        missing = "majority" if view.leader_id or sum(map(is_up, view.voters)) < view.quorum else "leader"
        return f"{here} cannot reach a {missing}, so writes fail here. The other members may still accept them."
    return f"{_VERDICTS[level_of(found)]} {_summary(view)}"


def _summary(view: ClusterView) -> str:
    voters = view.voters
    up = sum(map(is_up, voters))
    leader = next((each.name for each in view.members if view.leader_id == each.id), "")
    led = f" {leader} is the leader." if leader else ""
    if len(voters) == 1:
        return f"It has only one member, so it cannot tolerate a failure.{led}"
    idle = [each.name for each in voters if not_serving(each)]
    but = f", but {', '.join(idle)} {'does' if len(idle) == 1 else 'do'} not serve" if idle else ""
    is_known = all(is_up(each) or is_stopped(view, each) for each in voters)  # a member that is cut off is still up
    return f"{up} of {len(voters)} members are {'up' if is_known else 'reachable'}{but}.{led}{_tolerance(view)}"


def _tolerance(view: ClusterView) -> str:
    at_best = failures_tolerated(view, assume_up=True)
    if at_best is None:
        return ""
    if at_best == 0:
        return " It cannot tolerate another failure."
    condition = "" if failures_tolerated(view) == at_best else ", if the links that could not be checked are up"
    return f" It can tolerate {at_best} more failure{'' if at_best == 1 else 's'}{condition}."


def state_of(view: ClusterView, member: MemberView) -> str:
    if not member.info.name:
        return "not started"
    if member.report is None and Outage.REPAIRING in member.outage:
        return "repairing"
    if member.report is None and Outage.STARTING in member.outage:
        return "starting"
    if why := not_serving(member):
        return "starting" if why.condition in ("starting", "verifying") else "not serving"
    if member.report is None:
        may_serve = member.is_connected or (not is_stopped(view, member) and may_have_quorum_elsewhere(view))
        return "unreachable" if may_serve else "down"
    if view.leader_id == member.id:
        return "leader"
    return "learner" if member.info.isLearner else "follower" if member.report.status.leader else "no leader"


def as_json(view: ClusterView, found: Sequence[Finding]) -> dict[str, Any]:
    """Sizes in bytes, times in seconds. null: unknown."""
    return {
        "verdict": LEVEL_NAMES[level_of(found)],
        "text": verdict(view, found),
        "cluster_id": _hex(view.cluster_id),
        "leader": _hex(view.leader_id) if view.leader_id else None,
        "quorum": view.quorum,
        "failures_tolerated": failures_tolerated(view),
        "may_have_quorum_elsewhere": may_have_quorum_elsewhere(view),
        "alarms": [{"member": _hex(each.member_id), "alarm": each.kind} for each in view.alarms],
        "findings": [
            {
                "level": LEVEL_NAMES[each.level],
                "member": member or None,
                "text": each.text,
                "remedy": each.remedy,
                "command": each.command or None,
            }
            for each in found
            for member in each.merged or (each.member,)
        ],
        "members": [_json_member(view, each) for each in view.members],
        "links": [
            {"from": each.source.name, "to": each.target.name, "state": each.state, "round_trip_s": each.round_trip_s}
            for each in links(view)
        ],
        "quotas": [each._asdict() for each in prefix_quotas(view)],
    }


def _json_member(view: ClusterView, member: MemberView) -> dict[str, Any]:
    report = member.report
    status = report.status if report is not None else None
    settings = report.settings if report is not None else None
    expiry_s = certificate_expiry_s(member)
    return {
        "id": _hex(member.id),
        "name": member.info.name,
        "state": state_of(view, member),
        "is_learner": member.info.isLearner,
        "leader_priority": None if settings is None else int(settings.get(PRIORITY, 0)),
        "endpoint": report.endpoint if report is not None else None,
        "error": member.error if report is None else None,
        "version": version_of(member) if report is not None else None,
        "revision": status.header.revision if status is not None else None,
        "term": status.raftTerm if status is not None else None,
        "entries_behind": entries_behind(view, member),
        "is_replicating": is_replicating(view, member),
        "store_bytes": status.dbSize if status is not None else None,
        "store_in_use_bytes": status.dbSizeInUse if status is not None else None,
        "quota_bytes": quota_bytes(report) if report is not None else None,
        "sync_mean_s": sync_mean_s(member),
        "sync_p99_s": sync_p99_s(member),
        "recent_sync_p99_s": recent_sync_p99_s(member),
        "round_trip_s": round_trip_s(member),
        "last_scrub_time_s": last_scrub_s(member),
        "repairs": repairs(member),
        "certificate_ends": None if expiry_s is None else datetime.fromtimestamp(expiry_s, UTC).isoformat(),
    }


def _hex(number: int) -> str:
    return f"{number:x}"
