"""Shared by all services: response headers, proposing writes, permission checks, and rejecting calls."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from functools import partial
from typing import TYPE_CHECKING, Any, Final, Protocol, TypeAlias, TypeVar

from raftkv.api import errors
from raftkv.api.errors import reject, status_of
from raftkv.api.identity import Identifier, OnIdentified
from raftkv.api.readers import IdentityCheck, Readers
from raftkv.api.registry_counts import RegistryCounts
from raftkv.api.traffic import Traffic
from raftkv.api.write_window import WriteWindows
from raftkv.pb.responses import HeaderEncoder
from raftkv.pb.splice import varint
from raftkv.rpc.codes import Code
from raftkv.server.maintenance.list_budget import LARGE_BYTES
from raftkv.state.apply.access import Caller, check_access
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.batch import Kind, encode_as_user
from raftkv.state.apply.errors import NoSpaceAlarm, ResponseTooLarge
from raftkv.state.apply.quota import needs_quota
from raftkv.state.apply.results import Response, Result
from raftkv.state.auth.errors import AuthError
from raftkv.state.auth.identity import NO_IDENTITY, Identity
from raftkv.state.auth.store import ROOT

if TYPE_CHECKING:
    from raftkv.rpc.service import Call, CallContext, StreamHandler
    from raftkv.server.callbacks import Finish, Read
    from raftkv.server.maintenance.list_budget import BudgetShare
    from raftkv.server.node import Node
    from raftkv.state.auth.store import AuthStore

Request = TypeVar("Request")
"""A protobuf message."""
Argument = TypeVar("Argument")
OfCall = TypeVar("OfCall", bound="Call | CallContext")

Handler: TypeAlias = "Callable[[Call, Any, bytes], None]"
"""handler(call, request, message): the parsed request and its bytes. A write enters the Raft log as those bytes."""
Handlers: TypeAlias = "Mapping[str, Handler | StreamHandler]"
"""By the name of the method, as in `etcdserverpb.KV/Range`."""

REQUEST_HEADER_BYTES: Final = 18
"""The overhead that etcd adds to a request before it compares the size with --max-request-bytes. Added here too, so
that the same requests fit."""
_REQUEST_ID_BYTES: Final = 11
"""The part of that overhead which is a nested message. It also holds the user's name."""


class LinearizableCall(Protocol):
    def __call__(self, read: Read[OfCall], context: OfCall, /) -> None:
        """`RaftNode.linearizable`, with a context from which tracing can tell the call."""


class ApiContext:
    __slots__ = (
        "_alarms",
        "_applier",
        "_backend",
        "_encoder",
        "_lessor",
        "_max_message_bytes",
        "_propose",
        "_store",
        "auth",
        "identify",
        "linearizable",
        "node",
        "readers",
        "registry",
        "traffic",
    )

    def __init__(self, node: Node, registry: RegistryCounts, linearizable: LinearizableCall) -> None:
        """`linearizable`: the node's, or one that traces the wait."""
        config = node.config
        identifier = Identifier(node.auth, node.authenticator, by_certificate=config.client_tls.client_cert_auth)
        # mypyc checks the compiled modules as one cycle, and may reach their uses of these before it has inferred them.
        self.node: Final[Node] = node
        self.registry: Final[RegistryCounts] = registry
        self.linearizable: Final[LinearizableCall] = linearizable
        self.traffic: Final[Traffic] = Traffic()
        self.readers: Final[Readers] = Readers(node.auth, identifier.user_of_certificate, node.scheduler)
        self.auth: AuthStore = node.auth
        self.identify: Callable[[Call, OnIdentified, Any], None] = identifier.identify
        self._encoder = HeaderEncoder(node.cluster_id, node.member_id)
        self._propose = WriteWindows(node.propose, config.max_waiting_requests, config.max_queue_bytes).propose
        self._max_message_bytes = config.max_request_bytes - REQUEST_HEADER_BYTES
        # `Node` is not compiled, so what most requests need is not looked up in it each time.
        self._applier = node.applier
        self._alarms = node.applier.machines.alarms
        self._backend = node.backend
        self._store = node.store
        self._lessor = node.lessor

    # --- the response header ------------------------------------------------------------------------------------------

    def header(self, revision: int) -> bytes:
        """The encoded header field, with this revision and the term of the last applied entry."""
        return self._encoder.encode(revision, self._applier.term)

    def header_now(self) -> bytes:
        return self._encoder.encode(self._store.current_revision, self._applier.term)

    def header_without_revision(self) -> bytes:
        """For the Cluster service, whose responses have no revision."""
        return self._encoder.without_revision(self._applier.term)

    # --- writes -------------------------------------------------------------------------------------------------------

    def propose(
        self, call: Call, kind: int, message: bytes, finish: Finish[Call] | None = None, operations: int = 1
    ) -> None:
        """Propose the request. `finish(call, result)` responds, by default with header and body.

        With authentication enabled, the caller's identity is proposed too, and permissions are checked at apply time.
        """
        size, needs_space = len(message), self._is_out_of_space() and needs_quota(kind, message)
        if self.auth.enabled:
            identity = self.identity(call)
            size += _header_bytes(identity)
            kind, message = Kind.AS_USER, encode_as_user(identity, kind, message)
        if size > self._max_message_bytes:
            reject(call, errors.REQUEST_TOO_LARGE)
        elif needs_space and self.node.leader_id:  # without a leader it waits in the queue, which is bounded
            self.linearizable(
                partial(self._propose_if_disarmed, kind, message, finish or self.finish, operations), call
            )
        else:
            self._propose(kind, message, finish or self.finish, call, operations)

    def _is_out_of_space(self) -> bool:
        """Whether apply would reject a put with NOSPACE. A CORRUPT alarm takes precedence."""
        alarms = self._alarms
        return alarms.any_active and bool(alarms.active(NOSPACE)) and not alarms.active(CORRUPT)

    def _propose_if_disarmed(
        self, kind: int, message: bytes, finish: Finish[Call], operations: int, call: Call, error: Exception | None
    ) -> None:
        """Puts that apply rejects would use up the rest of the WAL, which deletes need. So they are rejected here, once
        a ReadIndex has shown that the alarm was not disarmed through another member."""
        if error is not None or self._is_out_of_space():
            finish(call, error or NoSpaceAlarm())
        else:
            self._propose(kind, message, finish, call, operations)

    def propose_for_any_name(self, call: Call, kind: int, message: bytes) -> None:
        """Propose a short request that needs no permission, but a name: as in etcd, that of any valid certificate.

        Apply rejects a name that is not a user's, and members of all releases must agree on that. So root, who always
        exists, stands in for it.
        """
        user, revision = self.identity(call)
        if self.auth.enabled and user and self.auth.user(user) is None and len(message) <= self._max_message_bytes:
            self._propose(Kind.AS_USER, encode_as_user(Identity(ROOT, revision), kind, message), self.finish, call, 1)
        else:
            self.propose(call, kind, message)

    def propose_deletion(self, call: Call, kind: int, message: bytes) -> None:
        """Propose a request that may delete many keys, and returns none of them."""

        def propose() -> None:
            if self.has_space_to_delete(call, kind, message):
                self.propose(call, kind, message)

        self.authorise_write(call, kind, message, propose)

    def authorise_write(self, call: Call, kind: int, message: bytes, then: Callable[[], None]) -> None:
        """Call `then` if apply would permit the request now; otherwise reject the call. This member's permissions may
        be stale, so it denies nothing until it is up to date."""
        if self.auth.enabled:

            def check(identity: Identity) -> None:
                check_access(self.caller(identity), kind, message)

            try:
                check(self.identity(call))
            except AuthError:
                self.authorise_up_to_date(call, check, lambda _: then(), None)
                return
        then()

    def has_space_to_delete(self, call: Call, kind: int, message: bytes) -> bool:
        """Rejects the call if not. Call `authorise_write` first: the alarm blocks everyone's writes, and a member with
        less space stalls before it applies the request, even one that it will deny."""
        has_space = self.node.disk.fits_request(kind, message)
        if not has_space:
            self.reject_no_space(call)
        return has_space

    def finish(self, call: Call, result: Result, share: BudgetShare | None = None) -> None:
        """Send the response to an applied request, or its rejection. `share`: what was promised for it."""
        if isinstance(result, Response):
            header, body = self._encoder.encode(result.revision, self._applier.term), result.body
            if len(body) > LARGE_BYTES:
                self._respond_large(call, header, result, share)
                return
            call.reply(header + body)
        else:
            reject(call, status_of(result))
        if share is not None:
            share.close()

    def _respond_large(self, call: Call, header: bytes, result: Response, share: BudgetShare | None) -> None:
        """The response is already in memory, so it counts against the budget without waiting for it."""
        budget, size_bytes = self.node.list_budget, len(header) + len(result.body)
        if share is None:
            if not budget.may_count(call.flow):
                reject(call, status_of(ResponseTooLarge(budget.max_txn_bytes(can_wait=True), result.revision)))
                return
            share = budget.count(size_bytes, call.flow)
        share.start_sending(size_bytes, call.cut_off)
        call.reply_in_parts([header, result.body], share.release)

    # --- permissions --------------------------------------------------------------------------------------------------

    @staticmethod
    def identity(call: Call) -> Identity:
        """The caller's identity, if known. A call that arrived before authentication was enabled has none."""
        found = call.identity
        return NO_IDENTITY if found is None else found

    def caller(self, identity: Identity) -> Caller:
        """For the checks of `apply.access`, which need to know the state as it is now."""
        return Caller(identity, self.auth, self._lessor, self._backend.read())

    def permits(self, call: Call, check: IdentityCheck) -> bool:
        """Returns False, after rejecting the call, if the check fails."""
        try:
            check(self.identity(call))
        except AuthError as rejection:
            reject(call, status_of(rejection))
            return False
        return True

    def authorise_up_to_date(
        self, call: Call, check: IdentityCheck, then: Callable[[Argument], None], argument: Argument
    ) -> None:
        """`authorise`, once this member has applied everything that was committed before the call."""

        def on_confirmed(_call: Call, error: Exception | None) -> None:
            if error is not None:
                reject(call, status_of(error))
            else:
                self.authorise(call, check, then, argument)

        self.linearizable(on_confirmed, call)

    def authorise(self, call: Call, check: IdentityCheck, then: Callable[[Argument], None], argument: Argument) -> None:
        """Call `then(argument)` if the caller may read; otherwise reject the call.

        For a read whose index is confirmed. Users and permissions may have changed while it waited for that; then the
        caller is identified again.
        """
        known = call.identity
        if not self.auth.enabled:
            then(argument)
        elif known is None or known.auth_revision < self.auth.revision:
            self.identify(call, self._authorise_as, (call, check, then, argument))
        elif self.permits(call, check):
            then(argument)

    def _authorise_as(
        self, waiting: tuple[Call, IdentityCheck, Callable[[Any], None], Any], found: Identity | Exception
    ) -> None:
        """A signed token may still carry the old auth revision: `check` decides whether that is acceptable."""
        call, check, then, argument = waiting
        if isinstance(found, Exception):
            reject(call, status_of(found))
            return
        call.identity = found
        if self.permits(call, check):
            then(argument)

    # --- rejections ---------------------------------------------------------------------------------------------------

    def parse(self, call: Call, read: Callable[[bytes], Request], message: bytes) -> Request | None:
        """Returns the request, or None after rejecting the call if the message is malformed."""
        try:
            return read(message)
        except Exception as error:
            self.reject_malformed(call, error)
            return None

    def reject_malformed(self, call: Call, error: Exception) -> None:
        """The wording is grpc-go's, so that tools show the same error."""
        if "MaxDepth" in str(error):  # protobuf has one exception type for all causes
            reject(call, errors.TOO_DEEP)
            return
        call.fail(Code.INTERNAL, f"grpc: error unmarshalling request: {error}")

    def reject_no_space(self, call: Call) -> None:
        """Reject a request before it is proposed, and raise the NOSPACE alarm. The alarm blocks everyone's writes, so
        an unauthenticated caller cannot raise it."""
        if self.permits(call, self.auth.check_authenticated):
            self.node.space.raise_alarm()
            reject(call, errors.NO_SPACE)


def _header_bytes(identity: Identity) -> int:
    """The bytes that a user adds to a request in etcd's Raft log: user_name and auth_revision in its header."""
    user, revision = identity
    if not user:
        return 0
    name_bytes = len(user.encode())
    size = 2 + len(varint(name_bytes)) + name_bytes + len(varint(revision))  # with two tags
    return size if _REQUEST_ID_BYTES + size < 128 else size + 1  # its own length then takes one more byte
