"""The permissions that each kind of request needs.

A check raises AuthError or returns, and changes nothing. With authentication disabled, all checks pass. `raftkv.api`
uses the same checks for reads, which are not log entries.
"""

from __future__ import annotations

from collections.abc import Callable
from operator import attrgetter
from typing import TYPE_CHECKING, Any, Final, NamedTuple, TypeAlias

from raftkv.pb import rpc_pb2
from raftkv.state.apply.batch import AUTH_CHANGES, CLIENT_KINDS, QUOTA_CHANGES, Kind
from raftkv.state.apply.txn import OPERATIONS_PER_STEP
from raftkv.state.auth.errors import PermissionDenied
from raftkv.steps import Steps, run_to_end

if TYPE_CHECKING:
    from raftkv.state.auth.identity import Identity
    from raftkv.state.auth.permissions import KeyRanges, Permissions
    from raftkv.state.auth.store import AuthStore
    from raftkv.state.lease.lessor import Lessor
    from raftkv.storage.backend.handles import ReadTxn


class Caller(NamedTuple):
    """The user that makes a request, and the objects needed to check the user's permissions."""

    identity: Identity
    auth: AuthStore
    lessor: Lessor
    txn: ReadTxn
    """The state that the request will see. The keys of a lease depend on it."""


def check_access(caller: Caller, kind: int, message: bytes) -> None:
    """Check a request from a log entry. kind: one of CLIENT_KINDS. Raises AuthError."""
    _NEEDS[kind](caller, message)


def access_steps(caller: Caller, kind: int, message: bytes) -> Steps[None]:
    """The same in steps. `caller.txn` must stay open, and permissions must not change meanwhile."""
    if kind == Kind.TXN:
        yield from _txn_steps(caller, rpc_pb2.TxnRequest.FromString(message))
    else:
        check_access(caller, kind, message)


# --- key-value --------------------------------------------------------------------------------------------------------


def check_range(caller: Caller, request: rpc_pb2.RangeRequest | rpc_pb2.Compare) -> None:
    caller.auth.check_read(caller.identity, request.key, request.range_end)


def check_put(caller: Caller, request: rpc_pb2.PutRequest) -> None:
    """The user must also be allowed to write all other keys of the lease, since revoking the lease would delete
    them."""
    identity, auth = caller.identity, caller.auth
    auth.check_write(identity, request.key)
    if request.lease:
        check_lease_write(caller, request.lease)
    if request.prev_kv:
        auth.check_read(identity, request.key)


def check_delete_range(caller: Caller, request: rpc_pb2.DeleteRangeRequest) -> None:
    identity, auth = caller.identity, caller.auth
    auth.check_write(identity, request.key, request.range_end)
    if request.prev_kv:
        auth.check_read(identity, request.key, request.range_end)


def check_txn(caller: Caller, request: rpc_pb2.TxnRequest) -> None:
    """Checks both branches: which one runs would reveal something about the compared keys. A transaction without any
    key needs no permission, not even an authenticated user."""
    run_to_end(_txn_steps(caller, request))


def _txn_steps(caller: Caller, request: rpc_pb2.TxnRequest, checked: int = 0) -> Steps[int]:
    """`checked`, and the result: compares and operations since the last yield."""
    for compare in request.compare:
        check_range(caller, compare)
        checked += 1
    for op in (*request.success, *request.failure):
        field = op.WhichOneof("request")
        assert field is not None, "validation rejects an empty operation"
        if field == "request_txn":
            checked = yield from _txn_steps(caller, op.request_txn, checked)
        else:
            _OPERATIONS[field](caller, getattr(op, field))
        checked += 1
        if checked >= OPERATIONS_PER_STEP:
            checked = 0
            yield
    return checked


_OPERATIONS: Final[dict[str, Callable[[Caller, Any], None]]] = {
    "request_range": check_range,
    "request_put": check_put,
    "request_delete_range": check_delete_range,
}


# --- leases -----------------------------------------------------------------------------------------------------------


def check_lease_write(caller: Caller, lease_id: int) -> None:
    """Needs write permission for all keys of the lease: to attach a key, to revoke it and to keep it alive."""
    _check_lease_keys(caller, lease_id, attrgetter("write"))


def check_lease_read(caller: Caller, lease_id: int) -> None:
    """Needs read permission for all keys of the lease: to list them, or to list the lease."""
    _check_lease_keys(caller, lease_id, attrgetter("read"))


def _check_lease_keys(caller: Caller, lease_id: int, of_kind: Callable[[Permissions], KeyRanges]) -> None:
    """Passes if the lease does not exist: the request itself reports that. Without keys, the user need not exist.

    A lease may have a million keys, and each put on it is checked. So this skips from one range of the user's
    permissions to the next."""
    identity, auth, lessor, txn = caller
    auth.check_identity(identity)
    if not auth.enabled or auth.has_root_role(identity.user) or lease_id not in lessor:
        return
    key = lessor.first_key(txn, lease_id)
    while key is not None:
        end = of_kind(auth.permissions_for(identity)).end_of(key)
        if end is None:
            raise PermissionDenied
        key = lessor.first_key(txn, lease_id, end) if end else None


# --- kinds of requests ------------------------------------------------------------------------------------------------

Need: TypeAlias = Callable[[Caller, bytes], None]


def _parsed(message_type: Any, check: Callable[[Caller, Any], None]) -> Need:
    parse = message_type.FromString
    return lambda caller, message: check(caller, parse(message))


def _root(caller: Caller, _message: bytes) -> None:
    caller.auth.check_root(caller.identity)


def _authenticated(caller: Caller, _message: bytes) -> None:
    caller.auth.check_authenticated(caller.identity)


def _lease_revoke(caller: Caller, request: rpc_pb2.LeaseRevokeRequest) -> None:
    """Unlike etcd, this needs a user even if the lease has no keys: members of all releases must agree."""
    caller.auth.check_authenticated(caller.identity)
    check_lease_write(caller, request.ID)


def check_alarm(caller: Caller, request: rpc_pb2.AlarmRequest) -> None:
    """Every user may list alarms; only root may change them."""
    if request.action == rpc_pb2.AlarmRequest.GET:
        caller.auth.check_authenticated(caller.identity)
    else:
        caller.auth.check_root(caller.identity)


_NEEDS: Final[dict[int, Need]] = {
    **dict.fromkeys(AUTH_CHANGES | QUOTA_CHANGES, _root),
    Kind.PUT: _parsed(rpc_pb2.PutRequest, check_put),
    Kind.DELETE_RANGE: _parsed(rpc_pb2.DeleteRangeRequest, check_delete_range),
    Kind.TXN: _parsed(rpc_pb2.TxnRequest, check_txn),
    Kind.COMPACT: _root,
    Kind.LEASE_GRANT: _authenticated,
    Kind.LEASE_REVOKE: _parsed(rpc_pb2.LeaseRevokeRequest, _lease_revoke),
    Kind.ALARM: _parsed(rpc_pb2.AlarmRequest, check_alarm),
    Kind.MEMBER_UPDATE: _root,
}
assert _NEEDS.keys() == CLIENT_KINDS, "a request kind has no access check"
