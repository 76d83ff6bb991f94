"""raftkv.state.membership: the members of the cluster, and the ids of removed members.

Log entries change the members, with the same result on every member. Raft has its own list of voters and learners;
`raftkv.state.apply` changes both together. `checks` has the checks that the leader runs before it proposes a change.
"""

from raftkv.state.membership.checks import Links, check_add, check_promote, check_remove
from raftkv.state.membership.errors import (
    DataDirectoryChanged,
    ImpossibleChange,
    LearnerNotReady,
    MemberExists,
    MemberNotFound,
    MemberNotLearner,
    MemberRemoved,
    MembershipError,
    NotEnoughStarted,
    PeerURLExists,
    TooManyLearners,
    UnhealthyCluster,
)
from raftkv.state.membership.ids import added_member_id, cluster_id, member_id, replaces_voter, successor_id, token_id
from raftkv.state.membership.members import Member, Members

__all__ = [
    "DataDirectoryChanged",
    "ImpossibleChange",
    "LearnerNotReady",
    "Links",
    "Member",
    "MemberExists",
    "MemberNotFound",
    "MemberNotLearner",
    "MemberRemoved",
    "Members",
    "MembershipError",
    "NotEnoughStarted",
    "PeerURLExists",
    "TooManyLearners",
    "UnhealthyCluster",
    "added_member_id",
    "check_add",
    "check_promote",
    "check_remove",
    "cluster_id",
    "member_id",
    "replaces_voter",
    "successor_id",
    "token_id",
]
