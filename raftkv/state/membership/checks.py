"""Checks before a membership change is proposed: would the cluster still have a quorum afterwards?

They use this member's knowledge: its connections, and on the leader, how much of the log the others have. They
protect operators from mistakes; the safety of the cluster does not depend on them. Applying a change must have the same
result on every member, so it does not use these checks. It has its own (`Members.check_add` and others).

The checks have the same order as in etcd, so that clients see the same error if there are several. `strict` is
--strict-reconfig-check.
"""

from __future__ import annotations

from collections.abc import Mapping, Set
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.state.membership.errors import (
    LearnerNotReady,
    MemberNotFound,
    NotEnoughStarted,
    UnhealthyCluster,
)
from raftkv.state.membership.members import Member

if TYPE_CHECKING:
    from collections.abc import Sequence

    from raftkv.state.membership.members import Members

STEADY_S: Final = 5.0
"""A shorter connection does not count, because a member that often disconnects is of no use for a quorum."""

READY_TENTHS: Final = 9
"""Fraction of the leader's log that a learner must have before it is promoted, in tenths."""


class Links(NamedTuple):
    """Connections of this member."""

    own_id: int
    """Always counts as connected."""
    connected: Set[int]
    """Members connected now."""
    steady: Set[int]
    """Members connected for at least STEADY_S without interruption."""


def check_add(members: Members, newcomer: Member, links: Links, *, strict: bool) -> None:
    """Raises NotEnoughStarted or UnhealthyCluster. Passes a learner above --max-learners and a URL that is in use:
    applying the change reports them. This member may not have applied the promotion or removal that has made room."""
    if strict:
        _check_quorum_after_add(_voters(members), newcomer, links)


def _check_quorum_after_add(voters: Sequence[Member], newcomer: Member, links: Links) -> None:
    needed = _quorum(len(voters) + 1)
    # A single voter may always add a second one, or it could never grow. It must then wait until that one has started.
    alone = len(voters) == 1
    if not newcomer.is_learner and not (alone and _started(voters)) and _started(voters) < needed:
        raise NotEnoughStarted
    if not alone and _steady(voters, links) < needed:
        raise UnhealthyCluster


def check_remove(members: Members, member_id: int, links: Links, *, strict: bool) -> None:
    """Raises NotEnoughStarted or UnhealthyCluster. Passes an unknown member: applying the change reports it."""
    target = members.get(member_id)
    if not strict or (target is not None and target.is_learner):
        return
    voters = _voters(members)
    remaining = [each for each in voters if each.id != member_id]
    if _started(remaining) < _quorum(len(remaining)):
        raise NotEnoughStarted
    if member_id != links.own_id and member_id not in links.connected:
        return  # it is not connected, so removing it loses nothing
    if _steady(voters, links) - 1 < 1 + (len(voters) - 1) // 2:
        raise UnhealthyCluster


def can_replace(members: Members, member_id: int, links: Links) -> bool:
    """Whether a learner could be added right after this member is removed."""
    try:
        remaining = [each for each in _voters(members) if each.id != member_id]
        _check_quorum_after_add(remaining, Member(0, (), is_learner=True), links)
    except UnhealthyCluster:
        return False
    return True


def check_promote(
    members: Members, member_id: int, matches: Mapping[int, int], leader_id: int, *, strict: bool
) -> None:
    """For the leader only. matches: by member id, up to which index the member's log matches the leader's.

    Raises MemberNotFound, LearnerNotReady or NotEnoughStarted. Passes a member that is not a learner: applying the
    change reports it.
    """
    if members.get(member_id) is None:
        raise MemberNotFound
    match = matches.get(member_id)
    if match is None or 10 * match < READY_TENTHS * matches[leader_id]:
        raise LearnerNotReady
    voters = _voters(members)
    if strict and _started(voters) + 1 < _quorum(len(voters) + 1):
        raise NotEnoughStarted


def _voters(members: Members) -> list[Member]:
    return [each for each in members if not each.is_learner]


def _started(members: Sequence[Member]) -> int:
    return sum(each.started for each in members)


def _steady(members: Sequence[Member], links: Links) -> int:
    return sum(each.id == links.own_id or each.id in links.steady for each in members)


def _quorum(voters: int) -> int:
    return voters // 2 + 1
