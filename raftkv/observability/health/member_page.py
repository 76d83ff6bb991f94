"""Builds a report from /raftkv/member alone.

With authentication enabled, Status needs a login, and a login needs a leader. So this page is the only source of
information about a member that has no leader.
"""

from __future__ import annotations

from typing import Any, Final

from raftkv.observability.health.view import Pages, Report
from raftkv.pb import rpc_pb2

PATH: Final = "/raftkv/member"


def report_from_page(endpoint: str, pages: Pages, login_error: str = "") -> Report | None:
    """None if there is no such page, as with etcd, or if it is malformed."""
    try:
        return Report(endpoint, _status(pages.member), _members(pages.member), pages, login_error=login_error)
    except (KeyError, TypeError, ValueError):
        return None


def _status(page: dict[str, Any]) -> rpc_pb2.StatusResponse:
    return rpc_pb2.StatusResponse(
        header=rpc_pb2.ResponseHeader(
            cluster_id=_id(page["cluster_id"]), member_id=_id(page["id"]), revision=page["revision"]
        ),
        leader=_id(page["leader"]),
        raftTerm=page["term"],
        raftIndex=page["commit_index"],
        raftAppliedIndex=page["applied_index"],
        dbSize=page["db"]["size_bytes"],
        dbSizeInUse=page["db"]["in_use_bytes"],
        dbSizeQuota=page["db"]["quota_bytes"],
        isLearner=page["is_learner"],
        errors=[f"memberID:{_id(each['member'])} alarm:{each['alarm']}" for each in page["alarms"]],
    )


def _members(page: dict[str, Any]) -> tuple[rpc_pb2.Member, ...]:
    return tuple(
        rpc_pb2.Member(
            ID=_id(each["id"]),
            name=each["name"],
            peerURLs=each["peer_urls"],
            clientURLs=each["client_urls"],
            isLearner=each["is_learner"],
        )
        for each in page["members"]
    )


def _id(text: str | None) -> int:
    return int(text or "0", 16)
