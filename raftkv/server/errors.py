"""Errors with which a member fails a request, and reasons for which a member stops.

    NodeError
    ├── RequestTimedOut                not applied, or no read index, within the request timeout
    │   ├── TimedOutByLeaderFailure    ... and a leader was lost at about the time when the request started
    │   └── TimedOutByConnectionLoss   ... and the connection to the leader, or to a quorum, was down meanwhile
    ├── ApplyLags                      the leader did not apply in time what it has committed
    ├── OutOfRotation                  a read would wait for entries that this member cannot apply
    ├── NoLeaderInTime                 a proposal waited for a leader until its timeout
    ├── TooManyRequests                a queue is full, usually that of proposals
    ├── LeaderChanged                  a linearizable read was waiting for the old leader
    ├── ProposalLost                   Raft dropped the proposal: a leadership transfer is in progress
    ├── NoLeader                       no leader is known, and the request needs one
    ├── NotLeader                      only the leader can do this
    ├── BadTransferee                  leadership cannot be transferred to that member
    ├── TransferTooSlow                leadership transfer did not finish in time
    ├── NotPrimaryLessor               a lease was renewed on a member that has lost leadership
    ├── Forwarded                      the leader's error code and text for a forwarded request
    └── Stopped                        the member is stopping

They are passed to the callback of a request as its result; `api` gives each its status code and etcd's text.

    StopReason
    ├── Removed                        this member was removed from the cluster
    ├── DataDirectoryMismatch          its data directory is not the one with which it joined
    ├── Diverged                       its state differs from that of the other members, and it is not repaired
    └── Corrupt                        its store is corrupt; it restarts to repair it
        └── CorruptWal                 its WAL has lost entries or votes

These stop the member; the text says what happened and what to do.
"""

from __future__ import annotations

from enum import Enum
from typing import TYPE_CHECKING, Final

from raftkv.raft.errors import WalCorrupt
from raftkv.storage.backend.corruption import corruption_in
from raftkv.storage.wal.errors import WalCorruptError, WalFormatError

if TYPE_CHECKING:
    from raftkv.rpc.codes import Code


class NodeError(Exception):
    """The request failed. Unless a subclass says otherwise, it may still be applied."""


class RequestTimedOut(NodeError):
    pass


class TimedOutByLeaderFailure(RequestTimedOut):
    pass


class TimedOutByConnectionLoss(RequestTimedOut):
    pass


class ApplyLags(NodeError):
    pass


class OutOfRotation(NodeError):
    pass


class NoLeaderInTime(NodeError):
    """The request was certainly not applied."""


class TooManyRequests(NodeError):
    """Rejected before it was proposed."""


class LeaderChanged(NodeError):
    pass


class ProposalLost(NodeError):
    """The request was certainly not applied."""


class NoLeader(NodeError):
    pass


class NotLeader(NodeError):
    pass


class BadTransferee(NodeError):
    pass


class TransferTooSlow(NodeError):
    pass


class NotPrimaryLessor(NodeError):
    pass


class Forwarded(NodeError):
    def __init__(self, code: Code, text: str) -> None:
        super().__init__(text)
        self.code = code
        self.text = text


class Stopped(NodeError):
    pass


class StopReason(Exception):
    """The reason why a member must stop although nothing has failed locally."""


class Removed(StopReason):
    pass


class DataDirectoryMismatch(StopReason):
    pass


class Diverged(StopReason):
    pass


class Cause(Enum):
    """Why data counts as corrupt. The values are part of the marker's file name."""

    DAMAGED = "damaged"
    """A file is missing or fails a check. The records that verify are right."""
    DIVERGED = "diverged"
    """The majority has other data, so even records that verify may be wrong."""
    ABSORBED = "absorbed"
    """The only voter has salvaged its WAL into the store, and is replacing it. The old one is no longer needed."""
    UNKNOWN = "unknown"
    """The marker does not say."""


class Corrupt(StopReason):
    """The stored data of this member is wrong. The text only says what was found; `server.repair` adds what to do."""

    part = "store"
    """For file names, metrics and logs."""
    name = "store"

    def __init__(self, text: str, cause: Cause = Cause.DAMAGED) -> None:
        super().__init__(text)
        self.cause = cause


CHECKSUMS_INTACT: Final = "although its checksums are intact"
"""In the text of a divergence. It shows the cause in a marker of 0.3.0."""


class CorruptWal(Corrupt):
    part = "wal"
    name = "WAL"


def as_corrupt(error: BaseException) -> Corrupt | None:
    """The corruption that this error reports, if any."""
    if isinstance(error, Corrupt):
        return error
    if isinstance(error, WalCorrupt | WalCorruptError) and not isinstance(error, WalFormatError):
        return CorruptWal(str(error))
    found = corruption_in(error)
    return Corrupt(found) if found else None
