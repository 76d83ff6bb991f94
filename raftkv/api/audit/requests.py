"""Extracts from a request the details that the audit log records."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from math import isfinite
from typing import Any, Final, TypeAlias

from google.protobuf.message import DecodeError, Message

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from raftkv.pb.responses import has_succeeded

Details: TypeAlias = "dict[str, Any]"
"""`keys`: single keys, and ranges as (key, range_end). `request`: the fields of a request that has none of these."""

PUT: Final = "etcdserverpb.KV/Put"
WRITES: Final = frozenset(
    {
        PUT,
        "etcdserverpb.KV/DeleteRange",
        "etcdserverpb.KV/Txn",
        "etcdserverpb.KV/Compact",
        "etcdserverpb.Lease/LeaseGrant",
        "etcdserverpb.Lease/LeaseRevoke",
        "etcdserverpb.Cluster/MemberAdd",
        "etcdserverpb.Cluster/MemberRemove",
        "etcdserverpb.Cluster/MemberUpdate",
        "etcdserverpb.Cluster/MemberPromote",
        "etcdserverpb.Maintenance/Alarm",
        "etcdserverpb.Maintenance/Defragment",
        "etcdserverpb.Maintenance/MoveLeader",
        "etcdserverpb.Maintenance/Downgrade",
        "etcdserverpb.Auth/AuthEnable",
        "etcdserverpb.Auth/AuthDisable",
        "etcdserverpb.Auth/UserAdd",
        "etcdserverpb.Auth/UserDelete",
        "etcdserverpb.Auth/UserChangePassword",
        "etcdserverpb.Auth/UserGrantRole",
        "etcdserverpb.Auth/UserRevokeRole",
        "etcdserverpb.Auth/RoleAdd",
        "etcdserverpb.Auth/RoleDelete",
        "etcdserverpb.Auth/RoleGrantPermission",
        "etcdserverpb.Auth/RoleRevokePermission",
        "v3lockpb.Lock/Lock",
        "v3lockpb.Lock/Unlock",
        "v3electionpb.Election/Campaign",
        "v3electionpb.Election/Proclaim",
        "v3electionpb.Election/Resign",
        "raftkvpb.Quota/Set",
        "raftkvpb.Quota/Remove",
    }
)
"""Methods that change something."""
_READ_ONLY_WITHOUT_ACTION: Final = (rpc_pb2.AlarmRequest, rpc_pb2.DowngradeRequest)
"""These change nothing without an `action`."""

_CLAIMED: Final[Mapping[type[Message], Callable[[Any, bytes], bytes]]] = {
    lock_pb2.LockRequest: lambda _request, response: lock_pb2.LockResponse.FromString(response).key,
    lock_pb2.UnlockRequest: lambda request, _response: request.key,
    election_pb2.CampaignRequest: lambda _request, response: (
        election_pb2.CampaignResponse.FromString(response).leader.key
    ),
    election_pb2.ProclaimRequest: lambda request, _response: request.leader.key,
    election_pb2.ResignRequest: lambda request, _response: request.leader.key,
}
"""The one key that a call for a lock or an election writes. A new claim's key is only in the response."""

_SECRET: Final = frozenset({"password", "hashedPassword", "value"})


def written(kind: type[Message], message: bytes, response: bytes) -> Details | None:
    """The details of what a successful request changed, or None if it changed nothing."""
    request: Any = kind.FromString(message)
    if kind is rpc_pb2.TxnRequest:
        keys = list(_keys_of(request.success if has_succeeded(response) else request.failure, reads=False))
        return {"keys": keys} if keys else None
    if isinstance(request, _READ_ONLY_WITHOUT_ACTION) and not request.action:
        return None
    details, claimed = _details(request), _CLAIMED.get(kind)
    return details if claimed is None else details | {"keys": [claimed(request, response)]}


def attempted(kind: type[Message], message: bytes) -> Details:
    """The details of a rejected request."""
    try:
        return _details(kind.FromString(message))
    except DecodeError:
        return {}


def _details(request: Any) -> Details:
    if isinstance(request, rpc_pb2.TxnRequest):
        return {"keys": list(_keys_of([*request.success, *request.failure], reads=True))}
    if isinstance(request, rpc_pb2.WatchRequest):
        return {"keys": [_interval(request.create_request)]}
    if isinstance(request, (rpc_pb2.PutRequest, rpc_pb2.RangeRequest, rpc_pb2.DeleteRangeRequest)):
        return {"keys": [_interval(request)]}
    fields = _fields(request)
    return {"request": fields} if fields else {}


def _keys_of(operations: Iterable[rpc_pb2.RequestOp], *, reads: bool) -> Iterable[bytes | tuple[bytes, bytes]]:
    for each in operations:
        kind = each.WhichOneof("request")
        if kind == "request_txn":  # both branches: which one ran is buried in the response
            yield from _keys_of([*each.request_txn.success, *each.request_txn.failure], reads=reads)
        elif kind is not None and (reads or kind != "request_range"):
            yield _interval(getattr(each, kind))


def _interval(request: Any) -> bytes | tuple[bytes, bytes]:
    end: bytes = getattr(request, "range_end", b"")
    return (request.key, end) if end else request.key


def _fields(request: Message) -> dict[str, Any]:
    """The fields that are set, except passwords and values. An enum appears by name, or by number if it is unknown,
    even if it has its default value."""
    found = {field.name: _plain(value) for field, value in request.ListFields() if field.name not in _SECRET}
    for field in request.DESCRIPTOR.fields:
        if field.enum_type is not None:
            number = getattr(request, field.name)
            known = field.enum_type.values_by_number.get(number)
            found[field.name] = number if known is None else known.name
    return {name: value for name, value in found.items() if value != {}}


def _plain(value: Any) -> Any:
    if isinstance(value, Message):
        return _fields(value)
    if isinstance(value, float):
        return value if isfinite(value) else str(value)
    return value if isinstance(value, (int, str, bytes)) else [_plain(each) for each in value]
