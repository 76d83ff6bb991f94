"""Turns changes of the leader, the members and the alarms into events."""

from __future__ import annotations

from collections.abc import Iterator
from typing import TYPE_CHECKING, Final

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Role

if TYPE_CHECKING:
    from raftkv.raft.rawnode import RawNode
    from raftkv.raft.types import SoftState
    from raftkv.server.timeline.events import Events
    from raftkv.state.apply.alarms import Alarms
    from raftkv.state.apply.applier import Applier
    from raftkv.state.membership.members import Member, Members

REMOVED: Final = "was removed"


class Witness:
    """Only the leader records them. A follower cannot tell how old its news is: it may have been down, paused or cut
    off."""

    def __init__(self, events: Events, rawnode: RawNode, applier: Applier, members: Members, alarms: Alarms) -> None:
        self._events = events
        self._rawnode = rawnode
        self._applier = applier
        self._members = members
        self._alarms = alarms
        self._won_term = 0
        self._is_started = False
        self._index = 0
        self._known_members: list[Member] = []
        self._known_alarms: list[tuple[int, int]] = []

    def start(self, applied_index: int) -> None:
        """Called when this member has caught up. What it has replayed until then happened at an unknown time."""
        self._is_started, self._index = True, applied_index
        self._known_members, self._known_alarms = list(self._members), self._alarms.active()

    def on_soft_state(self, soft_state: SoftState) -> None:
        term = self._rawnode.term
        if soft_state.role is Role.LEADER and term != self._won_term:
            self._won_term = term
            self._events.add("election", f"was elected leader in term {term}", f"term {term}")

    def on_applied(self, index: int) -> None:
        """Also called after a snapshot was installed."""
        if not self._is_started:
            return
        members, alarms = list(self._members), self._alarms.active()
        # Also if it has just handed over the leadership, as it does when its disk is full.
        if self._applier.term == self._won_term:
            self._record_changes(members, alarms, (self._index + 1, index))
        self._index, self._known_members, self._known_alarms = index, members, alarms

    def _record_changes(self, members: list[Member], alarms: list[tuple[int, int]], indexes: tuple[int, int]) -> None:
        if members != self._known_members:
            for member, change, detail in _member_changes(self._known_members, members):
                text = f"{name_of(member)} {change}{detail}"
                self._events.add_applied("membership", text, f"{member.id:x} {change}", indexes)
        if alarms != self._known_alarms:
            active = set(alarms)
            for member_id, alarm in sorted(active.symmetric_difference(self._known_alarms)):
                name = rpc_pb2.AlarmType.Name(alarm)  # type: ignore[arg-type]
                change = f"{name} alarm was {'raised' if (member_id, alarm) in active else 'cleared'}"
                text = f"The {change} for {self._name(member_id)}"
                self._events.add_applied("alarm", text, f"{member_id:x} {change}", indexes)

    def _name(self, member_id: int) -> str:
        member = self._members.get(member_id)
        return f"{member_id:x}" if member is None else name_of(member)


def name_of(member: Member) -> str:
    return member.name or f"{member.id:x}"


def _member_changes(before: list[Member], after: list[Member]) -> Iterator[tuple[Member, str, str]]:
    """The member, what happened to it, and details on which witnesses may disagree."""
    remaining = {each.id: each for each in before}
    for member in after:
        old, urls = remaining.pop(member.id, None), ", ".join(member.peer_urls)
        if old is None:
            yield member, "was added", f" as a {'learner' if member.is_learner else 'voter'} at {urls}"
            continue
        if old.is_learner and not member.is_learner:
            yield member, "was promoted", " to voter"
        if old.peer_urls != member.peer_urls:
            yield member, "was moved", f" to {urls}"
    for member in remaining.values():
        yield member, REMOVED, ""
