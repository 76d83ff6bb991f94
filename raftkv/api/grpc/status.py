"""Maintenance.Status: this member's own state. Served without a leader, and by learners too."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.api.errors import NO_LEADER
from raftkv.observability.health.view import DISK_FULL
from raftkv.pb import rpc_pb2
from raftkv.version import ETCD_VERSION

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext
    from raftkv.rpc.service import Call
    from raftkv.server.node import Node


def reported_quota_bytes(node: Node) -> int:
    """-1 if there is no quota, as in the flag."""
    return -1 if node.config.quota_backend_bytes is None else node.config.quota_backend_bytes


def status(context: ApiContext, call: Call, _request: rpc_pb2.StatusRequest, _message: bytes) -> None:
    call.reply(status_response(context))


def status_response(context: ApiContext) -> bytes:
    node = context.node
    response = rpc_pb2.StatusResponse(
        version=ETCD_VERSION,
        dbSize=node.backend.size_bytes,
        dbSizeInUse=node.backend.in_use_bytes,
        leader=node.leader_id,
        raftIndex=node.raft_status().committed,
        raftTerm=node.applier.term,
        raftAppliedIndex=node.applier.index,
        errors=_errors(node),
        isLearner=node.is_learner,
        storageVersion=node.applier.cluster_version,
        dbSizeQuota=reported_quota_bytes(node),
        downgradeInfo=rpc_pb2.DowngradeInfo(),
    )
    return context.header_now() + response.SerializeToString()


def _errors(node: Node) -> list[str]:
    errors = [] if node.leader_id else [NO_LEADER.text]
    if reason := node.conditions.why_not(lambda allowed: allowed.streams):
        errors.append(reason)
    if node.space.is_left_behind and DISK_FULL not in reason:
        errors.append(f"{DISK_FULL}, so it is falling behind")
    return errors + [_alarm_text(*alarm) for alarm in node.alarms.active()]


def _alarm_text(member_id: int, alarm: int) -> str:
    """The text form of the protobuf message, as etcd's tools show it. A zero is left out."""
    member = f"memberID:{member_id} " if member_id else ""
    return f"{member}alarm:{rpc_pb2.AlarmType.Name(alarm)}"  # type: ignore[arg-type]
