"""Values derived from the report of a member."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from raftkv.observability.health.conditions import NotServing, explain, why_not_serving
from raftkv.observability.health.view import BUILD, DISK_FULL, DISK_STALLED, Outage

if TYPE_CHECKING:
    from raftkv.observability.health.view import ClusterView, MemberView, Report

FSYNC: Final = "etcd_disk_wal_fsync_duration_seconds"
CA_EXPIRY: Final = "raftkv_tls_ca_expiry_timestamp_seconds"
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


def not_serving(member: MemberView) -> NotServing | None:
    """Why a running member does not serve, according to itself or its peers. None if none of them says so."""
    if member.by_peers:
        return explain(member.by_peers)
    return why_not_serving(member.pages.member) if member.pages is not None else None


def is_open_despite_root_password(member: MemberView) -> bool:
    """Whether the member has --initial-root-password-file, and authentication is off."""
    return _field(member, "is_open_despite_root_password") is True


def twin_members(member: MemberView) -> list[str]:
    """The ids of running members of another cluster with the same id, which knows this member with other data."""
    found = _field(member, "members_of_twin_cluster")
    return [str(each) for each in found] if isinstance(found, list) else []


def has_full_disk(member: MemberView) -> bool:
    errors = member.report.status.errors if member.report is not None else ()
    is_reported = any(DISK_FULL in each for each in errors) or "full" in member.by_peers
    return is_reported or metric(member, "raftkv_disk_full") == 1


def has_stalled_disk(member: MemberView) -> bool:
    errors = member.report.status.errors if member.report is not None else ()
    is_reported = any(DISK_STALLED in each for each in errors) or "stalled" in member.by_peers
    return is_reported or metric(member, "raftkv_disk_stalled") == 1


def last_scrub_s(member: MemberView) -> float | None:
    """Unix time. None if no pass has finished since the member started."""
    time_s = _field(member, "last_scrub_time_s")
    return time_s if isinstance(time_s, int | float) else None


def repairs(member: MemberView) -> list[dict[str, Any]]:
    """Its recent repairs as /raftkv/member lists them, oldest first."""
    listed = _field(member, "repairs")
    if not isinstance(listed, list):
        return []
    return [each for each in listed if isinstance(each, dict) and isinstance(each.get("time_s"), int | float)]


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
    """The distance from its applied index to the highest commit index of any member."""
    if member.report is None:
        return None
    committed = max(each.report.status.raftIndex for each in view.members if each.report is not None)
    return max(0, committed - member.report.status.raftAppliedIndex)


def sync_p99_s(member: MemberView) -> float | None:
    """The p99 of WAL fsync latency since the member started."""
    if member.pages is None:
        return None
    return member.pages.metrics.quantile(FSYNC, 0.99, MIN_FSYNCS)


def has_only_totals(member: MemberView) -> bool:
    """It has no recent figures, only histograms since its start: etcd, or an earlier release."""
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


def round_trip_s(member: MemberView) -> float | None:
    """To the farthest peer: the recent mean for raftkv, the median since startup for etcd."""
    pages = member.pages
    if pages is None:
        return None
    peers = pages.member.get("peers")
    if not isinstance(peers, list):
        return pages.metrics.quantile("etcd_network_peer_round_trip_time_seconds", 0.5, 10)
    means = [each.get("mean_rtt_s") for each in peers if isinstance(each, dict)]
    return max((float(mean) for mean in means if isinstance(mean, int | float)), default=None)


def certificate_expiry_s(member: MemberView) -> float | None:
    """When the first of the member's certificates expires, as Unix time."""
    pages = member.pages
    if pages is None:
        return None
    expiries = [each.value for each in pages.metrics.all("raftkv_tls_certificate_expiry_timestamp_seconds")]
    return min((expiry for expiry in (*expiries, pages.certificate_expiry_s) if expiry), default=None)


def ca_expiry_s(member: MemberView) -> float | None:
    """When the first of the CAs that the member relies on expires, as Unix time."""
    found = member.pages.metrics.all(CA_EXPIRY) if member.pages is not None else ()
    return min((each.value for each in found), default=None)
