"""Builds KV requests from the arguments of the client's methods."""

from __future__ import annotations

from typing import Final, Literal

from raftkv.client._interval import Data, LeaseLike, encoded, interval, lease_id
from raftkv.pb import rpc_pb2

SortBy = Literal["key", "version", "create_revision", "mod_revision", "value"]

_SORT_TARGETS: Final = {
    "key": rpc_pb2.RangeRequest.KEY,
    "version": rpc_pb2.RangeRequest.VERSION,
    "create_revision": rpc_pb2.RangeRequest.CREATE,
    "mod_revision": rpc_pb2.RangeRequest.MOD,
    "value": rpc_pb2.RangeRequest.VALUE,
}


def put_request(
    key: Data, value: Data, lease: LeaseLike, previous: bool, keep_value: bool, keep_lease: bool
) -> rpc_pb2.PutRequest:
    if not (lease or previous or keep_value or keep_lease):
        return rpc_pb2.PutRequest(key=encoded(key), value=encoded(value))
    return rpc_pb2.PutRequest(
        key=encoded(key),
        value=encoded(value),
        lease=lease_id(lease),
        prev_kv=previous,
        ignore_value=keep_value,
        ignore_lease=keep_lease,
    )


def get_request(key: Data, revision: int, serializable: bool) -> rpc_pb2.RangeRequest:
    if not revision and not serializable:
        return rpc_pb2.RangeRequest(key=encoded(key))
    return rpc_pb2.RangeRequest(key=encoded(key), revision=revision, serializable=serializable)


def delete_request(
    key: Data | None, prefix: Data | None, start: Data | None, end: Data | None, previous: bool
) -> rpc_pb2.DeleteRangeRequest:
    first, last = interval(key, prefix, start, end)
    return rpc_pb2.DeleteRangeRequest(key=first, range_end=last, prev_kv=previous)


def range_request(
    key: Data | None = None,
    prefix: Data | None = None,
    start: Data | None = None,
    end: Data | None = None,
    *,
    limit: int = 0,
    sort: SortBy | None = None,
    descending: bool = False,
    keys_only: bool = False,
    count_only: bool = False,
    revision: int = 0,
    serializable: bool = False,
    min_mod_revision: int = 0,
    max_mod_revision: int = 0,
    min_create_revision: int = 0,
    max_create_revision: int = 0,
) -> rpc_pb2.RangeRequest:
    first, last = interval(key, prefix, start, end, everything=True)
    request = rpc_pb2.RangeRequest(
        key=first,
        range_end=last,
        limit=limit,
        keys_only=keys_only,
        count_only=count_only,
        revision=revision,
        serializable=serializable,
        min_mod_revision=min_mod_revision,
        max_mod_revision=max_mod_revision,
        min_create_revision=min_create_revision,
        max_create_revision=max_create_revision,
    )
    if sort is not None or descending:
        if sort is not None and sort not in _SORT_TARGETS:
            raise ValueError(f"sort is {sort!r}; it must be one of {', '.join(_SORT_TARGETS)}")
        request.sort_target = _SORT_TARGETS[sort or "key"]
        request.sort_order = rpc_pb2.RangeRequest.DESCEND if descending else rpc_pb2.RangeRequest.ASCEND
    return request
