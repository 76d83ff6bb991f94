"""Decides how a member without data starts. `lost_member.py` collects the facts.

An empty directory looks the same at a first start and after a lost volume. Two things must never happen:

1. **An empty member takes an id that was in use.** It has forgotten that member's votes and entries, so a leader that
   lacks acknowledged writes could be elected. Every peer records an id before it accepts a message from it, and a
   leader has heard from a majority. So an id counts as unused only if a leader or all others say so. A used one is
   removed through the log, which needs a quorum without it, and the member joins under a new one.
2. **Empty members found a cluster beside the one that has the data.** So the member founds one only if all others
   that it knows of have no data either, or have founded that same cluster, from an empty store.

For example, n3 of three members starts empty:

    n1                      n2                      decision
    does not respond        has no data             WAIT_FOR_ALL: n1 may have the data
    has no data             has no data             BOOTSTRAP
    founder, never met n3   has no data             BOOTSTRAP
    restored, never met n3  has no data             JOIN: n3 needs n1's snapshot
    has met n3, no leader   does not respond        WAIT_FOR_LEADER
    has met n3, leads       has met n3              REPLACE, and then JOIN

With --replace-lost-member=false, members that are down count as having no data, so both rules hold only for those that
run. Such a member never changes the membership: it exits instead.
"""

from __future__ import annotations

from enum import Enum, auto
from typing import NamedTuple


class Place(Enum):
    """What the cluster has at this member's peer URLs."""

    NO_CLUSTER = auto()
    """No member with data has responded."""
    NOBODY = auto()
    """An operator has removed the member, or has never added it."""
    VACATED = auto()
    """This member's own request has removed the lost member, and has not added the new one yet."""
    OTHER_MEMBER = auto()
    """A member with another name."""
    USED = auto()
    """A member that has published its name, or that a peer has *met*: it has recorded the member's data id."""
    UNUSED = auto()
    """A member that was added, but has not run as far as those that responded know."""


class Facts(NamedTuple):
    place: Place
    is_new: bool
    """The member was started with --initial-cluster-state=new, and has not begun to replace itself."""
    may_replace: bool
    """--replace-lost-member."""
    has_heard_callers: bool
    """Running members that --initial-cluster lacks have had the time to call this one, and all callers were asked."""
    have_all_responded: bool
    """Each of the others has no data, or belongs to this member's cluster."""
    has_leader: bool
    """The leader itself has responded."""
    is_same_founding: bool
    """The cluster has the ids that this member's settings result in, and all that responded began with an empty store.
    A founder takes its own empty store for the first state, and replays the log on it."""


class Decision(Enum):
    BOOTSTRAP = auto()
    """Start as a founder, with the members of --initial-cluster."""
    JOIN = auto()
    """Join under the id that the cluster lists, with the leader's snapshot."""
    REPLACE = auto()
    """Have the lost member removed, and a learner added in its place."""
    ASK_AGAIN = auto()
    """Ask again when running members have had the time to call this one."""
    WAIT_FOR_ANY = auto()
    """Wait until any member with data responds."""
    WAIT_FOR_ALL = auto()
    """Wait until all other members respond."""
    WAIT_FOR_LEADER = auto()
    WAIT_FOR_OPERATOR = auto()
    EXIT = auto()
    """As etcd does. The operator replaces or adds the member."""


def decide(facts: Facts) -> Decision:
    if facts.place is Place.NO_CLUSTER:
        if not facts.is_new:
            return Decision.WAIT_FOR_ANY
        if not facts.have_all_responded:
            return Decision.WAIT_FOR_ALL
        return Decision.BOOTSTRAP if facts.has_heard_callers else Decision.ASK_AGAIN
    if facts.place in (Place.NOBODY, Place.OTHER_MEMBER):
        return Decision.EXIT if facts.has_leader and not facts.may_replace else Decision.WAIT_FOR_OPERATOR
    if facts.place in (Place.USED, Place.VACATED):
        if not facts.may_replace:
            return Decision.EXIT
        return Decision.REPLACE if facts.has_leader else Decision.WAIT_FOR_LEADER
    if not (facts.has_leader or facts.have_all_responded):
        return Decision.WAIT_FOR_ALL
    return Decision.BOOTSTRAP if facts.is_new and facts.is_same_founding else Decision.JOIN
