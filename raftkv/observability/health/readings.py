"""What the answers and pages of a member say about it, as single figures."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.observability.health.view import BUILD

if TYPE_CHECKING:
    from raftkv.observability.health.view import Answer, Seen, View

FEW_SYNCS: Final = 1000
"""Fewer say nothing about the slowest hundredth."""


def is_up(seen: Seen) -> bool:
    return seen.answer is not None or seen.is_connected


def is_etcd(view: View) -> bool:
    return any(version_of(each).startswith("etcd") for each in view.members if each.answer is not None)


def quota_bytes(answer: Answer) -> int | None:
    """None without a quota. etcd before 3.6 says it only in its metrics."""
    quota = answer.status.dbSizeQuota
    if not quota and answer.pages is not None:
        quota = int(answer.pages.metrics.one("etcd_server_quota_backend_bytes") or 0)
    return quota if quota > 0 else None


def used_bytes(answer: Answer) -> int:
    """What counts towards the quota: for etcd also the free pages in the file."""
    return answer.status.dbSizeInUse if answer.is_raftkv else answer.status.dbSize


def quota_share(answer: Answer) -> float:
    """The part of the quota that is used; 0 without a quota."""
    quota = quota_bytes(answer)
    return used_bytes(answer) / quota if quota else 0.0


def metric(seen: Seen, name: str) -> float | None:
    return seen.pages.metrics.one(name) if seen.pages is not None else None


def has_full_disk(seen: Seen) -> bool:
    errors = seen.answer.status.errors if seen.answer is not None else ()
    return any("disk of this member is full" in each for each in errors) or metric(seen, "raftkv_disk_full") == 1


def version_of(seen: Seen) -> str:
    """Of the program, such as `raftkv 1.2.0` or `etcd 3.5.1`. Without its pages only the API is known."""
    assert seen.answer is not None, "only members that answered"
    pages = seen.answer.pages
    if pages is None:
        return f"API {seen.answer.status.version}"
    if not seen.answer.is_raftkv:
        return f"etcd {seen.answer.status.version}"
    return f"raftkv {pages.metrics.all(BUILD)[0].labels.get('version', '')}"


def entries_behind(view: View, seen: Seen) -> int | None:
    """Behind the newest entry that any member knows to be committed."""
    if seen.answer is None:
        return None
    committed = max(each.answer.status.raftIndex for each in view.members if each.answer is not None)
    return max(0, committed - seen.answer.status.raftAppliedIndex)


def sync_p99_s(seen: Seen) -> float | None:
    """Since the member has started."""
    if seen.pages is None:
        return None
    return seen.pages.metrics.quantile("etcd_disk_wal_fsync_duration_seconds", 0.99, FEW_SYNCS)


def round_trip_s(seen: Seen) -> float | None:
    """To the farthest member: the mean of the last time if raftkv says it, else the median since the start."""
    pages = seen.pages
    if pages is None:
        return None
    peers = pages.member.get("peers")
    if not isinstance(peers, list):
        return pages.metrics.quantile("etcd_network_peer_round_trip_time_seconds", 0.5, 10)
    means = [each.get("mean_rtt_s") for each in peers if isinstance(each, dict)]
    return max((float(mean) for mean in means if isinstance(mean, int | float)), default=None)


def certificate_end_s(seen: Seen) -> float | None:
    """When the first certificate of the member ends, as Unix time."""
    pages = seen.pages
    if pages is None:
        return None
    ends = [each.value for each in pages.metrics.all("raftkv_tls_certificate_expiry_timestamp_seconds")]
    return min((end for end in (*ends, pages.certificate_end_s) if end), default=None)
