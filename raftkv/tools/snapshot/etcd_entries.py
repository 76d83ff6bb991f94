"""Applies the entries of etcd's WAL to a store that was converted from its database.

Most requests are the same protobuf messages in both logs. So an entry of etcd becomes one of raftkv, and goes through
the same code as every entry of a running member: permissions, alarms and rejections included. Membership changes are
skipped, because the new cluster has other members, and so are requests to the old v2 store.
"""

from __future__ import annotations

import string
from base64 import b64encode
from collections.abc import Callable, Iterable, Iterator
from hashlib import sha256
from typing import TYPE_CHECKING, Any, Final

import bcrypt
from google.protobuf.message import DecodeError

from raftkv.config.passwords import MAX_PASSWORD_BYTES
from raftkv.pb import etcdfiles_pb2, peer_pb2, rpc_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply.batch import LOCAL_RESPONSES, Kind, encode_as_user, encode_batch
from raftkv.state.apply.offline import apply_offline, load_applier, reclaim
from raftkv.state.auth.identity import Identity
from raftkv.state.lease.ttl import granted_ttl_s
from raftkv.state.mvcc.store import Store

if TYPE_CHECKING:
    from raftkv.storage.backend.backend import Backend

_BATCH_BYTES: Final = 4 << 20
"""The size of the entries that are applied in one batch."""
_BATCH_ENTRIES: Final = 1000
_MIN_TTL_S: Final = 2
"""etcd raises shorter TTLs when it applies the request, if it has the default election timeout."""

_KINDS: Final = {
    "put": Kind.PUT,
    "delete_range": Kind.DELETE_RANGE,
    "txn": Kind.TXN,
    "compaction": Kind.COMPACT,
    "lease_grant": Kind.LEASE_GRANT,
    "lease_revoke": Kind.LEASE_REVOKE,
    "alarm": Kind.ALARM,
    "auth_enable": Kind.AUTH_ENABLE,
    "auth_disable": Kind.AUTH_DISABLE,
    "auth_user_add": Kind.USER_ADD,
    "auth_user_delete": Kind.USER_DELETE,
    "auth_user_change_password": Kind.USER_CHANGE_PASSWORD,
    "auth_user_grant_role": Kind.USER_GRANT_ROLE,
    "auth_user_revoke_role": Kind.USER_REVOKE_ROLE,
    "auth_role_add": Kind.ROLE_ADD,
    "auth_role_delete": Kind.ROLE_DELETE,
    "auth_role_grant_permission": Kind.ROLE_GRANT_PERMISSION,
    "auth_role_revoke_permission": Kind.ROLE_REVOKE_PERMISSION,
}

_NOT_CHECKED: Final = frozenset({"compaction", "lease_grant", "alarm"})
"""etcd checks no permissions when it applies these: it checked the client before proposing, and needs none itself."""
_ALLOWED: Final = Identity("root", (1 << 63) - 1)
"""While authentication is on, this user exists and has the role root."""


def apply_entries(backend: Backend, entries: Iterable[etcdfiles_pb2.Entry], on_applied: Callable[[int], None]) -> None:
    """`entries`: all that follow the consistent index of the store. `on_applied` gets the applied index after each
    batch. Raises NoSpaceError, and DecodeError or MalformedEntry for an entry that etcd cannot have written."""
    applier = load_applier(backend, Store(backend.tables))
    for batch in _batches(entries):
        apply_offline(applier, backend, batch)
        on_applied(applier.index)
    reclaim(applier, backend)


def _batches(entries: Iterable[etcdfiles_pb2.Entry]) -> Iterator[list[Entry]]:
    batch: list[Entry] = []
    size_bytes = 0
    for entry in entries:
        batch.append(translate(entry))
        size_bytes += len(entry.data)
        if size_bytes >= _BATCH_BYTES or len(batch) >= _BATCH_ENTRIES:
            yield batch
            batch, size_bytes = [], 0
    if batch:
        yield batch


def translate(entry: etcdfiles_pb2.Entry) -> Entry:
    """The same entry for raftkv; without data if it changes nothing here. Raises DecodeError."""
    requests = list(_requests(entry)) if entry.type == etcdfiles_pb2.Entry.NORMAL else []
    return Entry(entry.term, entry.index, data=encode_batch(0, 0, requests, LOCAL_RESPONSES) if requests else b"")


def _requests(entry: etcdfiles_pb2.Entry) -> Iterator[tuple[int, bytes]]:
    request = etcdfiles_pb2.InternalRaftRequest.FromString(entry.data)
    if request.HasField("v2"):
        return
    user = Identity(request.header.username, request.header.auth_revision)
    for field, message in request.ListFields():
        if field.name == "lease_checkpoint":
            yield Kind.LEASE_CHECKPOINT, _checkpoints(message, entry.term)
        elif field.name in _KINDS:
            if field.name in _KEYED:
                _check_keys(_KEYED[field.name].FromString(message))
            adapt = _ADAPTED.get(field.name)
            adapted = message if adapt is None else adapt(message)
            identity = _ALLOWED if field.name in _NOT_CHECKED else user
            yield Kind.AS_USER, encode_as_user(identity, _KINDS[field.name], adapted)


_KEYED: Final[dict[str, Any]] = {
    "put": rpc_pb2.PutRequest,
    "delete_range": rpc_pb2.DeleteRangeRequest,
    "txn": rpc_pb2.TxnRequest,
}


def _check_keys(request: Any) -> None:
    """Raises DecodeError for an operation without a key, which etcd rejects before it reaches the log."""
    if not isinstance(request, rpc_pb2.TxnRequest):
        if not request.key:
            raise DecodeError("a request has no key")
        return
    for compare in request.compare:
        _check_keys(compare)
    for operation in (*request.success, *request.failure):
        field = operation.WhichOneof("request")
        if field is None:
            raise DecodeError("a transaction has an empty operation")
        _check_keys(getattr(operation, field))


def _checkpoints(message: bytes, term: int) -> bytes:
    checkpoints = rpc_pb2.LeaseCheckpointRequest.FromString(message).checkpoints
    leases = [peer_pb2.LeaseRemaining(ID=each.ID, remaining_s=each.remaining_TTL) for each in checkpoints]
    return peer_pb2.LeaseCheckpoints(term=term, leases=leases).SerializeToString()


def _with_lowest_ttl(message: bytes) -> bytes:
    request = rpc_pb2.LeaseGrantRequest.FromString(message)
    request.TTL = granted_ttl_s(request.TTL, _MIN_TTL_S)
    return request.SerializeToString()


def _with_hash(kind: type[rpc_pb2.AuthUserAddRequest | rpc_pb2.AuthUserChangePasswordRequest], message: bytes) -> bytes:
    """Before 3.5, the log had the password itself, and each member hashed it with a salt of its own.

    Here the salt is derived from the request, so that all members that are restored from this log are equal."""
    request = kind.FromString(message)
    if request.password and not request.hashedPassword:
        salt = b64encode(sha256(message).digest()[:16])[:22].translate(_TO_BCRYPT)
        hashed = bcrypt.hashpw(request.password.encode()[:MAX_PASSWORD_BYTES], b"$2a$10$" + salt)
        request.hashedPassword = b64encode(hashed).decode()
        request.password = ""
    return request.SerializeToString()


_LETTERS: Final = (string.ascii_uppercase + string.ascii_lowercase + string.digits).encode()
_TO_BCRYPT: Final = bytes.maketrans(_LETTERS + b"+/", b"./" + _LETTERS)
"""From the usual alphabet of base64 to that of bcrypt."""


_ADAPTED: Final[dict[str, Callable[[bytes], bytes]]] = {
    "lease_grant": _with_lowest_ttl,
    "auth_user_add": lambda message: _with_hash(rpc_pb2.AuthUserAddRequest, message),
    "auth_user_change_password": lambda message: _with_hash(rpc_pb2.AuthUserChangePasswordRequest, message),
}
