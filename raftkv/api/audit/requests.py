"""Extracts from a request the details that the audit log records, shortened so that a line has a bounded size."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Mapping
from itertools import chain, islice
from math import isfinite
from typing import Any, Final, NamedTuple, TypeAlias

from google.protobuf.message import DecodeError, Message

from raftkv.pb import election_pb2, lock_pb2, rpc_pb2
from raftkv.pb.responses import has_succeeded

Details: TypeAlias = "dict[str, Any]"
"""`keys`: single keys, and ranges as (key, range_end). `request`: the fields of a request that has none of these.
`truncated`: some keys or list items are omitted. A long name becomes its `prefix` and its size in `bytes`."""


class Limits(NamedTuple):
    name_bytes: int
    """Limits the length of a key or another field."""
    list_bytes: int
    """A list ends with the item that exceeds this."""


WRITTEN: Final = Limits(1024, 32 << 10)
ATTEMPTED: Final = Limits(256, 1024)
"""Lower, because anybody can get a call rejected."""
ITEM_BYTES: Final = 16
"""What a list item counts in addition to its names."""

PUT: Final = "etcdserverpb.KV/Put"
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

_KEY_WRITES: Final = (rpc_pb2.PutRequest, rpc_pb2.DeleteRangeRequest)
_SECRET: Final = frozenset({"password", "hashedPassword", "value"})


def written(kind: type[Message], message: bytes, response: bytes) -> Details | None:
    """The details of what a successful request changed, or None if it changed nothing."""
    request: Any = kind.FromString(message)
    if kind is rpc_pb2.TxnRequest:
        branch = request.success if has_succeeded(response) else request.failure
        details = _keys((each for each in _operations(branch) if isinstance(each, _KEY_WRITES)), WRITTEN)
        return details if details["keys"] else None
    if isinstance(request, _READ_ONLY_WITHOUT_ACTION) and not request.action:
        return None
    details, claimed = _details(request, WRITTEN), _CLAIMED.get(kind)
    return details if claimed is None else details | {"keys": [shortened(claimed(request, response), WRITTEN)]}


def attempted(kind: type[Message], message: bytes) -> Details:
    """The details of a rejected request."""
    try:
        return _details(kind.FromString(message), ATTEMPTED)
    except DecodeError:
        return {}


def shortened(name: bytes, limits: Limits) -> bytes | dict[str, Any]:
    end = limits.name_bytes
    if len(name) <= end:
        return name
    while end > limits.name_bytes - 3 and name[end] & 0xC0 == 0x80:  # not within a UTF-8 character
        end -= 1
    return {"prefix": name[:end], "bytes": len(name)}


def _details(request: Any, limits: Limits) -> Details:
    if isinstance(request, rpc_pb2.TxnRequest):
        return _keys(_operations(chain(request.success, request.failure)), limits)
    if isinstance(request, rpc_pb2.WatchRequest):
        return _keys([request.create_request], limits)
    if isinstance(request, (rpc_pb2.RangeRequest, *_KEY_WRITES)):
        return _keys([request], limits)
    details: Details = {}
    fields = _fields(request, limits, details)
    return {"request": fields} | details if fields else {}


def _operations(operations: Iterable[rpc_pb2.RequestOp]) -> Iterator[Any]:
    """None for an operation without a key, so that the caller can stop in a long run of them."""
    for each in operations:
        kind = each.WhichOneof("request")
        if kind == "request_txn":  # both branches: which one ran is buried in the response
            yield None
            yield from _operations(chain(each.request_txn.success, each.request_txn.failure))
        else:
            yield None if kind is None else getattr(each, kind)


def _keys(requests: Iterable[Any], limits: Limits) -> Details:
    keys: list[Any] = []
    left_bytes = limits.list_bytes
    for request in requests:
        if left_bytes <= 0:
            return {"keys": keys, "truncated": True}
        left_bytes -= ITEM_BYTES
        if request is not None:
            key, end = request.key, getattr(request, "range_end", b"")
            keys.append((shortened(key, limits), shortened(end, limits)) if end else shortened(key, limits))
            left_bytes -= min(len(key), limits.name_bytes) + min(len(end), limits.name_bytes)
    return {"keys": keys}


def _fields(request: Message, limits: Limits, details: Details) -> dict[str, Any]:
    """The fields that are set, except passwords and values. An enum appears by name, or by number if it is unknown,
    even if it has its default value. Marks `details` if a list is truncated."""
    found = {
        field.name: _plain(value, limits, details) for field, value in request.ListFields() if field.name not in _SECRET
    }
    for field in request.DESCRIPTOR.fields:
        if field.enum_type is not None:
            number = getattr(request, field.name)
            known = field.enum_type.values_by_number.get(number)
            found[field.name] = number if known is None else known.name
    return {name: value for name, value in found.items() if value != {}}


def _plain(value: Any, limits: Limits, details: Details) -> Any:
    if isinstance(value, Message):
        return _fields(value, limits, details)
    if isinstance(value, float):
        return value if isfinite(value) else str(value)
    if isinstance(value, int):
        return value
    if isinstance(value, (str, bytes)):
        name = shortened(value.encode() if isinstance(value, str) else value, limits)
        return name if isinstance(name, dict) else value
    max_items = limits.list_bytes // limits.name_bytes
    if len(value) > max_items:
        details["truncated"] = True
    return [_plain(each, limits, details) for each in islice(value, max_items)]
