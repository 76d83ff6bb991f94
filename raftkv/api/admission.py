"""The checks that run before each handler, built at startup from the table in `methods`.

A unary call is checked in this order: whether a learner may serve it; whether there is a leader, if the caller requires
one; the caller's identity and permissions; the request itself. On a voter without authentication, this costs three
attribute reads and the parsing.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final

from raftkv.api.errors import (
    DISK_STALLED,
    INVALID_CLIENT_API_VERSION,
    NO_LEADER,
    NOT_FOR_LEARNERS,
    STOPPED,
    Status,
    not_executed,
    reject,
    status_of,
)
from raftkv.api.identity import NAMELESS
from raftkv.api.methods import Access, MethodRow, OnLearner, OnStall, method_rows
from raftkv.api.open_streams import OpenStreams, wants_leader
from raftkv.api.readers import GuardedCall
from raftkv.pb import rpc_pb2
from raftkv.rpc.service import Method, MethodKind
from raftkv.state.auth.errors import AuthError
from raftkv.state.auth.identity import Identity
from raftkv.state.auth.store import AuthStore
from raftkv.system.garbage import detached

if TYPE_CHECKING:
    from raftkv.api.context import ApiContext, Handler, Handlers
    from raftkv.api.methods import Check
    from raftkv.api.rate_limits import RateLimiter
    from raftkv.rpc.codes import Code
    from raftkv.rpc.service import Call, Routes, StreamHandler, StreamReceiver, UnaryHandler

_ACCESS_CHECKS: Final[Mapping[Access, Callable[[AuthStore, Identity], None]]] = {
    Access.NAME: AuthStore.check_identity,
    Access.USER: AuthStore.check_authenticated,
    Access.ROOT: AuthStore.check_root,
}


class Admission:
    """Builds the routes that a member's servers dispatch to."""

    def __init__(self, context: ApiContext, *services: Handlers, limiter: RateLimiter | None = None) -> None:
        self._context = context
        self._node = context.node
        self.why_closed = ""
        """If set, all calls but probes are rejected: see `Allowed.clients`."""
        self.stalled: tuple[OnStall, ...] = ()
        """The methods that are rejected now: see `Allowed.streams`."""
        self.report_if_corrupt: Callable[[Exception], bool] = _never
        """Gets what a handler raises: see `Lifecycle.report_if_corrupt`."""
        self.streams: Final = OpenStreams(context.node)
        self.rows: Final = method_rows(context.node.config.max_txn_ops)
        handlers = {name: handler for service in services for name, handler in service.items()}
        assert handlers.keys() <= self.rows.keys(), "every method has a row"
        self.for_inner_calls: Final[Routes] = self._routes(handlers, None)
        """For Lock and Election, whose callers are charged only once."""
        self._for_voters: Final[Routes] = self._routes(handlers, limiter)
        self._for_learners: Final[Routes] = {
            path: self._learner_admitted(self.rows[method.path[1:]], method)
            for path, method in self._for_voters.items()
        }

    def routes(self) -> Routes:
        """The routes to serve. A learner's routes keep working after its promotion, because connections cache their
        lookups. A voter never becomes a learner."""
        return self._for_learners if self._node.is_learner else self._for_voters

    def _routes(self, handlers: Handlers, limiter: RateLimiter | None) -> Routes:
        return {
            f"/{name}".encode(): self._admitted(name, row, handlers[name], limiter)
            for name, row in self.rows.items()
            if name in handlers
        }

    def _admitted(self, name: str, row: MethodRow, handler: Any, limiter: RateLimiter | None) -> Method:
        if row.is_endless:
            handler = partial(self.streams.open, row, handler)
        if row.on_stall is not OnStall.SERVED:
            handler = self._unless_stalled(row, handler)
        if limiter is not None:
            handler = limiter.limited(row, handler)
        admit = self._unary(row, handler) if row.kind is MethodKind.UNARY else self._stream(row, handler)
        is_budgeted = row.is_write and row.on_stall is OnStall.SERVED  # Lock and Campaign may wait for hours
        return Method(f"/{name}", row.kind, admit, check_client_version, self.on_error, row.is_write, is_budgeted)

    def _unless_stalled(self, row: MethodRow, handler: Any) -> Any:
        def handle(call: Call, *request: Any) -> Any:
            if row.on_stall not in self.stalled:
                return handler(call, *request)
            reject(call, DISK_STALLED)
            return RejectedStream()  # ignored for a unary call

        return handle

    def on_error(self, error: Exception) -> tuple[Code, str] | None:
        """See `Method.on_error`."""
        return (STOPPED.code, STOPPED.text) if self.report_if_corrupt(error) else None

    # --- unary calls --------------------------------------------------------------------------------------------------

    def _unary(self, row: MethodRow, handler: Handler) -> UnaryHandler:
        node, context, auth, identify = self._node, self._context, self._context.auth, self._context.identify
        parse = row.request.FromString
        if row.check is not None and not row.handler_checks:
            handler = _checked(row.check, handler)
        needs_identity = row.access is not Access.NONE
        needs_leader = row.wants_leader
        is_probe = row.is_probe
        traffic = context.traffic
        tallies = traffic.tallies

        def admit(call: Call, message: bytes) -> None:
            if self.why_closed and not is_probe:
                reject(call, not_executed(self.why_closed))
                return
            if not node.leader_id and needs_leader and wants_leader(call):
                reject(call, NO_LEADER)
                return
            if auth.enabled and needs_identity:
                identify(call, on_identified, (call, message))
                return
            try:
                request = parse(message)
            except Exception as error:
                context.reject_malformed(call, error)
                return
            if tallies:
                call = traffic.counted(call, request)
            handler(call, request, message)

        def on_identified(waiting: tuple[Call, bytes], found: Identity | Exception) -> None:
            call, message = waiting
            if self._has_access(row, call, message, found):
                request = context.parse(call, parse, message)
                if request is not None:
                    handler(traffic.counted(call, request) if tallies else call, request, message)

        return admit

    # --- streams ------------------------------------------------------------------------------------------------------

    def _stream(self, row: MethodRow, handler: StreamHandler) -> StreamHandler:
        """Bidirectional streams authenticate the caller themselves, once per request."""
        opens_with_request = row.kind is MethodKind.SERVER_STREAM and row.access is not Access.NONE
        traffic = self._context.traffic

        def admit(call: Call) -> StreamReceiver:
            if self.why_closed and not row.is_probe:
                reject(call, not_executed(self.why_closed))
                return RejectedStream()
            if row.wants_leader and not self._node.leader_id and wants_leader(call):
                reject(call, NO_LEADER)
                return RejectedStream()
            if not opens_with_request:
                return handler(call)
            return traffic.counted_stream(call, identify, row.request.FromString)

        def identify(call: Call) -> StreamReceiver:
            is_for_root = row.access is Access.ROOT
            receiver: StreamReceiver = _RootStream(self._context, call, handler) if is_for_root else handler(call)
            return _IdentifiedStream(self._context, call, partial(self._has_access, row, call), receiver)

        return admit

    # --- permissions --------------------------------------------------------------------------------------------------

    def _has_access(self, row: MethodRow, call: Call, message: bytes, found: Identity | Exception) -> bool:
        """Record the caller. Returns False if the call was rejected; an invalid request is reported before a denial."""
        if not isinstance(found, Exception):
            if found.user == NAMELESS and _is_administrative(row) and self._context.auth.user(NAMELESS) is None:
                found = Identity("", found.auth_revision)  # for these calls etcd reports the missing name
            call.identity = found  # the audit log names the user of a rejected call too
        denied = self._auth_error(row.access, found)
        if denied is None:
            return True
        reject(call, _validation_error(row, message) or status_of(denied))
        return False

    def _auth_error(self, access: Access, found: Identity | Exception) -> Exception | None:
        if isinstance(found, Exception):
            return found
        check = _ACCESS_CHECKS.get(access)
        if check is not None:
            try:
                check(self._context.auth, found)
            except AuthError as rejection:
                return detached(rejection)
        return None

    # --- learners -----------------------------------------------------------------------------------------------------

    def _learner_admitted(self, row: MethodRow, method: Method) -> Method:
        if row.on_learner is OnLearner.SERVED:
            return method
        admit: Any = method.handler
        serves_some = row.on_learner is OnLearner.IF_SERIALIZABLE

        def admit_on_learner(call: Call, *message: bytes) -> Any:
            if not self._node.is_learner or (serves_some and _is_serializable(message[0])):
                return admit(call, *message)
            reject(call, NOT_FOR_LEARNERS)
            return RejectedStream()  # ignored for a unary call

        return method._replace(handler=admit_on_learner)


def _never(_error: Exception) -> bool:
    return False


def _checked(check: Check, handler: Handler) -> Handler:
    def checked(call: Call, request: Any, message: bytes) -> None:
        rejection = check(request)
        if rejection is None:
            handler(call, request, message)
        else:
            reject(call, rejection)

    return checked


def _is_administrative(row: MethodRow) -> bool:
    return row.access is Access.ROOT or row.request.__name__.startswith("Auth")


def _validation_error(row: MethodRow, message: bytes) -> Status | None:
    """None also for a malformed message, so that the caller gets the permission error."""
    if row.check is None:
        return None
    try:
        request = row.request.FromString(message)
    except Exception:
        return None
    return row.check(request)


def _is_serializable(message: bytes) -> bool:
    """True also for a malformed message, so that the caller gets the parse error."""
    try:
        return rpc_pb2.RangeRequest.FromString(message).serializable
    except Exception:
        return True


class RejectedStream:
    """Discards whatever the client still sends on a rejected stream."""

    def on_message(self, _message: bytes) -> None: ...

    def on_half_close(self) -> None: ...

    def on_closed(self) -> None: ...

    def on_writable(self) -> None: ...


class _RootStream:
    """Ends a stream when its user is no longer root. Its request arrives here once the caller is authorised."""

    __slots__ = ("_call", "_context", "_receiver")

    def __init__(self, context: ApiContext, call: Call, handler: StreamHandler) -> None:
        self._context = context
        self._call = GuardedCall(context.readers, call)
        self._receiver = handler(self._call)

    def on_message(self, message: bytes) -> None:
        self._call.require(self._context.auth.check_root, self._context.identity(self._call).user)
        self._receiver.on_message(message)

    def on_half_close(self) -> None:
        self._receiver.on_half_close()

    def on_closed(self) -> None:
        self._call.on_closed()
        self._receiver.on_closed()

    def on_writable(self) -> None:
        self._receiver.on_writable()


class _IdentifiedStream:
    """Holds back a stream's only request until the caller is identified.

    Whether authentication is enabled is checked when the request arrives: the stream may have been opened long before.
    """

    __slots__ = ("_call", "_context", "_has_access", "_is_half_closed", "_is_identifying", "_receiver")

    def __init__(
        self,
        context: ApiContext,
        call: Call,
        has_access: Callable[[bytes, Identity | Exception], bool],
        receiver: StreamReceiver,
    ) -> None:
        self._context = context
        self._call = call
        self._has_access = has_access
        self._receiver = receiver
        self._is_identifying = self._is_half_closed = False

    def on_message(self, message: bytes) -> None:
        if not self._context.auth.enabled:
            self._receiver.on_message(message)
            return
        self._is_identifying = True
        self._context.identify(self._call, self._on_identified, message)

    def _on_identified(self, message: bytes, found: Identity | Exception) -> None:
        if not self._is_identifying:
            return  # the stream is closed
        self._is_identifying = False
        if self._has_access(message, found):
            self._receiver.on_message(message)
            if self._is_half_closed:
                self._receiver.on_half_close()

    def on_half_close(self) -> None:
        self._is_half_closed = True
        if not self._is_identifying:
            self._receiver.on_half_close()

    def on_closed(self) -> None:
        self._is_identifying = False
        self._receiver.on_closed()

    def on_writable(self) -> None:
        self._receiver.on_writable()


def check_client_version(metadata: Callable[[str], str | None]) -> Status | None:
    """The version that a client reports must be UTF-8. It has no other effect.

    This depends on the metadata alone, so a server checks once for all calls with the same headers.
    """
    version = metadata("client-api-version")
    if version is None or version.isascii():
        return None
    try:
        version.encode("utf-8")
    except UnicodeEncodeError:  # a lone surrogate stands for a byte that is not UTF-8
        return INVALID_CLIENT_API_VERSION
    return None
