"""Adds a namespace to the keys of requests, and removes it from those of responses."""

from __future__ import annotations

import copy
from typing import TYPE_CHECKING

from raftkv.client._interval import TO_THE_END, after_prefix
from raftkv.pb import rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message


def interval_in(namespace: bytes, first: bytes, last: bytes) -> tuple[bytes, bytes]:
    """An empty key stays empty, so that the server rejects it as it does without a namespace."""
    end = after_prefix(namespace) if last == TO_THE_END else last and namespace + last
    return first and namespace + first, end


def with_namespace(namespace: bytes, request: Message) -> Message:
    """Returns a copy."""
    request = copy.deepcopy(request)
    _add(namespace, request)
    return request


def _add(namespace: bytes, request: Message) -> None:
    if isinstance(request, rpc_pb2.PutRequest):
        request.key = request.key and namespace + request.key
    elif isinstance(request, rpc_pb2.RangeRequest | rpc_pb2.DeleteRangeRequest | rpc_pb2.Compare):
        request.key, request.range_end = interval_in(namespace, request.key, request.range_end)
    elif isinstance(request, rpc_pb2.TxnRequest):
        for compare in request.compare:
            _add(namespace, compare)
        for op in (*request.success, *request.failure):
            for _, inner in op.ListFields():
                _add(namespace, inner)


def strip_namespace(namespace: bytes, response: Message) -> None:
    kvs = []
    if isinstance(response, rpc_pb2.RangeResponse):
        kvs = list(response.kvs)
    elif isinstance(response, rpc_pb2.DeleteRangeResponse):
        kvs = list(response.prev_kvs)
    elif isinstance(response, rpc_pb2.PutResponse):
        kvs = [response.prev_kv]
    elif isinstance(response, rpc_pb2.WatchResponse):
        kvs = [kv for event in response.events for kv in (event.kv, event.prev_kv)]
    elif isinstance(response, rpc_pb2.TxnResponse):
        for op in response.responses:
            for _, inner in op.ListFields():
                strip_namespace(namespace, inner)
    elif isinstance(response, rpc_pb2.LeaseTimeToLiveResponse):
        response.keys[:] = [key[len(namespace) :] for key in response.keys if key.startswith(namespace)]
    for kv in kvs:
        if kv.key:  # an assignment would create an absent `prev_kv`
            kv.key = kv.key[len(namespace) :]
