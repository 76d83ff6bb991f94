"""The spans that etcd 3.7 starts inside a call: their names and attributes. These hold keys, but never a value."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Final, NamedTuple

from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

    from raftkv.api.tracing.spans import Attributes

MAX_KEY_BYTES: Final = 1024
"""Longer keys are truncated, so that the size of a span is bounded."""
MAX_OPERATIONS: Final = 1024
"""Only so many are examined in each branch of a transaction, which is not validated yet."""
_OPERATION_TYPES: Final = {
    "request_put": "put",
    "request_range": "range",
    "request_delete_range": "delete_range",
    "request_txn": "txn",
}


def _text(key: bytes) -> str:
    return key[:MAX_KEY_BYTES].decode(errors="backslashreplace")


def _first_key(requests: Iterable[Any]) -> str:
    return _text(next((each.key for each in requests if each.key), b""))


def _interval(request: rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest) -> Attributes:
    return {"range_begin": _text(request.key), "range_end": _text(request.range_end)}


def _range_stream(request: rpc_pb2.RangeRequest) -> Attributes:
    return _interval(request) | {"rev": request.revision, "limit": request.limit, "count_only": request.count_only}


def _txn(request: rpc_pb2.TxnRequest) -> Attributes:
    success, failure = request.success[:MAX_OPERATIONS], request.failure[:MAX_OPERATIONS]
    operations = [(kind, getattr(each, kind)) for each in success if (kind := each.WhichOneof("request"))]
    return {
        "compare_first_key": _first_key(request.compare[:MAX_OPERATIONS]),
        "success_first_key": _first_key(each for kind, each in operations if kind != "request_txn"),
        "success_first_type": _OPERATION_TYPES[operations[0][0]] if operations else "",
        "success_first_lease": next((each.lease for kind, each in operations if kind == "request_put"), -1),
        "compare_len": len(request.compare),
        "success_len": len(request.success),
        "failure_len": len(request.failure),
        "read_only": all(each.HasField("request_range") for each in (*success, *failure)),
    }


def watch(request: rpc_pb2.WatchCreateRequest) -> Attributes:
    return {
        "key": _text(request.key or b"\0"),
        "range_end": "" if request.range_end == b"\0" else _text(request.range_end),
        "start_rev": request.start_revision,
        "progress_notify": request.progress_notify,
        "prev_kv": request.prev_kv,
        "fragment": request.fragment,
    }


class Operation(NamedTuple):
    name: str
    request: type[Message]
    attributes: Callable[[Any], Attributes]


OPERATIONS: Final[Mapping[str, Operation]] = {
    "/etcdserverpb.KV/Range": Operation(
        "range", rpc_pb2.RangeRequest, lambda request: _range_stream(request) | {"keys_only": request.keys_only}
    ),
    "/etcdserverpb.KV/RangeStream": Operation("range_streaming", rpc_pb2.RangeRequest, _range_stream),
    "/etcdserverpb.KV/Put": Operation("put", rpc_pb2.PutRequest, lambda request: {"key": _text(request.key)}),
    "/etcdserverpb.KV/DeleteRange": Operation("delete_range", rpc_pb2.DeleteRangeRequest, _interval),
    "/etcdserverpb.KV/Txn": Operation("txn", rpc_pb2.TxnRequest, _txn),
    "/etcdserverpb.KV/Compact": Operation(
        "compact", rpc_pb2.CompactionRequest, lambda request: {"is_physical": request.physical, "rev": request.revision}
    ),
    "/etcdserverpb.Lease/LeaseGrant": Operation(
        "lease_grant", rpc_pb2.LeaseGrantRequest, lambda request: {"id": request.ID, "ttl": request.TTL}
    ),
    "/etcdserverpb.Lease/LeaseRevoke": Operation(
        "lease_revoke", rpc_pb2.LeaseRevokeRequest, lambda request: {"id": request.ID}
    ),
}
"""By method, for those with one request."""
