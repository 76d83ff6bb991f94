"""Maintenance.Status: this member's own state. Served without a leader, and by learners too."""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.api.errors import NO_LEADER
from raftkv.observability.health.view import DISK_FULL
from raftkv.pb import rpc_pb2
from raftkv.version import ETCD_VERSION

if TYPE_CHECKING:
    from collections.abc import Callable

    from raftkv.api.context import ApiContext, Handlers, Member
    from raftkv.raft import Status as RaftStatus
    from raftkv.rpc.service import Call
    from raftkv.server.maintenance.space_watch import SpaceWatch
    from raftkv.state.apply import Alarms, Applier
    from raftkv.storage.backend import Backend

NO_QUOTA: Final = -1
"""Status.dbSizeQuota when there is no quota, as in the flag."""


class Status:
    def __init__(
        self,
        context: ApiContext,
        member: Member,
        raft_status: Callable[[], RaftStatus],
        applier: Applier,
        backend: Backend,
        alarms: Alarms,
        space: SpaceWatch,
        quota_bytes: int | None,
        why_not_serving: Callable[[], str],
    ) -> None:
        self._why_not_serving = why_not_serving
        self._context = context
        self._member = member
        self._raft_status = raft_status
        self._applier = applier
        self._backend = backend
        self._alarms = alarms
        self._space = space
        self._quota_bytes = NO_QUOTA if quota_bytes is None else quota_bytes

    def handlers(self) -> Handlers:
        return {"etcdserverpb.Maintenance/Status": self.status}

    def status(self, call: Call, _request: rpc_pb2.StatusRequest, _message: bytes) -> None:
        call.reply(self.response())

    def response(self) -> bytes:
        response = rpc_pb2.StatusResponse(
            version=ETCD_VERSION,
            dbSize=self._backend.size_bytes,
            dbSizeInUse=self._backend.in_use_bytes,
            leader=self._member.leader_id,
            raftIndex=self._raft_status().committed,
            raftTerm=self._applier.term,
            raftAppliedIndex=self._applier.index,
            errors=self._errors(),
            isLearner=self._member.is_learner,
            storageVersion=self._applier.cluster_version,
            dbSizeQuota=self._quota_bytes,
            downgradeInfo=rpc_pb2.DowngradeInfo(),
        )
        return self._context.header_now() + response.SerializeToString()

    def _errors(self) -> list[str]:
        errors = [] if self._member.leader_id else [NO_LEADER.text]
        if reason := self._why_not_serving():
            errors.append(reason)
        if self._space.is_left_behind and DISK_FULL not in reason:
            errors.append(f"{DISK_FULL}, so it is falling behind")
        return errors + [_alarm_text(*alarm) for alarm in self._alarms.active()]


def _alarm_text(member_id: int, alarm: int) -> str:
    """The text form of the protobuf message, as etcd's tools show it. A zero is left out."""
    member = f"memberID:{member_id} " if member_id else ""
    return f"{member}alarm:{rpc_pb2.AlarmType.Name(alarm)}"  # type: ignore[arg-type]
