"""Which members have a full disk, and whether the others are a majority without them.

A member whose disk is full tells the leader once a second. As long as a majority of the voters has space, the cluster
continues: the full member lags behind, and a full leader hands the leadership over. Without such a majority the cluster
can accept no writes, and `space_watch` raises the alarm NOSPACE.

Only the leader knows this, in memory, and it is a few seconds old at most. Nothing that is applied depends on it.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Sequence
from typing import TYPE_CHECKING, Final

from raftkv.pb import peer_pb2
from raftkv.raft import NOBODY

if TYPE_CHECKING:
    from raftkv.raft import RawNode
    from raftkv.state.apply import Applier
    from raftkv.state.membership import Members

_log = logging.getLogger(__name__)

REPORT_WITHIN_S: Final = 1.0
REPORT_HOLDS_S: Final = 5.0
"""A member that has not reported for so long has space again, or is gone."""
GONE_S: Final = 10.0
"""The alarm of a member that cannot be reached for so long is ended."""
HEARD_ALL_S: Final = 2.0
"""By then a new leader has the reports of all members."""
HAND_OVER_EVERY_S: Final = 1.0
HAND_OVER_S: Final = 10.0
"""If no other member has taken the leadership of a full leader by then, the cluster counts as full."""


class FullMembers:
    __slots__ = (
        "_applier",
        "_call_leader",
        "_clock",
        "_connected_since",
        "_full_since_s",
        "_leads_since_s",
        "_members",
        "_missed_s",
        "_own_id",
        "_rawnode",
        "_reported_s",
        "_schedule",
        "_telling",
        "_tries",
    )

    def __init__(
        self,
        own_id: int,
        rawnode: RawNode,
        applier: Applier,
        members: Members,
        connected_since: Callable[[int], float | None],
        tell_leader: Callable[..., None],
        schedule: Callable[[], None],
        clock: Callable[[], float],
    ) -> None:
        """`tell_leader`: see `LeaderCalls.call`."""
        self._own_id = own_id
        self._rawnode = rawnode
        self._applier = applier
        self._members = members
        self._connected_since = connected_since
        self._call_leader = tell_leader
        self._schedule = schedule
        self._clock = clock
        self._reported_s: dict[int, float] = {}
        """As leader: member -> when it last said that its disk is full. Bounded by the members."""
        self._missed_s: dict[int, float] = {}
        """As leader: member with an alarm -> since when it could not be reached."""
        self._leads_since_s: float | None = None
        self._full_since_s: float | None = None
        """Since when this member leads with a full disk."""
        self._tries = 0
        """Attempts to hand over since then."""
        self._telling = False

    @property
    def reported(self) -> list[int]:
        """As leader: the others whose disks are full."""
        return sorted(self._reported_s)

    def on_report(self, member_id: int) -> None:
        """As leader."""
        self._reported_s[member_id] = self._clock()

    @property
    def is_alone(self) -> bool:
        return self._applier.conf_state.voters == (self._own_id,)

    def has_majority_with_space(self, *, is_full: bool) -> bool:
        """Whether a majority of the voters has space. To be called about once a second, or more often.

        `is_full`: this member's disk is full.
        """
        conf_state = self._applier.conf_state
        if not self._rawnode.is_leader:
            self._reported_s.clear()
            self._leads_since_s = self._full_since_s = None
            if is_full:
                self._tell_leader()
            return not is_full or not self.is_alone
        now = self._clock()
        if self._leads_since_s is None:
            self._leads_since_s = now
        self._reported_s = {each: at_s for each, at_s in self._reported_s.items() if now - at_s < REPORT_HOLDS_S}
        if not is_full:
            self._full_since_s = None
            if not self._reported_s:
                return True
        with_space = {each for each in conf_state.voters + conf_state.voters_outgoing if self._has_room(each, is_full)}
        groups = (conf_state.voters, conf_state.voters_outgoing)
        enough = all(2 * len(with_space.intersection(group)) > len(group) for group in groups if group)
        return enough and (not is_full or self._hand_over(sorted(with_space.intersection(conf_state.voters)), now))

    def _has_room(self, member_id: int, is_full: bool) -> bool:
        if member_id == self._own_id:
            return not is_full
        return member_id not in self._reported_s and self._connected_since(member_id) is not None

    def _hand_over(self, successors: Sequence[int], now: float) -> bool:
        """False: no member has taken the leadership in time."""
        assert self._leads_since_s is not None
        if now - self._leads_since_s < HEARD_ALL_S:
            return True
        if self._full_since_s is None:
            self._full_since_s, self._tries = now, 0
        full_s = now - self._full_since_s
        if full_s >= self._tries * HAND_OVER_EVERY_S:
            target = successors[self._tries % len(successors)]
            self._tries += 1
            _log.warning("this leader's disk is full: handing the leadership over", extra={"kv": {"to": f"{target:x}"}})
            self._rawnode.transfer_leader(target)
            self._schedule()
        return full_s < HAND_OVER_S

    def _tell_leader(self) -> None:
        """While there is no leader, nothing is reported: the disk may have room again when there is one."""
        if not self._telling and self._rawnode.lead != NOBODY:
            self._telling = True
            body = peer_pb2.MemberRecord(ID=self._own_id).SerializeToString()
            until_s = self._clock() + REPORT_WITHIN_S
            self._call_leader(peer_pb2.ForwardRequest.DISK_FULL, body, self._on_told, None, until_s)

    def _on_told(self, _context: None, _answer: bytes | Exception) -> None:
        """The result does not matter: the report is repeated. A leader of an older version refuses it."""
        self._telling = False

    def is_dispensable(self, member_id: int) -> bool:
        """As leader: whether the cluster can accept writes without that member, because its disk is full or it is
        gone."""
        if not self._rawnode.is_leader:
            return False
        if member_id in self._reported_s or self._members.was_removed(member_id):
            return True
        if self._members.get(member_id) is None:
            return False  # an alarm for an unknown member was raised by hand
        if self._connected_since(member_id) is not None:
            self._missed_s.pop(member_id, None)
            return False
        now = self._clock()
        return now - self._missed_s.setdefault(member_id, now) >= GONE_S
