"""What a call of the client may raise, and what a failed call means for the data.

EtcdError
 ├ Refused             the server refused the request, which changed nothing
 │  ├ Compacted        the history that was asked for is gone
 │  ├ NotFound         no such lease or member
 │  ├ PermissionDenied the user may not do this, or is not known
 │  └ NotLeader        another one leads the election now
 ├ Unavailable         no member answered in time; nothing was changed
 ├ OutcomeUnknown      the connection broke or time ran out while a write was on its way
 └ LeaseLost           a lease, and with it a lock or a leadership, ended early
"""

from __future__ import annotations

from enum import Enum
from typing import Final

from raftkv.rpc.codes import Code, RpcError


class EtcdError(Exception):
    """Any failure of a call. `text` is the server's own text, `code` its gRPC status code."""

    def __init__(self, text: str, code: Code = Code.UNKNOWN) -> None:
        super().__init__(text, code)
        self.text = text
        self.code = code

    def __str__(self) -> str:
        return self.text


class Refused(EtcdError):
    """The server refused the request. It changed nothing, and the same request would be refused again."""


class Compacted(Refused):
    """The history that a read or a watch needs is gone. `revision` is the oldest one that can still be read, 0 if the
    server did not name it."""

    def __init__(self, text: str, code: Code = Code.OUT_OF_RANGE, revision: int = 0) -> None:
        super().__init__(text, code)
        self.revision = revision


class NotFound(Refused):
    """The lease or the member does not exist."""


class PermissionDenied(Refused):
    """The user may not do this; or the name or password is wrong, or missing."""


class NotLeader(Refused):
    """This candidate no longer leads the election."""


class Unavailable(EtcdError):
    """No member answered in time. The call changed nothing: it may be repeated."""


class OutcomeUnknown(EtcdError):
    """A write was sent, but no answer came. It may have happened, may still happen, or may never.

    Read before you repeat it, or repeat it only if doing it twice does no harm."""

    def __str__(self) -> str:
        return f"{self.text}; the write may have happened, or may still happen"


class LeaseLost(EtcdError):
    """The lease has ended although it should have been kept alive. What depended on it is gone: its keys, a lock, or a
    leadership."""


# --- what a failed call means -----------------------------------------------------------------------------------------


class Meaning(Enum):
    NOT_DONE = "not done"
    """The request did not happen, and another member or another moment may help."""
    NOT_HERE = "not here"
    """The request did not happen, and only another member may help."""
    UNCLEAR = "unclear"
    """A write may have happened. A read may be repeated."""
    LOG_IN = "log in"
    """The request did not happen, because the token is missing or too old."""
    REFUSED = "refused"
    """The request did not happen, and never would."""


TEXT_NOT_SENT: Final = "there is no connection available"
"""Begins the text of every call that has not left this process, as in the Go client."""
TEXT_NO_LEADER: Final = "etcdserver: no leader"
TEXT_COMPACTED: Final = "etcdserver: mvcc: required revision has been compacted"
TEXT_NO_USER: Final = "etcdserver: user name is empty"
TEXT_FUTURE: Final = "etcdserver: mvcc: required revision is a future revision"

_MEANINGS: Final = {
    "etcdserver: invalid auth token": Meaning.LOG_IN,
    "etcdserver: revision of auth store is old": Meaning.LOG_IN,
    TEXT_NO_USER: Meaning.LOG_IN,
    TEXT_NO_LEADER: Meaning.NOT_DONE,  # with the metadata `hasleader` this is said before the request is looked at
    "etcdserver: too many requests": Meaning.NOT_DONE,
    "raft proposal dropped": Meaning.NOT_DONE,
    "stream terminated by RST_STREAM with error code: REFUSED_STREAM": Meaning.NOT_DONE,
    "etcdserver: rpc not supported for learner": Meaning.NOT_HERE,
    "etcdserver: not capable": Meaning.NOT_HERE,
    # etcd sends these with codes that would leave the outcome open.
    "etcdserver: unhealthy cluster": Meaning.REFUSED,
    "etcdserver: re-configuration failed due to not enough started members": Meaning.REFUSED,
    "auth: authentication failed, password was given for no password user": Meaning.REFUSED,
}
_UNCLEAR_CODES: Final = frozenset(
    {Code.UNAVAILABLE, Code.UNKNOWN, Code.INTERNAL, Code.CANCELLED, Code.DEADLINE_EXCEEDED, Code.ABORTED}
)
_DENIED: Final = frozenset(
    {
        "etcdserver: authentication failed, invalid user ID or password",
        TEXT_NO_USER,
        "auth: authentication failed, password was given for no password user",
    }
)


def meaning_of(error: RpcError) -> Meaning:
    known = _MEANINGS.get(error.text)
    if known is not None:
        return known
    if error.text.startswith(TEXT_NOT_SENT):
        return Meaning.NOT_DONE
    if error.code in _UNCLEAR_CODES or error.text.startswith("stream terminated by RST_STREAM"):
        return Meaning.UNCLEAR
    return Meaning.REFUSED


def rejection(error: RpcError) -> Refused:
    """The exception for a request that the server refused."""
    if error.text == TEXT_COMPACTED:
        return Compacted(error.text, error.code)
    if error.code is Code.NOT_FOUND:
        return NotFound(error.text, error.code)
    if error.code in (Code.PERMISSION_DENIED, Code.UNAUTHENTICATED) or error.text in _DENIED:
        return PermissionDenied(error.text, error.code)
    return Refused(error.text, error.code)
