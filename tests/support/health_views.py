"""Builders of cluster states for tests of `raftkv.observability.health`."""

from __future__ import annotations

from collections.abc import Collection

from raftkv.observability.health.findings import Finding
from raftkv.observability.health.metrics import Metrics
from raftkv.observability.health.view import Alarm, ClusterView, MemberView, Outage, Pages, Report
from raftkv.pb import rpc_pb2

NOW_S = 1_800_000_000.0
QUOTA = 1000


def healthy(
    number: int,
    *,
    metrics: str = 'raftkv_build_info{version="1.9.0"} 1.0\n',
    page: dict[str, object] | None = None,
    settings: dict[str, str] | None = None,
    cannot_reach: Collection[int] = (),
    **status: object,
) -> MemberView:
    """A member that is healthy, except for what the arguments override."""
    fields = {
        "version": "3.7.0",
        "leader": 1,
        "raftIndex": 9000,
        "raftAppliedIndex": 9000,
        "dbSizeInUse": 10,
        "dbSizeQuota": QUOTA,
        "header": rpc_pb2.ResponseHeader(cluster_id=0xC, member_id=number, revision=70),
    } | status
    is_learner = bool(fields.get("isLearner"))
    member = rpc_pb2.Member(
        ID=number, name=f"n{number}", peerURLs=[f"http://10.0.0.{number}:2380"], isLearner=is_learner
    )
    build = "" if "build_info" in metrics else 'raftkv_build_info{version="1.9.0"} 1.0\n'
    if "active_peers" not in metrics:
        for peer in set(range(1, 6)) - {number}:
            build += f'etcd_network_active_peers{{Remote="{peer}"}} {int(peer not in cannot_reach)}\n'
    pages = Pages(Metrics(build + metrics), {"supervisor": "systemd:raftkv"} | (page or {}), None)
    return MemberView(
        member, Report(f"10.0.0.{number}:2379", rpc_pb2.StatusResponse(**fields), (), pages, settings), "", True
    )


def down(number: int, *, is_connected: bool = False) -> MemberView:
    return healthy(number)._replace(
        report=None, error="connection refused", outage=Outage.REFUSED, is_connected=is_connected
    )


def view(*members: MemberView, leader: int = 1, alarms: tuple[Alarm, ...] = (), **more: object) -> ClusterView:
    return ClusterView(0xC, members, leader, alarms, **more)


def only(found: list[Finding]) -> Finding:
    assert len(found) == 1, found
    return found[0]
