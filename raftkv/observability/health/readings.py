"""Values derived from the report of a member."""

from __future__ import annotations

import math
from typing import TYPE_CHECKING, Any, Final

from raftkv.display.units import milliseconds
from raftkv.observability.health.conditions import NotServing, explain, why_not_serving
from raftkv.observability.health.view import BUILD, DISK_FULL, DISK_STALLED, Expiry, Outage

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, MemberView, Report

FSYNC: Final = "etcd_disk_wal_fsync_duration_seconds"
MIN_FSYNCS: Final = 1000
"""Fewer samples give no meaningful p99."""
_RECENT_SYNC: Final = "recent_sync_p99_s"


def is_up(member: MemberView) -> bool:
    return member.report is not None or member.is_connected


def is_stopped(view: ClusterView, member: MemberView) -> bool:
    """It is known not to serve. A timeout does not show that, nor does any failure on the path between members: a proxy
    that cuts a link refuses connections too."""
    is_refused = Outage.REFUSED in member.outage and not view.is_from_member
    return not is_up(member) and (is_refused or bool(member.outage & (Outage.REPAIRING | Outage.STARTING)))


def is_etcd(view: ClusterView) -> bool:
    return any(version_of(each).startswith("etcd") for each in view.members if each.report is not None)


def quota_bytes(report: Report) -> int | None:
    """None without a quota. etcd before 3.6 reports it only in its metrics."""
    quota = report.status.dbSizeQuota
    if not quota and report.pages is not None:
        quota = int(report.pages.metrics.one("etcd_server_quota_backend_bytes") or 0)
    return quota if quota > 0 else None


def used_bytes(report: Report) -> int:
    """The size that counts towards the quota. For etcd this includes the free pages of the file."""
    return report.status.dbSizeInUse if report.is_raftkv else report.status.dbSize


def quota_fraction(report: Report) -> float:
    """The part of the quota that is used; 0 without a quota."""
    quota = quota_bytes(report)
    return used_bytes(report) / quota if quota else 0.0


def history_fills_quota_s(member: MemberView) -> float | None:
    """None unless the member expects that."""
    seconds = metric(member, "raftkv_history_fills_quota_seconds")
    return seconds if seconds is not None and seconds >= 0 else None


def metric(member: MemberView, name: str) -> float | None:
    return member.pages.metrics.one(name) if member.pages is not None else None


def _field(member: MemberView, name: str) -> Any:
    """From /raftkv/member. None if that page or the field is missing."""
    return member.pages.member.get(name) if member.pages is not None else None


def listed(member: MemberView, name: str) -> list[Any]:
    return member.pages.listed(name) if member.pages is not None else []


def not_serving(member: MemberView) -> NotServing | None:
    """Why a running member does not serve, according to itself or its peers. None if none of them says so."""
    if member.by_peers:
        return explain(member.by_peers)
    return why_not_serving(member.pages.member) if member.pages is not None else None


def is_open_despite_root_password(member: MemberView) -> bool:
    """Whether the member has a root password in its settings, and authentication is off."""
    return _field(member, "is_open_despite_root_password") is True


def twin_members(member: MemberView) -> list[str]:
    """The ids of running members of another cluster with the same id, which knows this member with other data."""
    return list(map(str, listed(member, "members_of_twin_cluster")))


def has_full_disk(member: MemberView) -> bool:
    return _has_disk_condition(member, "full", DISK_FULL, "raftkv_disk_full")


def has_stalled_disk(member: MemberView) -> bool:
    return _has_disk_condition(member, "stalled", DISK_STALLED, "raftkv_disk_stalled")


def _has_disk_condition(member: MemberView, condition: str, error: str, gauge: str) -> bool:
    errors = member.report.status.errors if member.report is not None else ()
    is_reported = any(error in each for each in errors) or condition in member.by_peers
    return is_reported or metric(member, gauge) == 1


def postponed_work(member: MemberView) -> list[str]:
    """What it is not doing for lack of disk space."""
    return list(map(str, listed(member, "postponed_for_disk_space")))


def last_scrub_s(member: MemberView) -> float | None:
    """Unix time. None if no pass has finished since the member started."""
    time_s = _field(member, "last_scrub_time_s")
    return time_s if isinstance(time_s, int | float) else None


def repairs(member: MemberView) -> list[dict[str, Any]]:
    """Its recent repairs as /raftkv/member lists them, oldest first."""
    found = listed(member, "repairs")
    return [each for each in found if isinstance(each, dict) and isinstance(each.get("time_s"), int | float)]


def version_of(member: MemberView) -> str:
    """Such as `raftkv 1.2.0` or `etcd 3.5.1`. Without the member's pages, only the API version is known."""
    assert member.report is not None, "only members that responded"
    pages = member.report.pages
    if pages is None:
        return f"API {member.report.status.version}"
    if not member.report.is_raftkv:
        return f"etcd {member.report.status.version}"
    return f"raftkv {pages.metrics.all(BUILD)[0].labels.get('version', '')}"


def entries_behind(view: ClusterView, member: MemberView) -> int | None:
    """The committed entries that it has not stored, according to the leader, or not applied.

    Without the leader's count, this compares the indexes of the members, which were read at different moments.
    """
    if member.report is None:
        return None
    unapplied = max(0, member.report.status.raftIndex - member.report.status.raftAppliedIndex)
    leader = view.member(view.leader_id)
    if member is leader:
        return unapplied
    for each in leader.pages.metrics.all("raftkv_peer_behind_entries") if leader and leader.pages else ():
        if each.labels.get("peer") == member.name and math.isfinite(each.value):
            return max(unapplied, int(each.value))
    committed = max(each.report.status.raftIndex for each in view.members if each.report is not None)
    return max(0, committed - member.report.status.raftAppliedIndex)


def sync_p99_s(member: MemberView) -> float | None:
    """The p99 of WAL fsync latency since the member started."""
    if member.pages is None:
        return None
    return member.pages.metrics.quantile(FSYNC, 0.99, MIN_FSYNCS)


def has_only_totals(member: MemberView) -> bool:
    """Like etcd, it has no recent figures, only histograms since its start."""
    return member.pages is not None and _RECENT_SYNC not in member.pages.member


def recent_sync_p99_s(member: MemberView) -> float | None:
    """The p99 of WAL fsync latency in the last seconds with writes."""
    found = _field(member, _RECENT_SYNC)
    return float(found) if isinstance(found, int | float) else None


def latest_sync_p99_s(member: MemberView) -> float | None:
    """The most current p99 that the member reports."""
    return sync_p99_s(member) if has_only_totals(member) else recent_sync_p99_s(member)


def sync_mean_s(member: MemberView) -> float | None:
    """The mean of WAL fsync latency since the member started. Unlike the p99, it is known from the first fsync on."""
    total_s, count = metric(member, f"{FSYNC}_sum"), metric(member, f"{FSYNC}_count")
    return total_s / count if total_s and count else None


def fsync_text(member: MemberView) -> str:
    """What `raftkv status` and the console show, such as `p99 5.0 ms`. Empty before the first fsync."""
    for name, seconds in (("p99", latest_sync_p99_s(member)), ("mean", sync_mean_s(member))):
        if seconds is not None:
            return f"{name} {milliseconds(seconds)}"
    return ""


def round_trip_s(member: MemberView, connected_for_s: float = 0.0) -> float | None:
    """The median to the farthest peer: of the last seconds for raftkv, since startup for etcd.

    `connected_for_s`: skip younger links.
    """
    pages = member.pages
    if pages is None:
        return None
    peers = pages.member.get("peers")
    if not isinstance(peers, list):
        return pages.metrics.quantile("etcd_network_peer_round_trip_time_seconds", 0.5, 10)
    trips = []
    for peer in peers:
        match peer:
            case {"is_silent": True}:
                pass
            case {"connected_for_s": int(age_s) | float(age_s)} if age_s < connected_for_s:
                pass
            case {"mean_rtt_s": int(trip_s) | float(trip_s)}:
                trips.append(float(trip_s))
    return max(trips, default=None)


def timeout_factor(member: MemberView) -> float:
    """By how much the operator has raised the election timeout, to allow for a slow disk or network."""
    return max(metric(member, "raftkv_election_timeout_seconds") or 0.0, 1.0)


def certificate_expiry_s(member: MemberView) -> float | None:
    """When the first of the member's certificates expires, as Unix time."""
    return min((each.time_s for each in certificates(member)), default=None)


def certificates(member: MemberView) -> list[Expiry]:
    served = member.pages.certificate if member.pages is not None else None
    return [*_expiries(member, "certificate"), *filter(None, [served])]


def cas(member: MemberView) -> list[Expiry]:
    """For each side, the CA that must be renewed first."""
    return _expiries(member, "ca")


def _expiries(member: MemberView, kind: str) -> list[Expiry]:
    lifetimes = _by_side(member, f"raftkv_tls_{kind}_lifetime_seconds")
    times = _by_side(member, f"raftkv_tls_{kind}_expiry_timestamp_seconds")
    return [Expiry(time_s, lifetimes.get(side, math.inf)) for side, time_s in times.items() if time_s]


def sides_with_unusable_files(member: MemberView) -> list[str]:
    """`client`, `peer` and so on, if their TLS files on disk cannot replace the ones in use."""
    return [side for side, is_unusable in _by_side(member, "raftkv_tls_files_unusable").items() if is_unusable]


def _by_side(member: MemberView, name: str) -> dict[str, float]:
    found = member.pages.metrics.all(name) if member.pages is not None else ()
    return {each.labels.get("side", ""): each.value for each in found}
