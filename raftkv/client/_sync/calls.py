# Generated from _aio/calls.py by _make_sync.py: edit that file instead.
"""Calls to a cluster: endpoint selection, retries, and auth tokens."""

from __future__ import annotations

import time
from functools import partial
from typing import TYPE_CHECKING, Any, Final, NamedTuple, Protocol, TypeVar

from raftkv.client._backoff import MAX_BACKOFF_S, MIN_BACKOFF_S
from raftkv.client._endpoints import with_advertised
from raftkv.client._errors import (
    TEXT_FUTURE,
    TEXT_NO_USER,
    EtcdError,
    Outcome,
    OutcomeUnknown,
    Refused,
    Unavailable,
    outcome_of,
    rejection,
)
from raftkv.client._io.blocking import Background, Member, Mutex, Signal, sleep
from raftkv.client._lease_state import CLOSED, LeaseState
from raftkv.client._methods import AUTHENTICATE, KEEP_ALIVE, LOCAL_RANGE, MEMBER_LIST, Method
from raftkv.client._namespace import strip_namespace, with_namespace
from raftkv.client._registry import Registry
from raftkv.pb import rpc_pb2
from raftkv.rpc.causes import (
    TEXT_NO_RESPONSE,
    TEXT_NOT_REACHED,
    Cause,
    is_not_sent,
    is_starting,
    not_sent,
    without_prefix,
)
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.service import TEXT_DEADLINE

if TYPE_CHECKING:
    from collections.abc import Callable

    from google.protobuf.message import Message

    from raftkv.client._endpoints import Endpoint
    from raftkv.client._io.blocking import Stream
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.tls.contexts import Tls

    R = TypeVar("R", bound=Message)

SINGLE_ENDPOINT_CONNECT_S: Final = 5.0
"""Minimum time to wait for a connection to the only endpoint, if the call's timeout allows it."""
MIN_ATTEMPT_S: Final = 0.5
MAX_LOGINS: Final = 3
"""Per call. Permissions may change while it runs, which invalidates its token."""

_NEEDS_LEADER: Final = (("hasleader", "true"),)
_AUTH_NOT_ENABLED: Final = "etcdserver: authentication is not enabled"


class Credentials(NamedTuple):
    user: str
    password: str | Callable[[], str]


class _Cancellable(Protocol):
    def cancel(self) -> None: ...


class Cluster:
    """The members, the auth state and everything that runs, shared by a client and all objects derived from it."""

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        tls: Tls | None,
        credentials: Credentials | None,
        timeout_s: float,
        require_leader: bool,
        connect_timeout_s: float | None,
        refresh_s: float | None,
        wait_for_ready: bool = False,
    ) -> None:
        self.wait_for_ready: Final = wait_for_ready
        self.waits_for_start = True
        """The first call waits for a member that is starting: a script may have waited for its port."""
        self.first_login_s: Final = (connect_timeout_s or 0.0) if wait_for_ready else 0.0
        """The minimum timeout of the first login. To etcd's clients it is a part of connecting."""
        min_s = SINGLE_ENDPOINT_CONNECT_S if len(endpoints) == 1 else MIN_ATTEMPT_S
        connect_timeout_s = connect_timeout_s or max(timeout_s / len(endpoints), min_s)
        self.timeout_s: Final = timeout_s
        self._given: Final = endpoints
        self._new_member: Final = partial(Member, tls=tls, connect_timeout_s=connect_timeout_s)
        self.members = tuple(map(self._new_member, endpoints))
        self.member = self.members[0]
        """The member to try first: it responded last, or has not been tried yet."""
        self.was_reached = False
        """Some member has responded. Until then a call fails once none can be reached, unless `wait_for_ready`."""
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
        self.refresh_s: Final = refresh_s
        """How often to update `members` from the cluster's member list."""
        self._refresher: Background | None = None
        self.keeper: object = None
        """The keeper that takes new leases."""
        self.leases: Final[Registry[LeaseState]] = Registry()
        self.holders: Final[dict[bytes, LeaseState]] = {}
        """The keys of this client's locks and candidates, with their namespaces."""
        self.watches: Final[Registry[_Cancellable]] = Registry()
        self._backgrounds: Final[Registry[Background]] = Registry()

    def set_token(self, token: str) -> None:
        self.metadata = (("token", token),) if token else ()
        self.leader_metadata = (*self._requirement, *self.metadata)
        self.must_log_in = False

    def leave(self, member: Member) -> None:
        """This member did not respond: try the next one first."""
        if self.member is member:
            members = self.members
            self.member = members[(members.index(member) + 1) % len(members) if member in members else 0]

    def member_at(self, endpoint: str) -> Member:
        """Raises ValueError."""
        for each in self.members:
            if endpoint in (str(each.endpoint), str(each.endpoint).partition("://")[2]):
                return each
        known = ", ".join(str(each.endpoint) for each in self.members)
        raise ValueError(f"this client has no endpoint {endpoint!r}; it has {known}")

    def start(self, background: Background) -> None:
        """Start work that `close` ends."""
        self._backgrounds.add(background)
        background.start()

    def keep_refreshing(self) -> None:
        """Start updating `members`, unless that already happens in this process and on this event loop."""
        if self._refresher is None or not self._refresher.is_here:
            stopped = Signal()
            self._refresher = Background(partial(self._refresh, stopped), "raftkv-endpoints", stopped.set)
            self.start(self._refresher)

    def close(self) -> None:
        self.closed_at = time.monotonic()
        for lease in self.leases:
            lease.end(CLOSED)
        for watch in self.watches:
            watch.cancel()
        for background in self._backgrounds:
            background.cancel()
        self._refresher = self.keeper = None
        for member in self.members:
            member.close()

    def _refresh(self, stopped: Signal) -> None:
        calls, refresher = Calls(self, self.timeout_s), self._refresher
        while refresher is not None and refresher.is_here and not stopped.is_set():
            try:
                # Not linearizable: without a quorum that would hang, and `close` with it.
                listed = calls.call(MEMBER_LIST, rpc_pb2.MemberListRequest())
            except EtcdError:
                pass  # keep the endpoints that we have
            else:
                urls = [url for each in listed.members if not each.isLearner for url in each.clientURLs]
                self._use(with_advertised(self._given, urls))
            stopped.wait(self.refresh_s)

    def _use(self, endpoints: tuple[Endpoint, ...]) -> None:
        old = {each.endpoint: each for each in self.members}
        self.members = tuple(old.pop(each) if each in old else self._new_member(each) for each in endpoints)
        for removed in old.values():
            self.leave(removed)
            removed.close()


class Calls:
    """Calls that share one timeout and one namespace."""

    def __init__(self, cluster: Cluster, timeout_s: float, namespace: bytes = b"") -> None:
        self.cluster: Final = cluster
        self.timeout_s: Final = timeout_s
        self.namespace: Final = namespace

    def call(self, method: Method[R], request: Message, member: Member | None = None) -> R:
        """Call `method`, on `member` only if one is given. Raises EtcdError."""
        cluster = self.cluster
        if cluster.must_log_in:
            self.log_in()
        if cluster.refresh_s:
            cluster.keep_refreshing()
        message = (with_namespace(self.namespace, request) if self.namespace else request).SerializeToString()
        received = self._send(method, message, member)
        cluster.was_reached = True
        response = method.response.FromString(received)
        if self.namespace:
            strip_namespace(self.namespace, response)
        return response

    def log_in(self, stale: Metadata | None = None) -> None:
        """Get a token, unless another call has already replaced the `stale` one. Without `stale`: unless another call
        has logged in, which yields no token if authentication is disabled. Raises EtcdError."""
        login = self.cluster.login
        if not login.acquire(self.timeout_s):
            raise Unavailable("timed out waiting for another call to log in", Code.DEADLINE_EXCEEDED)
        try:
            is_longer = stale is None and self.cluster.first_login_s > self.timeout_s
            (Calls(self.cluster, self.cluster.first_login_s) if is_longer else self).log_in_now(stale)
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

    def request_stream(
        self,
        path: bytes,
        request: Message,
        member: Member,
        silence_s: float,
        *,
        needs_leader: bool = True,
        more_metadata: Metadata = (),
    ) -> tuple[Stream, bytes | None]:
        """Start a call with one request and many responses. Returns its stream, which the caller must cancel, and the
        first response, or None after `silence_s`. Like `call`, it replaces a token that has expired. Raises RpcError,
        or EtcdError if the login fails."""
        logins = 0
        while True:
            stream = self.open_stream(path, member, needs_leader=needs_leader, more_metadata=more_metadata)
            token = self.cluster.metadata
            try:
                stream.send(request.SerializeToString())
                stream.half_close()
                return stream, stream.receive(silence_s)
            except BaseException as error:
                stream.cancel()
                is_stale = isinstance(error, RpcError) and outcome_of(error) is Outcome.LOG_IN
                if not is_stale or self.cluster.credentials is None or logins == MAX_LOGINS:
                    raise
            logins += 1
            self.log_in(token)

    def log_in_now(self, stale: Metadata | None) -> None:
        """Like `log_in`, even if another call is logging in."""
        cluster = self.cluster
        if cluster.credentials is None or (cluster.metadata != stale and not cluster.must_log_in):
            return
        user, password = cluster.credentials
        password = password() if callable(password) else password
        request = rpc_pb2.AuthenticateRequest(name=user, password=password).SerializeToString()
        try:
            response = self._send(AUTHENTICATE, request, None)
        except Refused as rejected:
            if rejected.text != _AUTH_NOT_ENABLED:
                raise
            cluster.set_token("")
        else:
            cluster.set_token(AUTHENTICATE.response.FromString(response).token)

    def _send(self, method: Method[R], message: bytes, member: Member | None) -> bytes:
        """Make attempts until one gets a response, or no further one is safe or in time. Raises EtcdError."""
        cluster = self.cluster
        deadline = time.monotonic() + self.timeout_s
        failed = self._attempt(method, message, member, self.timeout_s)
        if isinstance(failed, bytes):
            return failed
        pause_s = MIN_BACKOFF_S
        tried = not_here = logins = 0
        awaits_server = False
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
                awaits_server = awaits_server or (cluster.wait_for_ready and not error.cause.is_tls_failure)
                awaits_server = awaits_server or (cluster.waits_for_start and is_starting(error.text))
                tried += 1
                not_here += outcome is Outcome.NOT_HERE
                if member is not None or tried % len(cluster.members) == 0:
                    if not_here == tried:
                        raise rejection(error) from error
                    if not (cluster.was_reached or awaits_server) or time.monotonic() + pause_s > deadline:
                        raise error_type(failed.text, error.code) from error
                    sleep(pause_s)
                    pause_s = min(2 * pause_s, MAX_BACKOFF_S)
            left_s = deadline - time.monotonic()
            if left_s <= 0 or cluster.closed_at > deadline - self.timeout_s:
                raise error_type(failed.text, error.code) from error
            again = self._attempt(method, message, member, left_s)
            if isinstance(again, bytes):
                return again
            if tried >= len(cluster.members) and time.monotonic() >= deadline and is_not_sent(again.error.text):
                raise error_type(failed.text, error.code) from error  # it was cut short, and hides the cause
            failed = again

    def _attempt(self, method: Method[R], message: bytes, member: Member | None, timeout_s: float) -> bytes | _Failure:
        cluster = self.cluster
        if member is None:
            member = cluster.member
            if method.repeatable:  # it moves on to another member after its share of the time
                timeout_s = min(timeout_s, max(self.timeout_s / len(cluster.members), MIN_ATTEMPT_S))
        metadata = cluster.leader_metadata if method.needs_leader else cluster.metadata
        if method is AUTHENTICATE:
            metadata = _NEEDS_LEADER  # without the token that it replaces
        try:
            if method.path == KEEP_ALIVE.path:
                return _exchange(member, method.path, message, timeout_s, metadata)
            return member.unary(method.path, message, timeout_s, metadata)
        except RpcError as error:
            return _Failure(error, member, metadata)


def _exchange(member: Member, path: bytes, message: bytes, timeout_s: float, metadata: Metadata) -> bytes:
    """One request and its response on a bidirectional stream. Unlike a unary call it half-closes only afterwards,
    because `etcd grpc-proxy` takes that as the end of the call. Raises RpcError."""
    stream = member.stream(path, metadata)
    try:
        stream.send(message)
        if (response := stream.receive(timeout_s)) is None:
            if not stream.call.id:
                raise RpcError(Code.UNAVAILABLE, not_sent(f"{member.endpoint} {TEXT_NOT_REACHED}"), Cause.TIMED_OUT)
            raise RpcError(Code.DEADLINE_EXCEEDED, TEXT_DEADLINE)
    except BaseException:
        stream.cancel()
        raise
    stream.half_close()
    return response


class _Failure(NamedTuple):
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
        return not is_not_sent(self.error.text) and self.error.code is not Code.DEADLINE_EXCEEDED

    @property
    def text(self) -> str:
        """The member's error text, or a description of what happened instead."""
        if self.error.code is Code.DEADLINE_EXCEEDED:
            return f"{self.member.endpoint} {TEXT_NO_RESPONSE}"
        return without_prefix(self.error.text)
