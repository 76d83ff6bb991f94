"""Finds the large values that an entry will store, before it is applied, so that they can be compressed early.

Nothing depends on the result: a value that is not found, or is not stored after all, costs only time.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator
from typing import TypeAlias

from raftkv.apply.batch import Kind, decode_as_user
from raftkv.mvcc.frames import value_fields
from raftkv.mvcc.packing import LARGEST_PACKED_BYTES, SMALLEST_PACKED_BYTES
from raftkv.pb import rpc_pb2

LargeValue: TypeAlias = tuple[bytes, bytes]
"""(user key, the end of its event from the value on)."""


def large_values(requests: Iterable[tuple[int, bytes]]) -> Iterator[LargeValue]:
    """`requests`: those of a Batch."""
    for kind, message in requests:
        if len(message) >= SMALLEST_PACKED_BYTES:
            if kind == Kind.AS_USER:
                _, kind, message = decode_as_user(message)
            if kind == Kind.PUT:
                yield _of_put(rpc_pb2.PutRequest.FromString(message))
            elif kind == Kind.TXN:
                yield from _of_txn(rpc_pb2.TxnRequest.FromString(message))


def _of_put(put: rpc_pb2.PutRequest) -> LargeValue:
    return put.key, value_fields(put.value, put.lease)


def _of_txn(txn: rpc_pb2.TxnRequest) -> Iterator[LargeValue]:
    """Of both branches: the comparisons are only made when the transaction is applied."""
    for branch in (txn.success, txn.failure):
        for operation in branch:
            if operation.HasField("request_put"):
                put = operation.request_put
                if SMALLEST_PACKED_BYTES <= len(put.value) <= LARGEST_PACKED_BYTES:
                    yield _of_put(put)
