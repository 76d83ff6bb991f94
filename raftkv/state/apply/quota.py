"""Estimates how many bytes a request may add to the store. Uses the same formulas as etcd."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from raftkv.pb import rpc_pb2
from raftkv.state.apply.batch import Kind, requests_in

if TYPE_CHECKING:
    from raftkv.raft.types import Entry

PUT_OVERHEAD_BYTES: Final = 256
LEASE_GRANT_COST_BYTES: Final = 64


def put_cost(put: rpc_pb2.PutRequest) -> int:
    return PUT_OVERHEAD_BYTES + len(put.key) + len(put.value)


def txn_cost(txn: rpc_pb2.TxnRequest) -> int:
    """The cost of the more expensive branch, with nested transactions. 0 if no branch has a put."""
    return max(_branch_cost(txn.success), _branch_cost(txn.failure))


def max_txn_cost(message_bytes: int) -> int:
    """An upper bound of `txn_cost` from the size of the request, in which a put takes at least four bytes."""
    return message_bytes + PUT_OVERHEAD_BYTES * (message_bytes // 4)


def _branch_cost(ops: Iterable[rpc_pb2.RequestOp]) -> int:
    cost = 0
    for op in ops:
        if op.HasField("request_put"):
            cost += put_cost(op.request_put)
        elif op.HasField("request_txn"):
            cost += txn_cost(op.request_txn)
    return cost


def needs_quota(kind: int, message: bytes) -> bool:
    """Whether a NOSPACE alarm rejects this request."""
    return kind in _COSTS and _COSTS[kind](message) > 0


def highest_cost(entries: Iterable[Entry]) -> int:
    """The highest cost of one request in these log entries. Raises MalformedEntry."""
    return max((_COSTS[kind](message) for kind, message in requests_in(entries) if kind in _COSTS), default=0)


_COSTS: Final[dict[int, Callable[[bytes], int]]] = {
    Kind.PUT: lambda message: put_cost(rpc_pb2.PutRequest.FromString(message)),
    Kind.TXN: lambda message: txn_cost(rpc_pb2.TxnRequest.FromString(message)),
    Kind.LEASE_GRANT: lambda _message: LEASE_GRANT_COST_BYTES,
}
"""All other requests cost 0."""
