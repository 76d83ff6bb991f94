"""A client inside the member: Lock and Election use it to call the KV and Lease services.

A request takes the same way as one from the network, admission included, with the metadata and the certificate of the
call that it is made for. So quota, size limits, validation and permissions hold for Lock and Election too, and a token
is checked at every step, not only when the outer call began. Only `clean_up` needs no valid token.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import TYPE_CHECKING, Any, Final, TypeAlias, TypeVar

from raftkv.api.errors import Status, reject
from raftkv.api.identity import KnownUser
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from raftkv.rpc.codes import Code
    from raftkv.rpc.service import Call, Method, Release, Routes

Response = TypeVar("Response")
Answered: TypeAlias = Callable[[Response | Status], None]
"""answered(response), or answered(status) if the request was refused. Called once, perhaps within the request. A read
whose client has gone may end without it."""

_READ: Final = "/etcdserverpb.KV/Range"

_OUTER_CALL_ONLY: Final = frozenset({"hasleader"})
"""Metadata that counts for the client's own call only. Its steps wait for the end of an election."""


def or_reject(caller: Call, then: Callable[[Response], None]) -> Answered[Response]:
    """Call `then` with the response; or, if the inner call was refused, refuse the outer one with the same status."""

    def answered(response: Response | Status) -> None:
        if isinstance(response, Status):
            reject(caller, response)
        else:
            then(response)

    return answered


class LocalClient:
    def __init__(self) -> None:
        self._routes: Routes = {}

    def bind(self, routes: Routes) -> None:
        """Called after the constructor, because the routes contain the services that use this client."""
        self._routes = routes

    def range(self, caller: Call, request: rpc_pb2.RangeRequest, answered: Answered[rpc_pb2.RangeResponse]) -> None:
        self._call(b"/etcdserverpb.KV/Range", caller, request, rpc_pb2.RangeResponse.FromString, answered)

    def txn(self, caller: Call, request: rpc_pb2.TxnRequest, answered: Answered[rpc_pb2.TxnResponse]) -> None:
        self._call(b"/etcdserverpb.KV/Txn", caller, request, rpc_pb2.TxnResponse.FromString, answered)

    def clean_up(self, caller: Call, request: rpc_pb2.TxnRequest, answered: Answered[rpc_pb2.TxnResponse]) -> None:
        """A transaction that undoes what the call has done. It has the rights that the user has now, even if the token
        has expired."""
        known = caller.identity
        user = KnownUser(known.user) if known is not None and known.user else None
        self._call(b"/etcdserverpb.KV/Txn", caller, request, rpc_pb2.TxnResponse.FromString, answered, user)

    def delete(
        self, caller: Call, request: rpc_pb2.DeleteRangeRequest, answered: Answered[rpc_pb2.DeleteRangeResponse]
    ) -> None:
        self._call(b"/etcdserverpb.KV/DeleteRange", caller, request, rpc_pb2.DeleteRangeResponse.FromString, answered)

    def grant(self, caller: Call, ttl_s: int, answered: Answered[rpc_pb2.LeaseGrantResponse]) -> None:
        request = rpc_pb2.LeaseGrantRequest(TTL=ttl_s)
        self._call(b"/etcdserverpb.Lease/LeaseGrant", caller, request, rpc_pb2.LeaseGrantResponse.FromString, answered)

    def _call(
        self,
        path: bytes,
        caller: Call,
        request: Any,
        read: Callable[[bytes], Any],
        answered: Answered[Any],
        user: KnownUser | None = None,
    ) -> None:
        method: Any = self._routes[path]
        method.handler(_InnerCall(method, caller, read, answered, user), request.SerializeToString())


class _InnerCall:
    """A unary call from inside the member. Implements `raftkv.rpc.service.Call`."""

    __slots__ = ("_answered", "_caller", "_on_failed", "_read", "identity", "method")

    deadline = None
    queued_bytes = 0

    def __init__(
        self,
        method: Method,
        caller: Call,
        read: Callable[[bytes], Any],
        answered: Answered[Any],
        user: KnownUser | None,
    ) -> None:
        self.method = method
        self.identity: Any = user
        """Found by admission at each step: the outer call's identity may be outdated."""
        self._caller = caller
        self._read = read
        self._answered = answered
        self._on_failed: Callable[[], None] | None = None

    @property
    def cancelled(self) -> bool:
        """Only a read: when a client has gone, the steps that clean up behind it must still run."""
        return self.method.path == _READ and self._caller.cancelled

    @property
    def peer(self) -> str:
        return self._caller.peer

    @property
    def tls_common_name(self) -> str | None:
        return self._caller.tls_common_name

    def metadata(self, key: str) -> str | None:
        return None if key in _OUTER_CALL_ONLY else self._caller.metadata(key)

    def reply(self, message: bytes) -> None:
        self._answered(self._read(message))

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        release(sum(map(len, parts)))
        self.reply(b"".join(parts))

    def fail(self, code: Code, text: str) -> None:
        if self._on_failed is not None:
            self._on_failed()
        self._answered(Status(code, text))

    def when_closed(self, callback: Callable[[], None]) -> None:
        """This call ends only with its answer, so `callback` runs when it fails."""
        self._on_failed = callback

    def cut_off(self) -> None:
        raise AssertionError("an inner call takes its answer at once")

    def send(self, message: bytes) -> bool:
        raise AssertionError("a unary call has one answer")

    def send_counted(self, message: bytes, release: Release) -> bool:
        raise AssertionError("a unary call has one answer")

    def finish(self) -> None:
        raise AssertionError("a unary call has one answer")
