"""The cost of requests for the quota (AL-21)."""

from __future__ import annotations

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply.batch import Kind, encode_as_user, encode_batch
from raftkv.state.apply.quota import highest_cost
from raftkv.state.auth.identity import Identity

PUT = rpc_pb2.PutRequest(key=b"key", value=b"value")
PUT_OP = rpc_pb2.RequestOp(request_put=PUT)
DELETE_OP = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"z"))


def cost(*requests: tuple[int, bytes]) -> int:
    return highest_cost([Entry(1, 1, data=encode_batch(1, 1, [each])) for each in requests])


def test_most_expensive_request_counts() -> None:
    put, txn = PUT.SerializeToString(), rpc_pb2.TxnRequest(failure=[PUT_OP, DELETE_OP, PUT_OP]).SerializeToString()
    assert cost((Kind.PUT, put)) == 256 + 3 + 5
    assert cost((Kind.LEASE_GRANT, b"")) == 64
    assert cost((Kind.TXN, txn)) == 2 * 264
    assert cost((Kind.PUT, put), (Kind.TXN, txn), (Kind.LEASE_GRANT, b"")) == 528
    assert highest_cost([Entry(1, 1, data=encode_batch(1, 1, [(Kind.LEASE_GRANT, b""), (Kind.PUT, put)]))]) == 264


def test_user_does_not_matter() -> None:
    message = encode_as_user(Identity("anna", 3), Kind.PUT, PUT.SerializeToString())
    assert cost((Kind.AS_USER, message)) == 264


def test_requests_that_add_nothing_cost_nothing() -> None:
    """AL-26."""
    delete = rpc_pb2.DeleteRangeRequest(key=b"a").SerializeToString()
    txn = rpc_pb2.TxnRequest(success=[DELETE_OP]).SerializeToString()
    assert cost((Kind.DELETE_RANGE, delete), (Kind.TXN, txn), (Kind.LEASE_REVOKE, b""), (Kind.ALARM, b"")) == 0
    assert highest_cost([]) == 0
