"""Membership changes: how one configuration becomes the next, and how a change is encoded in its log entry.

Nothing here has state: a ConfState goes in, and a new one comes out. In the notation of thesis §4.3, with the new
voters before the old ones:

    simple       (1 2 3)            -> (1 2 3 4)              one voter more or less
    enter_joint  (1 2 3)            -> (1 2 4)&(1 2 3)        any change
    leave_joint  (1 2 4)&(1 2 3)    -> (1 2 4)

No member is a voter and a learner at the same time. A voter that becomes a learner while the old configuration still
needs its vote waits in `learners_next`.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Mapping
from typing import Final

from .errors import BadConfChange
from .types import ConfChange, ConfChangeSingle, ConfChangeTransition, ConfChangeType, ConfState, NodeId


class _Draft:
    """The sets of ids that single changes modify. The old voters stay as they are."""

    __slots__ = ("learners", "learners_next", "outgoing", "voters")

    def __init__(self, conf: ConfState, outgoing: Iterable[NodeId]) -> None:
        self.voters = set(conf.voters)
        self.learners = set(conf.learners)
        self.learners_next = set(conf.learners_next)
        self.outgoing = frozenset(outgoing)

    def add_voter(self, node_id: NodeId) -> None:
        self.learners.discard(node_id)
        self.learners_next.discard(node_id)
        self.voters.add(node_id)

    def add_learner(self, node_id: NodeId) -> None:
        self.voters.discard(node_id)
        if node_id in self.outgoing:
            self.learners_next.add(node_id)
        else:
            self.learners.add(node_id)

    def remove(self, node_id: NodeId) -> None:
        self.voters.discard(node_id)
        self.learners.discard(node_id)
        self.learners_next.discard(node_id)

    def finish(self, auto_leave: bool) -> ConfState:
        return ConfState(
            tuple(sorted(self.voters)),
            tuple(sorted(self.learners)),
            tuple(sorted(self.outgoing)),
            tuple(sorted(self.learners_next)),
            auto_leave,
        )


_APPLY: Final[Mapping[ConfChangeType, Callable[[_Draft, NodeId], None]]] = {
    ConfChangeType.ADD_VOTER: _Draft.add_voter,
    ConfChangeType.ADD_LEARNER: _Draft.add_learner,
    ConfChangeType.REMOVE: _Draft.remove,
}


def _changed(draft: _Draft, changes: Iterable[ConfChangeSingle], auto_leave: bool) -> ConfState:
    for change in changes:
        if change.node_id:
            _APPLY[change.type](draft, change.node_id)
    if not draft.voters:
        raise BadConfChange("the change would remove every voter")
    return draft.finish(auto_leave)


def simple(conf: ConfState, changes: Iterable[ConfChangeSingle]) -> ConfState:
    """Adds or removes at most one voter, so every old majority shares a member with every new one (thesis §4.1)."""
    if conf.voters_outgoing:
        raise BadConfChange("a simple change is impossible in a joint configuration")
    after = _changed(_Draft(conf, ()), changes, False)
    if len(set(conf.voters) ^ set(after.voters)) > 1:
        raise BadConfChange("changing more than one voter needs a joint configuration")
    return after


def enter_joint(conf: ConfState, changes: Iterable[ConfChangeSingle], auto_leave: bool) -> ConfState:
    if conf.voters_outgoing:
        raise BadConfChange("the configuration is already joint")
    if not conf.voters:
        raise BadConfChange("a cluster without voters cannot enter a joint configuration")
    return _changed(_Draft(conf, conf.voters), changes, auto_leave)


def leave_joint(conf: ConfState) -> ConfState:
    if not conf.voters_outgoing:
        raise BadConfChange("the configuration is not joint")
    learners = tuple(sorted({*conf.learners, *conf.learners_next}))
    return ConfState(voters=conf.voters, learners=learners)


def apply_change(conf: ConfState, change: ConfChange) -> ConfState:
    """The configuration after the change. Raises BadConfChange if it is impossible."""
    if change.leaves_joint:
        return leave_joint(conf)
    if change.uses_joint:
        auto_leave = change.transition is not ConfChangeTransition.JOINT_EXPLICIT
        return enter_joint(conf, change.changes, auto_leave)
    return simple(conf, change.changes)


def check(conf: ConfState) -> None:
    """Raises BadConfChange if no sequence of changes leads to this configuration: it was corrupted on disk or in
    transit."""
    voters, learners = set(conf.voters), set(conf.learners)
    outgoing, learners_next = set(conf.voters_outgoing), set(conf.learners_next)
    for ids in conf[:4]:
        if list(ids) != sorted(set(ids)) or 0 in ids:
            raise BadConfChange(f"member ids must be sorted, unique and not 0: {ids}")
    if learners & (voters | outgoing):
        raise BadConfChange("a member is both voter and learner")
    if learners_next - outgoing or learners_next & voters:
        raise BadConfChange("learners_next must contain outgoing voters only")
    if not outgoing and conf.auto_leave:
        raise BadConfChange("auto_leave is set without a joint configuration")
    if outgoing and not voters:
        raise BadConfChange("a joint configuration has no incoming voters")


# -- encoding --------------------------------------------------------------------------------
#
#     version u8 = 1 | transition u8 | count u16 | count x (type u8, node id u64) | context: the rest
#
# Big endian. Empty data is the change that leaves a joint configuration. This is not in `raftkv.raft.codec`, because
# the leader reads the changes that followers forward: it lets only one at a time into the log (thesis §4.1).

_VERSION: Final = 1
_HEAD: Final = struct.Struct(">BBH")
_SINGLE: Final = struct.Struct(">BQ")
MAX_CHANGES: Final = 1024
"""Far more than any cluster needs. Rejects absurd counts early."""


def encode_conf_change(change: ConfChange) -> bytes:
    """Raises BadConfChange if there are more than MAX_CHANGES changes."""
    if change == ConfChange():
        return b""
    if len(change.changes) > MAX_CHANGES:
        raise BadConfChange(f"{len(change.changes)} changes in one entry; the maximum is {MAX_CHANGES}")
    parts = [_HEAD.pack(_VERSION, change.transition, len(change.changes))]
    parts.extend(_SINGLE.pack(single.type, single.node_id) for single in change.changes)
    parts.append(change.context)
    return b"".join(parts)


def decode_conf_change(data: bytes) -> ConfChange:
    """Raises BadConfChange for everything that encode_conf_change does not write."""
    if not data:
        return ConfChange()
    try:
        version, transition, count = _HEAD.unpack_from(data)
        if version != _VERSION:
            raise BadConfChange(f"unknown format version {version}")
        if count > MAX_CHANGES:
            raise BadConfChange(f"{count} changes in one entry; the maximum is {MAX_CHANGES}")
        end = _HEAD.size + count * _SINGLE.size
        if end > len(data):
            raise BadConfChange(f"{count} changes do not fit into {len(data)} bytes")
        changes = tuple(
            ConfChangeSingle(ConfChangeType(kind), node_id)
            for kind, node_id in _SINGLE.iter_unpack(data[_HEAD.size : end])
        )
        return ConfChange(changes, ConfChangeTransition(transition), bytes(data[end:]))
    except (struct.error, ValueError) as e:
        raise BadConfChange(f"not a configuration change: {e}") from e
