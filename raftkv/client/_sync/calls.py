# Generated from _aio/calls.py by _make_sync.py: edit that file instead.
"""Calls to a cluster: endpoint selection, retries, and auth tokens."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from raftkv.client._errors import (
    TEXT_FUTURE,
    TEXT_NO_USER,
    TEXT_NOT_SENT,
    EtcdError,
    Outcome,
    OutcomeUnknown,
    Refused,
    Unavailable,
    outcome_of,
    rejection,
)
from raftkv.client._io.blocking import Member, Mutex, sleep
from raftkv.client._methods import AUTHENTICATE, LOCAL_RANGE, Method
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.client._endpoints import Endpoint
    from raftkv.client._io.blocking import Stream
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.tls.contexts import Tls

    R = TypeVar("R", bound=Message)

MIN_BACKOFF_S: Final = 0.02
SINGLE_ENDPOINT_CONNECT_S: Final = 5.0
"""Minimum time to wait for a connection to the only endpoint, if the call's timeout allows it."""
MAX_BACKOFF_S: Final = 0.5
"""Maximum backoff between two rounds in which no member responded."""
MIN_ATTEMPT_S: Final = 0.5
MAX_LOGINS: Final = 3
"""Per call. Permissions may change while it runs, which invalidates its token."""

_NEEDS_LEADER: Final = (("hasleader", "true"),)
_AUTH_NOT_ENABLED: Final = "etcdserver: authentication is not enabled"


class Credentials(NamedTuple):
    user: str
    password: str


class Cluster:
    """The members and the auth state, shared by a client and all objects derived from it."""

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        tls: Tls | None,
        credentials: Credentials | None,
        timeout_s: float,
        require_leader: bool,
        connect_timeout_s: float | None,
    ) -> None:
        min_s = SINGLE_ENDPOINT_CONNECT_S if len(endpoints) == 1 else MIN_ATTEMPT_S
        connect_timeout_s = connect_timeout_s or max(timeout_s / len(endpoints), min_s)
        self.members: Final = tuple(Member(each, tls, connect_timeout_s) for each in endpoints)
        self.member = self.members[0]
        """The member to try first: it responded last, or has not been tried yet."""
        self.was_reached = False
        """Some member has responded. Until then a call fails as soon as none can be reached."""
        self.credentials: Final = credentials
        self.must_log_in = credentials is not None
        self.metadata: Metadata = ()
        """The token."""
        self._requirement: Final = _NEEDS_LEADER if require_leader else ()
        self.leader_metadata: Metadata = self._requirement
        """For calls that a member without a leader should reject immediately."""
        self.login: Final = Mutex()
        self.closed_at = 0.0
        """Calls that started before this are not retried: they would open connections that nobody closes."""

    def set_token(self, token: str) -> None:
        self.metadata = (("token", token),) if token else ()
        self.leader_metadata = (*self._requirement, *self.metadata)
        self.must_log_in = False

    def leave(self, member: Member) -> None:
        """This member did not respond: try the next one first."""
        if self.member is member:
            self.member = self.members[(self.members.index(member) + 1) % len(self.members)]

    def member_at(self, endpoint: str) -> Member:
        """Raises ValueError."""
        for each in self.members:
            if endpoint in (str(each.endpoint), str(each.endpoint).partition("://")[2]):
                return each
        known = ", ".join(str(each.endpoint) for each in self.members)
        raise ValueError(f"this client has no endpoint {endpoint!r}; it has {known}")

    def close(self) -> None:
        self.closed_at = time.monotonic()
        for member in self.members:
            member.close()


class Calls:
    """Calls that share one timeout setting."""

    def __init__(self, cluster: Cluster, timeout_s: float) -> None:
        self.cluster: Final = cluster
        self.timeout_s: Final = timeout_s
        self._attempt_s: Final = max(timeout_s / len(cluster.members), min(MIN_ATTEMPT_S, timeout_s))
        """After this long without a response, an idempotent call moves on to another member."""

    def call(self, method: Method[R], request: Message, member: Member | None = None) -> R:
        """Call `method`, on `member` only if one is given. Raises EtcdError."""
        cluster = self.cluster
        if cluster.must_log_in:
            self.log_in()
        message = request.SerializeToString()
        target = cluster.member if member is None else member
        metadata = cluster.leader_metadata if method.needs_leader else cluster.metadata
        timeout_s = self._attempt_s if method.repeatable and member is None else self.timeout_s
        started = time.monotonic()
        try:
            response = target.unary(method.path, message, timeout_s, metadata)
        except RpcError as error:
            attempt = _Attempt(error, target, metadata)
            response = self._retry(method, message, member, attempt, started + self.timeout_s)
        cluster.was_reached = True
        return method.response.FromString(response)

    def log_in(self, stale: Metadata | None = None) -> None:
        """Get a token, unless another call has already replaced the `stale` one. Without `stale`: unless another call
        has logged in, which yields no token if authentication is disabled. Raises EtcdError."""
        login = self.cluster.login
        if not login.acquire(self.timeout_s):
            raise Unavailable("timed out waiting for another call to log in", Code.DEADLINE_EXCEEDED)
        try:
            self._log_in(stale)
        finally:
            login.release()

    def open_stream(
        self, path: bytes, member: Member, *, needs_leader: bool = True, more_metadata: Metadata = ()
    ) -> Stream:
        """Raises RpcError if the member cannot be reached, EtcdError if the login fails."""
        if self.cluster.must_log_in:
            self.log_in()
        metadata = self.cluster.leader_metadata if needs_leader else self.cluster.metadata
        return member.stream(path, (*metadata, *more_metadata))

    def _log_in(self, stale: Metadata | None) -> None:
        cluster = self.cluster
        if cluster.credentials is None or (cluster.metadata != stale and not cluster.must_log_in):
            return
        user, password = cluster.credentials
        request = rpc_pb2.AuthenticateRequest(name=user, password=password).SerializeToString()
        started = time.monotonic()
        target = cluster.member
        try:
            try:
                response = target.unary(AUTHENTICATE.path, request, self._attempt_s, _NEEDS_LEADER)
            except RpcError as error:
                attempt = _Attempt(error, target, _NEEDS_LEADER)
                response = self._retry(AUTHENTICATE, request, None, attempt, started + self.timeout_s)
        except Refused as rejected:
            if rejected.text != _AUTH_NOT_ENABLED:
                raise
            cluster.set_token("")
        else:
            cluster.set_token(AUTHENTICATE.response.FromString(response).token)

    def _retry(
        self, method: Method[R], message: bytes, member: Member | None, failed: _Attempt, deadline: float
    ) -> bytes:
        """Retry after the first attempt has failed."""
        cluster = self.cluster
        pause_s = MIN_BACKOFF_S
        tried = not_here = logins = 0
        error_type: type[EtcdError] = Unavailable
        while True:
            error = failed.error
            outcome = failed.outcome(method)
            if outcome is Outcome.LOG_IN and cluster.credentials is not None:
                if logins == MAX_LOGINS:
                    raise error_type(failed.text, error.code) from error
                logins += 1
                self.log_in(failed.token)
            elif outcome in (Outcome.LOG_IN, Outcome.REJECTED):
                raise rejection(error) from error
            else:
                cluster.leave(failed.member)
                if outcome is Outcome.UNKNOWN and not method.repeatable:
                    raise OutcomeUnknown(failed.text, error.code) from error
                if outcome is Outcome.UNKNOWN and method.changes:
                    error_type = OutcomeUnknown
                cluster.was_reached = cluster.was_reached or failed.is_from_server
                tried += 1
                not_here += outcome is Outcome.NOT_HERE
                if member is not None or tried % len(cluster.members) == 0:
                    if not_here == tried:
                        raise rejection(error) from error
                    if not cluster.was_reached or time.monotonic() + pause_s > deadline:
                        raise error_type(failed.text, error.code) from error
                    sleep(pause_s)
                    pause_s = min(2 * pause_s, MAX_BACKOFF_S)
            target = cluster.member if member is None else member
            metadata = cluster.leader_metadata if method.needs_leader else cluster.metadata
            left_s = deadline - time.monotonic()
            if left_s <= 0 or cluster.closed_at > deadline - self.timeout_s:
                raise error_type(failed.text, error.code) from error
            if method.repeatable and member is None:
                left_s = min(left_s, self._attempt_s)
            try:
                return target.unary(method.path, message, left_s, metadata)
            except RpcError as again:
                failed = _Attempt(again, target, metadata)


class _Attempt(NamedTuple):
    """A failed attempt at a call."""

    error: RpcError
    member: Member
    metadata: Metadata

    @property
    def token(self) -> Metadata:
        return tuple(field for field in self.metadata if field[0] == "token")

    def outcome(self, method: Method[Any]) -> Outcome:
        if self.error.text == TEXT_FUTURE and method is LOCAL_RANGE:
            return Outcome.NOT_HERE  # a member that serves a read locally may be behind the others
        if self.error.text == TEXT_NO_USER and self.token:
            return Outcome.REJECTED  # the empty user name is in the request, not the caller's
        return outcome_of(self.error)

    @property
    def is_from_server(self) -> bool:
        """The error came from the member itself."""
        return not self.error.text.startswith(TEXT_NOT_SENT) and self.error.code is not Code.DEADLINE_EXCEEDED

    @property
    def text(self) -> str:
        """The member's error text, or a description of what happened instead."""
        if self.error.code is Code.DEADLINE_EXCEEDED:
            return f"{self.member.endpoint} did not respond in time"
        return self.error.text.removeprefix(f"{TEXT_NOT_SENT}: ")
