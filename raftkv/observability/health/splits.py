"""Finds members that seem to be one cluster, but do not work together."""

from __future__ import annotations

from itertools import permutations
from typing import TYPE_CHECKING

from raftkv.observability.health.readings import listed

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.observability.health.view import ClusterView, Report


def split_endpoints(reports: Sequence[Report]) -> tuple[str, ...]:
    """The endpoints that are apart from another one. The reports have the same cluster id."""
    pairs = [pair for pair in permutations(reports, 2) if _are_twins(*pair) or _leads_without(*pair)]
    return tuple(sorted({each.endpoint for pair in pairs for each in pair}))


def sides_of_split(view: ClusterView) -> Sequence[str]:
    """Endpoints or names that are known to be apart, also from what a member has found out itself. Usually empty."""
    for member in view.members:
        if not view.split and (apart := listed(member, "members_apart")):
            return [member.name, *map(str, apart)]
    return view.split


def _are_twins(one: Report, other: Report) -> bool:
    """Two processes with one member id. Two endpoints may also lead to the same process."""
    if one.member_id != other.member_id:
        return False
    if (instance := _instance_id(one)) and (other_instance := _instance_id(other)):
        return instance != other_instance
    # etcd, or client URLs that serve only gRPC: each has published its own name and URLs under that id.
    own, other_own = ([each for each in report.members if one.member_id == each.ID] for report in (one, other))
    return bool(own and other_own) and (own[0].name, own[0].clientURLs) != (other_own[0].name, other_own[0].clientURLs)


def _instance_id(report: Report) -> object:
    """Behind a load balancer, the page may be that of another member."""
    page = report.pages.member if report.pages is not None else {}
    return page.get("instance_id") if page.get("id") == f"{report.member_id:x}" else None


def _leads_without(one: Report, other: Report) -> bool:
    """`one` leads a cluster that lacks `other`, which has a leader of its own. A learner never forgets its last one."""
    is_listed = not one.members or any(other.member_id == each.ID for each in one.members)
    has_other_leader = other.status.leader not in (0, one.member_id) and not other.status.isLearner
    return one.status.leader == one.member_id and has_other_leader and not is_listed
