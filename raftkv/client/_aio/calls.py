"""Calls to a cluster: which member is asked, what is repeated, and which token goes along."""

from __future__ import annotations

import time
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeVar

from raftkv.client._errors import (
    TEXT_FUTURE,
    TEXT_NO_USER,
    TEXT_NOT_SENT,
    EtcdError,
    Meaning,
    OutcomeUnknown,
    Refused,
    Unavailable,
    meaning_of,
    rejection,
)
from raftkv.client._io.aio import AsyncMember, AsyncMutex, sleep
from raftkv.client._methods import AUTHENTICATE, LOCAL_RANGE, Method
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code, RpcError

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.client._endpoints import Endpoint
    from raftkv.client._io.aio import AsyncStream
    from raftkv.rpc.grpc.client_call import Metadata
    from raftkv.rpc.tls.contexts import Tls

    R = TypeVar("R", bound=Message)

FIRST_PAUSE_S: Final = 0.02
LONE_CONNECT_S: Final = 5.0
"""How long a call waits at least for a connection to the only endpoint, if it has that time."""
LONGEST_PAUSE_S: Final = 0.5
"""Between two rounds in which no member could answer."""
SHORTEST_ATTEMPT_S: Final = 0.5
MAX_LOGINS: Final = 3
"""For one call. Permissions may change while it runs, which makes its token too old."""

_NEEDS_LEADER: Final = (("hasleader", "true"),)
_AUTH_IS_OFF: Final = "etcdserver: authentication is not enabled"


class Credentials(NamedTuple):
    user: str
    password: str


class AsyncCluster:
    """The members that a client knows, shared by all that was made from it."""

    def __init__(
        self,
        endpoints: tuple[Endpoint, ...],
        tls: Tls | None,
        credentials: Credentials | None,
        timeout_s: float,
        require_leader: bool,
        connect_timeout_s: float | None,
    ) -> None:
        shortest_s = LONE_CONNECT_S if len(endpoints) == 1 else SHORTEST_ATTEMPT_S
        connect_timeout_s = connect_timeout_s or max(timeout_s / len(endpoints), shortest_s)
        self.members: Final = tuple(AsyncMember(each, tls, connect_timeout_s) for each in endpoints)
        self.member = self.members[0]
        """The one that is asked first. It answered last, or has not been tried yet."""
        self.was_reached = False
        """Some member has answered. Until then a call fails as soon as none can be reached."""
        self.credentials: Final = credentials
        self.must_log_in = credentials is not None
        self.metadata: Metadata = ()
        """The token."""
        self._requirement: Final = _NEEDS_LEADER if require_leader else ()
        self.leader_metadata: Metadata = self._requirement
        """For calls that a member without a leader shall refuse at once."""
        self.login: Final = AsyncMutex()
        self.closed_at = 0.0
        """Calls that began before are not repeated: they would open connections that stay open."""

    def set_token(self, token: str) -> None:
        self.metadata = (("token", token),) if token else ()
        self.leader_metadata = (*self._requirement, *self.metadata)
        self.must_log_in = False

    def leave(self, member: AsyncMember) -> None:
        """This member did not answer: ask the next one first."""
        if self.member is member:
            self.member = self.members[(self.members.index(member) + 1) % len(self.members)]

    def member_at(self, endpoint: str) -> AsyncMember:
        """Raises ValueError."""
        for each in self.members:
            if endpoint in (str(each.endpoint), str(each.endpoint).partition("://")[2]):
                return each
        known = ", ".join(str(each.endpoint) for each in self.members)
        raise ValueError(f"this client has no endpoint {endpoint!r}; it has {known}")

    async def close(self) -> None:
        self.closed_at = time.monotonic()
        for member in self.members:
            await member.close()


class AsyncCalls:
    """Calls with one timeout."""

    def __init__(self, cluster: AsyncCluster, timeout_s: float) -> None:
        self.cluster: Final = cluster
        self.timeout_s: Final = timeout_s
        self._attempt_s: Final = max(timeout_s / len(cluster.members), min(SHORTEST_ATTEMPT_S, timeout_s))
        """After this long without an answer, a call that may be repeated asks another member."""

    async def call(self, method: Method[R], request: Message, member: AsyncMember | None = None) -> R:
        """`member`: only this one. Raises EtcdError."""
        cluster = self.cluster
        if cluster.must_log_in:
            await self.log_in()
        message = request.SerializeToString()
        asked = cluster.member if member is None else member
        metadata = cluster.leader_metadata if method.needs_leader else cluster.metadata
        timeout_s = self._attempt_s if method.repeatable and member is None else self.timeout_s
        began = time.monotonic()
        try:
            answer = await asked.unary(method.path, message, timeout_s, metadata)
        except RpcError as error:
            attempt = _Attempt(error, asked, metadata)
            answer = await self._repeat(method, message, member, attempt, began + self.timeout_s)
        cluster.was_reached = True
        return method.answer.FromString(answer)

    async def log_in(self, stale: Metadata | None = None) -> None:
        """Get a token, unless another call has replaced the `stale` one meanwhile. None: unless another call has logged
        in, which gives no token where authentication is off. Raises EtcdError."""
        login = self.cluster.login
        if not await login.acquire(self.timeout_s):
            raise Unavailable("another call has not got a token in time", Code.DEADLINE_EXCEEDED)
        try:
            await self._log_in(stale)
        finally:
            login.release()

    async def open_stream(
        self, path: bytes, member: AsyncMember, *, needs_leader: bool = True, more_metadata: Metadata = ()
    ) -> AsyncStream:
        """Raises RpcError if the member cannot be reached, EtcdError if the login fails."""
        if self.cluster.must_log_in:
            await self.log_in()
        metadata = self.cluster.leader_metadata if needs_leader else self.cluster.metadata
        return await member.stream(path, (*metadata, *more_metadata))

    async def _log_in(self, stale: Metadata | None) -> None:
        cluster = self.cluster
        if cluster.credentials is None or (cluster.metadata != stale and not cluster.must_log_in):
            return
        user, password = cluster.credentials
        request = rpc_pb2.AuthenticateRequest(name=user, password=password).SerializeToString()
        began = time.monotonic()
        asked = cluster.member
        try:
            try:
                answer = await asked.unary(AUTHENTICATE.path, request, self._attempt_s, _NEEDS_LEADER)
            except RpcError as error:
                attempt = _Attempt(error, asked, _NEEDS_LEADER)
                answer = await self._repeat(AUTHENTICATE, request, None, attempt, began + self.timeout_s)
        except Refused as refused:
            if refused.text != _AUTH_IS_OFF:
                raise
            cluster.set_token("")
        else:
            cluster.set_token(AUTHENTICATE.answer.FromString(answer).token)

    async def _repeat(
        self, method: Method[R], message: bytes, member: AsyncMember | None, failed: _Attempt, deadline: float
    ) -> bytes:
        """Go on after a first attempt that failed."""
        cluster = self.cluster
        pause_s = FIRST_PAUSE_S
        tried = tried_in_vain = logins = 0
        given_up: type[EtcdError] = Unavailable
        while True:
            error = failed.error
            meaning = failed.meaning(method)
            if meaning is Meaning.LOG_IN and cluster.credentials is not None:
                if logins == MAX_LOGINS:
                    raise given_up(failed.text, error.code) from error
                logins += 1
                await self.log_in(failed.token)
            elif meaning in (Meaning.LOG_IN, Meaning.REFUSED):
                raise rejection(error) from error
            else:
                cluster.leave(failed.member)
                if meaning is Meaning.UNCLEAR and not method.repeatable:
                    raise OutcomeUnknown(failed.text, error.code) from error
                if meaning is Meaning.UNCLEAR and method.changes:
                    given_up = OutcomeUnknown
                cluster.was_reached = cluster.was_reached or failed.was_answered
                tried += 1
                tried_in_vain += meaning is Meaning.NOT_HERE
                if member is not None or tried % len(cluster.members) == 0:
                    if tried_in_vain == tried:
                        raise rejection(error) from error
                    if not cluster.was_reached or time.monotonic() + pause_s > deadline:
                        raise given_up(failed.text, error.code) from error
                    await sleep(pause_s)
                    pause_s = min(2 * pause_s, LONGEST_PAUSE_S)
            asked = cluster.member if member is None else member
            metadata = cluster.leader_metadata if method.needs_leader else cluster.metadata
            left_s = deadline - time.monotonic()
            if left_s <= 0 or cluster.closed_at > deadline - self.timeout_s:
                raise given_up(failed.text, error.code) from error
            if method.repeatable and member is None:
                left_s = min(left_s, self._attempt_s)
            try:
                return await asked.unary(method.path, message, left_s, metadata)
            except RpcError as again:
                failed = _Attempt(again, asked, metadata)


class _Attempt(NamedTuple):
    """A call that failed."""

    error: RpcError
    member: AsyncMember
    metadata: Metadata

    @property
    def token(self) -> Metadata:
        return tuple(field for field in self.metadata if field[0] == "token")

    def meaning(self, method: Method[Any]) -> Meaning:
        if self.error.text == TEXT_FUTURE and method is LOCAL_RANGE:
            return Meaning.NOT_HERE  # a member that answers alone may be behind the others
        if self.error.text == TEXT_NO_USER and self.token:
            return Meaning.REFUSED  # the request has an empty name, not its sender
        return meaning_of(self.error)

    @property
    def was_answered(self) -> bool:
        """The member itself said what is wrong."""
        return not self.error.text.startswith(TEXT_NOT_SENT) and self.error.code is not Code.DEADLINE_EXCEEDED

    @property
    def text(self) -> str:
        """For people: the member's own text, or what happened instead."""
        if self.error.code is Code.DEADLINE_EXCEEDED:
            return f"{self.member.endpoint} did not answer in time"
        return self.error.text.removeprefix(f"{TEXT_NOT_SENT}: ")
