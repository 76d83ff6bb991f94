"""Errors of membership requests.

    MembershipError
    ├── MemberNotFound         there is no such member
    ├── MemberRemoved          a removed member had this id; ids are never reused
    ├── MemberExists           the id is in use
    ├── PeerURLExists          another member has this peer URL
    ├── MemberNotLearner       only a learner can be promoted
    ├── DataDirectoryChanged   the member has lost its data directory, with its votes and its log
    ├── ImpossibleChange       Raft cannot make this change in its current configuration
    ├── TooManyLearners        there are --max-learners learners already
    │
    │   raised only before a change is proposed (`checks`):
    ├── NotEnoughStarted       too few voters would have started to form a quorum
    ├── UnhealthyCluster       too few voters are connected
    └── LearnerNotReady        the learner lacks too much of the log

`raftkv.api` translates each error into etcd's code and text. Do not rename these classes: the name of a rejection is
part of the state hash (`raftkv.state.apply.state_hash`), so members of two versions would consider each other corrupt.
"""


class MembershipError(Exception):
    """A membership request was rejected and has changed nothing."""


class MemberNotFound(MembershipError):
    pass


class MemberRemoved(MembershipError):
    pass


class MemberExists(MembershipError):
    pass


class PeerURLExists(MembershipError):
    pass


class MemberNotLearner(MembershipError):
    pass


class DataDirectoryChanged(MembershipError):
    """The text tells the operator of the member what to do. Clients do not see it."""


class ImpossibleChange(MembershipError):
    """The text is the reason that `raftkv.raft` gave."""


class NotEnoughStarted(MembershipError):
    pass


class UnhealthyCluster(MembershipError):
    pass


class TooManyLearners(MembershipError):
    pass


class LearnerNotReady(MembershipError):
    pass
