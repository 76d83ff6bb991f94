"""Tracks which members have a full disk, and whether the others form a quorum without them.

A member whose disk is full reports that to the leader once a second. As long as a quorum of voters has space, the
cluster continues: the full member lags behind, and a full leader transfers leadership. Without such a quorum the
cluster cannot accept writes, and `space_watch` raises the NOSPACE alarm.

Only the leader has this state. It is in memory and at most a few seconds old. Nothing that is applied depends on it.
"""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.raft.types import NOBODY

if TYPE_CHECKING:
    from raftkv.raft.rawnode import RawNode
    from raftkv.state.apply.applier import Applier
    from raftkv.state.membership.members import Members

REPORT_TIMEOUT_S: Final = 1.0
REPORT_TTL_S: Final = 5.0
"""A member that has not reported for this long has space again, or is gone."""
UNREACHABLE_S: Final = 10.0
"""The alarm of a member that has been unreachable for this long is disarmed."""
COLLECT_REPORTS_S: Final = 2.0
"""A new leader has received the reports of all members within this time."""
TRANSFER_INTERVAL_S: Final = 1.0
TRANSFER_TIMEOUT_S: Final = 10.0
"""If a leader with a full disk has not transferred leadership within this time, the cluster counts as full."""


class FullMembers:
    def __init__(
        self,
        own_id: int,
        rawnode: RawNode,
        applier: Applier,
        members: Members,
        connected_since: Callable[[int], float | None],
        call_leader: Callable[..., None],
        start_transfer: Callable[[str, Collection[int]], int],
        clock: Callable[[], float],
    ) -> None:
        """`call_leader`: see `LeaderCalls.call`. `start_transfer`: see `Leadership.start_transfer`."""
        self._own_id = own_id
        self._rawnode = rawnode
        self._applier = applier
        self._members = members
        self._connected_since = connected_since
        self._call_leader = call_leader
        self._start_transfer = start_transfer
        self._clock = clock
        self._reported_s: dict[int, float] = {}
        """As leader: member -> when it last reported that its disk is full. Bounded by the members."""
        self._unreachable_since_s: dict[int, float] = {}
        """As leader: member with an alarm -> when it became unreachable."""
        self._leader_since_s: float | None = None
        self._full_since_s: float | None = None
        """Since when this member has been leader with a full disk."""
        self._tries = 0
        """Transfer attempts since then."""
        self._tried: set[int] = set()
        """Their targets. Each candidate gets its turn before one is tried again."""
        self._reporting = False

    @property
    def reported(self) -> list[int]:
        """As leader: the others whose disks are full."""
        return sorted(self._reported_s)

    def on_report(self, member_id: int) -> None:
        """As leader."""
        self._reported_s[member_id] = self._clock()

    @property
    def is_sole_voter(self) -> bool:
        return self._applier.conf_state.voters == (self._own_id,)

    def has_majority_with_space(self, *, is_full: bool) -> bool:
        """Whether a majority of the voters has space. To be called about once a second, or more often.

        `is_full`: this member's disk is full.
        """
        conf_state = self._applier.conf_state
        if not self._rawnode.is_leader:
            self._reported_s.clear()
            self._leader_since_s = self._full_since_s = None
            if is_full:
                self._report_to_leader()
            return not is_full or not self.is_sole_voter
        now = self._clock()
        if self._leader_since_s is None:
            self._leader_since_s = now
        self._reported_s = {each: at_s for each, at_s in self._reported_s.items() if now - at_s < REPORT_TTL_S}
        if not is_full:
            self._full_since_s = None
            if not self._reported_s:
                return True
        with_space = {each for each in conf_state.voters if self._has_space(each, is_full)}
        enough = 2 * len(with_space) > len(conf_state.voters)
        return enough and (not is_full or self._transfer_leadership(with_space, now))

    def _has_space(self, member_id: int, is_full: bool) -> bool:
        if member_id == self._own_id:
            return not is_full
        return member_id not in self._reported_s and self._connected_since(member_id) is not None

    def _transfer_leadership(self, successors: set[int], now: float) -> bool:
        """Returns False if no member has taken over in time."""
        assert self._leader_since_s is not None
        if now - self._leader_since_s < COLLECT_REPORTS_S:
            return True
        if self._full_since_s is None:
            self._full_since_s, self._tries, self._tried = now, 0, set()
        full_s = now - self._full_since_s
        if full_s >= self._tries * TRANSFER_INTERVAL_S:
            if successors <= self._tried:
                self._tried.clear()
            self._tries += 1
            self._tried.add(self._start_transfer("because the disk is full", successors - self._tried))
        return full_s < TRANSFER_TIMEOUT_S

    def _report_to_leader(self) -> None:
        """While there is no leader, nothing is reported: the disk may have space again when there is one."""
        if not self._reporting and self._rawnode.lead != NOBODY:
            self._reporting = True
            body = peer_pb2.MemberRecord(ID=self._own_id).SerializeToString()
            until_s = self._clock() + REPORT_TIMEOUT_S
            self._call_leader(peer_pb2.ForwardRequest.DISK_FULL, body, self._on_reported, None, until_s)

    def _on_reported(self, _context: None, _response: bytes | Exception) -> None:
        """The result does not matter: the report is repeated."""
        self._reporting = False

    def is_dispensable(self, member_id: int) -> bool:
        """As leader: whether the cluster can accept writes without that member, because its disk is full or it is
        gone."""
        if not self._rawnode.is_leader:
            return False
        if member_id in self._reported_s or self._members.was_removed(member_id):
            return True
        if self._members.get(member_id) is None:
            return False  # an alarm for an unknown member was raised manually
        if self._connected_since(member_id) is not None:
            self._unreachable_since_s.pop(member_id, None)
            return False
        now = self._clock()
        return now - self._unreachable_since_s.setdefault(member_id, now) >= UNREACHABLE_S
