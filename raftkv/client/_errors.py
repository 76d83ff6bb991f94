"""The client's exceptions, and what a failed call means for the data.

EtcdError
 ├ Refused             the server rejected the request, which changed nothing
 │  ├ Compacted        the requested revision has been compacted
 │  │  └ ClusterRestored  the history that a watch followed was replaced
 │  ├ NotFound         no such lease or member
 │  ├ PermissionDenied the user lacks permission, or authentication failed
 │  └ NotLeader        another candidate now leads the election
 ├ Unavailable         no member responded in time; nothing was changed
 ├ OutcomeUnknown      the connection broke or the call timed out while a write was in flight
 ├ Conflict            other clients kept changing what a transaction read; nothing was changed
 ├ LockTimeout         another client still held the lock
 └ LeaseLost           a lease expired, and with it a lock or leadership
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from raftkv.rpc.causes import TEXT_RESET, Cause, is_not_sent, is_starting
from raftkv.rpc.codes import Code, RpcError


class EtcdError(Exception):
    """The base class, with the server's message in `text` and the gRPC status in `code`."""

    def __init__(self, text: str, code: Code = Code.UNKNOWN) -> None:
        super().__init__(text, code)
        self.text = text
        self.code = code

    def __str__(self) -> str:
        return self.text


class Refused(EtcdError):
    """The server rejected the request; nothing changed, and a retry would fail too."""


class Compacted(Refused):
    """The requested revision has been compacted. `revision` is the oldest one that can still be read, or 0 if the
    server did not report it."""

    def __init__(self, text: str, code: Code = Code.OUT_OF_RANGE, revision: int = 0) -> None:
        super().__init__(text, code)
        self.revision = revision


class ClusterRestored(Compacted):
    """A watch cannot resume, because the cluster was restored from a backup or replaced by another. Read the keys
    again, as after a compaction."""


class NotFound(Refused):
    """The lease or the member does not exist."""


class PermissionDenied(Refused):
    """The user lacks permission, or the credentials are wrong or missing."""


class NotLeader(Refused):
    """This candidate no longer leads the election."""


class Unavailable(EtcdError):
    """No member responded in time; nothing changed, so a retry is safe."""


class OutcomeUnknown(EtcdError):
    """A write was sent, but no response arrived; it may or may not take effect.

    Read the key before retrying, unless the write is idempotent."""

    def __str__(self) -> str:
        return f"{self.text}; the write may have happened, or may still happen"


class Conflict(EtcdError):
    """Other clients changed the keys that `transact` read, in every attempt until the timeout; nothing changed."""


class LockTimeout(EtcdError):
    """Another client still held the lock when its `timeout` had passed."""


class LeaseLost(EtcdError):
    """A lease, lock or leadership is no longer held."""

    _is_overdue = False


# --- what a failed call means -----------------------------------------------------------------------------------------


class Outcome(Enum):
    NOT_DONE = "not done"
    """The request was not executed; a retry, here or on another member, may succeed."""
    NOT_HERE = "not here"
    """The request was not executed; only another member can serve it."""
    UNKNOWN = "unknown"
    """A write may have been executed. A read can be retried."""
    LOG_IN = "log in"
    """The request was not executed, because the token is missing or has expired."""
    REJECTED = "rejected"
    """The request was not executed, and a retry would fail too."""


TEXT_NO_LEADER: Final = "etcdserver: no leader"
TEXT_COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"
TEXT_LEARNER: Final = "etcdserver: rpc not supported for learner"
TEXT_NO_USER: Final = "etcdserver: user name is empty"
TEXT_FUTURE: Final = "etcdserver: mvcc: required revision is a future revision"
_TEXT_TIMED_OUT: Final = "etcdserver: request timed out"

_OUTCOMES: Final = {
    "etcdserver: invalid auth token": Outcome.LOG_IN,
    "etcdserver: revision of auth store is old": Outcome.LOG_IN,
    TEXT_NO_USER: Outcome.LOG_IN,
    TEXT_NO_LEADER: Outcome.NOT_DONE,  # with the `hasleader` metadata, this is checked before the request is processed
    "etcdserver: too many requests": Outcome.NOT_DONE,
    "raft proposal dropped": Outcome.NOT_DONE,
    f"{TEXT_RESET}: REFUSED_STREAM": Outcome.NOT_DONE,
    TEXT_LEARNER: Outcome.NOT_HERE,
    "etcdserver: not capable": Outcome.NOT_HERE,
    # etcd sends these with codes that would imply an unknown outcome.
    "etcdserver: unhealthy cluster": Outcome.REJECTED,
    "etcdserver: re-configuration failed due to not enough started members": Outcome.REJECTED,
    "auth: authentication failed, password was given for no password user": Outcome.REJECTED,
}
_UNKNOWN_OUTCOME_CODES: Final = frozenset(
    {Code.UNAVAILABLE, Code.UNKNOWN, Code.INTERNAL, Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.ABORTED}
)
_DENIED: Final = frozenset(
    {
        "etcdserver: authentication failed, invalid user ID or password",
        TEXT_NO_USER,
        "auth: authentication failed, password was given for no password user",
    }
)


def outcome_of(error: RpcError) -> Outcome:
    known = _OUTCOMES.get(error.text)
    if known is not None:
        return known
    if is_not_sent(error.text):
        return Outcome.NOT_DONE
    if error.code in _UNKNOWN_OUTCOME_CODES or error.text.startswith(TEXT_RESET):
        return Outcome.UNKNOWN
    return Outcome.REJECTED


def cause_in(failure: EtcdError) -> Cause:
    """Why there was no connection for the call that has failed."""
    error = failure.__cause__
    if not isinstance(error, RpcError):
        return Cause.NONE
    return Cause.STARTING if is_starting(error.text) else error.cause


def is_absent(failure: EtcdError) -> bool:
    """Whether no server accepted a connection, or it is still starting."""
    cause = cause_in(failure)
    return isinstance(failure, Unavailable) and cause is not Cause.NONE and not cause.is_tls_failure


def is_sent_away(failure: EtcdError) -> bool:
    """Whether a running member has rejected the call, so that it is repeated on another."""
    error = failure.__cause__
    return isinstance(error, RpcError) and is_not_sent(error.text) and cause_in(failure) is Cause.NONE


def has_timed_out(failure: EtcdError) -> bool:
    """Whether the connection attempt, the call, or the server's work on it took too long."""
    is_late = failure.code is Code.DEADLINE_EXCEEDED or cause_in(failure) is Cause.TIMED_OUT
    return is_late or failure.text.startswith(_TEXT_TIMED_OUT)


def is_overdue(lost: LeaseLost) -> bool:
    """Whether the client could not renew the lease in time. Otherwise someone has revoked it, or deleted its key."""
    return lost._is_overdue


def rejection(error: RpcError) -> Refused:
    """The exception for a request that the server rejected."""
    if error.text == TEXT_COMPACTED:
        return Compacted(error.text, error.code)
    if error.code is Code.NOT_FOUND:
        return NotFound(error.text, error.code)
    if error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED) or error.text in _DENIED:
        return PermissionDenied(error.text, error.code)
    return Refused(error.text, error.code)
