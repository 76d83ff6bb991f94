"""Checks the free disk space, and raises or disarms this member's NOSPACE alarm.

Space is checked once a second, and before writes are applied. The alarm goes through the log, so that all members
reject the same requests. A full disk only raises it if the other members have no quorum without this one
(`full_members`); otherwise this member lags behind. Which requests fit is decided in `quota`.
"""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.maintenance.disk_space import DiskSpace, DiskState
from raftkv.server.maintenance.quota import NEAR_BYTES, Quota
from raftkv.state.apply.alarms import NOSPACE
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.quota import highest_cost

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.raft.types import Entry
    from raftkv.server.callbacks import Propose
    from raftkv.server.maintenance.full_members import FullMembers
    from raftkv.state.apply.alarms import Alarms
    from raftkv.state.apply.results import Result
    from raftkv.storage.backend.backend import Backend

_log = logging.getLogger(__name__)

INTERVAL_S: Final = 1.0


class SpaceWatch:
    def __init__(
        self,
        member_id: int,
        backend: Backend,
        disk: DiskSpace,
        quota: Quota,
        alarms: Alarms,
        propose: Propose,
        others: FullMembers,
        *,
        auto_disarm: bool,
    ) -> None:
        """`auto_disarm`: disarm the alarm once there is space, without `raftkv alarm disarm`."""
        self._member_id = member_id
        self._backend = backend
        self._disk = disk
        self._quota = quota
        self._alarms = alarms
        self._propose = propose
        self._others = others
        self._others_have_quorum = False
        """As of the last check: the others form a quorum with space, even if this disk is full."""
        self._auto_disarm = auto_disarm
        self._proposed = False
        """Raising or disarming the alarm is proposed and not applied yet."""
        self._raised = self._is_active()
        """The alarm was raised, and `after_apply` has not seen it disarmed yet."""
        self._last_s = 0.0

    def on_tick(self, now: float) -> None:
        if now - self._last_s >= INTERVAL_S:
            self._last_s = now
            self.check()

    def check(self) -> None:
        quota = self._quota
        had_headroom = quota.headroom_bytes > 0
        self._disk.check()
        is_full = self._disk.state >= DiskState.FULL
        has_majority = self._others.has_majority_with_space(is_full=is_full)
        self._others_have_quorum = has_majority and not self._others.is_sole_voter
        quota.reject_at(DiskState.EXHAUSTED if self._others_have_quorum else DiskState.FULL)
        if not has_majority or (had_headroom and not quota.headroom_bytes and not quota.has_margin):
            self.raise_alarm()
        elif self._auto_disarm and not is_full:
            self._disarm_alarms()

    def _disarm_alarms(self) -> None:
        """Disarm this member's alarm; as leader also those of members that the quorum does not need."""
        ending = [
            member_id
            for member_id, _ in self._alarms.active(NOSPACE)
            if self._alarms.raised_by_member(member_id, NOSPACE)
            and (member_id == self._member_id or self._others.is_dispensable(member_id))
        ]
        if ending and not self._proposed:
            self._quota.measure()
            if self._quota.has_enough_headroom:
                _log.info("space available again, disarming NOSPACE alarm", extra={"kv": {"member": f"{ending[0]:x}"}})
                self._propose_alarm(rpc_pb2.AlarmRequest.DEACTIVATE, ending[0])

    def before_apply(self, entries: Sequence[Entry]) -> None:
        """Raise the alarm if these entries exceed this member's quota. They are applied anyway: all members must apply
        the same entries."""
        if self._quota.headroom_bytes > NEAR_BYTES or self._is_raised_or_proposed():
            return
        if not self._quota.allows(highest_cost(entries)):
            self.raise_alarm()

    def after_apply(self) -> None:
        """After the alarm was disarmed there is probably space, so check immediately. Otherwise the first write would
        be rejected and raise the alarm again."""
        if self._raised and not self._is_active():
            self._raised = False
            self._disk.check(space_was_freed=True)
            self._quota.update()  # the next regular check, or the next write, decides about the alarm

    def _is_raised_or_proposed(self) -> bool:
        return self._proposed or self._is_active()

    def _is_active(self) -> bool:
        return (self._member_id, NOSPACE) in self._alarms.active()

    def raise_alarm(self) -> None:
        """Propose the NOSPACE alarm for this member, unless it is already raised."""
        if self._is_raised_or_proposed() or (self._others_have_quorum and self._disk.state >= DiskState.FULL):
            return
        _log.warning(
            "out of space, raising NOSPACE alarm: rejecting writes until space is freed"
            + ("" if self._auto_disarm else " and the alarm is disarmed"),
            extra={
                "kv": {
                    "in_use_bytes": self._backend.in_use_bytes,
                    "disk_is_full": self._disk.state >= DiskState.FULL,
                    "full_members": [f"{each:x}" for each in self._others.reported],
                }
            },
        )
        self._propose_alarm(rpc_pb2.AlarmRequest.ACTIVATE, self._member_id)

    @property
    def is_left_behind(self) -> bool:
        """This member lags because its disk is full, and the others can continue without it."""
        return self._others_have_quorum and self._disk.state is DiskState.EXHAUSTED

    def _propose_alarm(self, action: rpc_pb2.AlarmRequest.AlarmAction.ValueType, member_id: int) -> None:
        self._proposed = True
        message = rpc_pb2.AlarmRequest(action=action, memberID=member_id, alarm=NOSPACE)
        origin = peer_pb2.AlarmOrigin(by_member=True)
        self._propose(Kind.ALARM, message.SerializeToString() + origin.SerializeToString(), self._on_applied, None)

    def _on_applied(self, _context: None, _result: Result) -> None:
        self._proposed = False
        self._raised = self._is_active()
