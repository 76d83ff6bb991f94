"""An in-process client through which Lock and Election call the KV and Lease services.

Its requests take the same path as those from the network, including admission, with the metadata and certificate of the
outer call. So quota, size limits, validation and permissions apply to Lock and Election too, and the token is checked
at every step, not only when the outer call starts. Only `clean_up` and `range_as` need no valid token.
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
    from raftkv.scheduler import Flow

Response = TypeVar("Response")
OnResponse: TypeAlias = Callable[[Response | Status], None]
"""Receives the response, or the status if the request was rejected. Called once, possibly synchronously. May be skipped
for a read whose client has disconnected."""

_READ: Final = "/etcdserverpb.KV/Range"

_OUTER_CALL_ONLY: Final = frozenset({"hasleader"})
"""Metadata that applies only to the outer call. Inner calls wait for a Raft election to finish."""


def or_reject(caller: Call, then: Callable[[Response], None]) -> OnResponse[Response]:
    """Call `then` with the response; or, if the inner call was rejected, reject the outer one with the same status."""

    def on_response(response: Response | Status) -> None:
        if isinstance(response, Status):
            reject(caller, response)
        else:
            then(response)

    return on_response


class LocalClient:
    def __init__(self) -> None:
        self._routes: Routes = {}

    def bind(self, routes: Routes) -> None:
        """Called after the constructor, because the routes contain the services that use this client."""
        self._routes = routes

    def range(
        self, caller: Call, request: rpc_pb2.RangeRequest, on_response: OnResponse[rpc_pb2.RangeResponse]
    ) -> None:
        self._call(b"/etcdserverpb.KV/Range", caller, request, rpc_pb2.RangeResponse.FromString, on_response)

    def range_as(
        self, user: str, caller: Call, request: rpc_pb2.RangeRequest, on_response: OnResponse[rpc_pb2.RangeResponse]
    ) -> None:
        """Read with the current permissions of a user who was identified earlier. Authentication must be enabled."""
        read = rpc_pb2.RangeResponse.FromString
        self._call(b"/etcdserverpb.KV/Range", caller, request, read, on_response, KnownUser(user))

    def txn(self, caller: Call, request: rpc_pb2.TxnRequest, on_response: OnResponse[rpc_pb2.TxnResponse]) -> None:
        self._call(b"/etcdserverpb.KV/Txn", caller, request, rpc_pb2.TxnResponse.FromString, on_response)

    def clean_up(self, caller: Call, request: rpc_pb2.TxnRequest, on_response: OnResponse[rpc_pb2.TxnResponse]) -> None:
        """A transaction that undoes what the call has done. It runs with the user's current permissions, even if the
        token has expired."""
        known = caller.identity
        user = KnownUser(known.user) if known is not None and known.user else None
        self._call(b"/etcdserverpb.KV/Txn", caller, request, rpc_pb2.TxnResponse.FromString, on_response, user)

    def delete(
        self, caller: Call, request: rpc_pb2.DeleteRangeRequest, on_response: OnResponse[rpc_pb2.DeleteRangeResponse]
    ) -> None:
        self._call(
            b"/etcdserverpb.KV/DeleteRange", caller, request, rpc_pb2.DeleteRangeResponse.FromString, on_response
        )

    def grant(self, caller: Call, ttl_s: int, on_response: OnResponse[rpc_pb2.LeaseGrantResponse]) -> None:
        request = rpc_pb2.LeaseGrantRequest(TTL=ttl_s)
        self._call(
            b"/etcdserverpb.Lease/LeaseGrant", caller, request, rpc_pb2.LeaseGrantResponse.FromString, on_response
        )

    def _call(
        self,
        path: bytes,
        caller: Call,
        request: Any,
        read: Callable[[bytes], Any],
        on_response: OnResponse[Any],
        user: KnownUser | None = None,
    ) -> None:
        method: Any = self._routes[path]
        method.handler(_InnerCall(method, caller, read, on_response, user), request.SerializeToString())


class _InnerCall:
    """A unary call from inside the member. Implements `raftkv.rpc.service.Call`."""

    __slots__ = ("_caller", "_on_failed", "_on_response", "_read", "identity", "method")

    deadline = None
    queued_bytes = 0

    def __init__(
        self,
        method: Method,
        caller: Call,
        read: Callable[[bytes], Any],
        on_response: OnResponse[Any],
        user: KnownUser | None,
    ) -> None:
        self.method = method
        self.identity: Any = user
        """Set by admission at each step: the outer call's identity may be outdated."""
        self._caller = caller
        self._read = read
        self._on_response = on_response
        self._on_failed: Callable[[], None] | None = None

    @property
    def cancelled(self) -> bool:
        """Only reads are cancelled: cleanup must still run after the client has disconnected."""
        return self.method.path == _READ and self._caller.cancelled

    @property
    def flow(self) -> Flow | None:
        return self._caller.flow

    @property
    def peer(self) -> str:
        return self._caller.peer

    @property
    def tls_common_name(self) -> str | None:
        return self._caller.tls_common_name

    def metadata(self, key: str) -> str | None:
        return None if key in _OUTER_CALL_ONLY else self._caller.metadata(key)

    def reply(self, message: bytes) -> None:
        self._on_response(self._read(message))

    def reply_in_parts(self, parts: list[bytes], release: Release) -> None:
        release(sum(map(len, parts)))
        self.reply(b"".join(parts))

    def fail(self, code: Code, text: str) -> None:
        if self._on_failed is not None:
            self._on_failed()
        self._on_response(Status(code, text))

    def when_closed(self, callback: Callable[[], None]) -> None:
        """An inner call cannot be disconnected, so `callback` runs when it fails."""
        self._on_failed = callback

    def cut_off(self) -> None:
        raise AssertionError("an inner call consumes its response immediately")

    def send(self, message: bytes) -> bool:
        raise AssertionError("a unary call has one response")

    def send_counted(self, message: bytes, release: Release) -> bool:
        raise AssertionError("a unary call has one response")

    def finish(self) -> None:
        raise AssertionError("a unary call has one response")
