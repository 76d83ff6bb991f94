"""Estimates of how many keys requests may change, for a disk that is almost full."""

from __future__ import annotations

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.raft import Entry, EntryType
from raftkv.state.apply import Kind, encode_as_user, encode_batch
from raftkv.state.apply.batch import CLIENT_KINDS
from raftkv.state.apply.growth import KeyCounter, put_bytes
from raftkv.state.auth import Identity

ONE = rpc_pb2.DeleteRangeRequest(key=b"a")
MANY = rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"z")


def op(request: rpc_pb2.DeleteRangeRequest | rpc_pb2.PutRequest | rpc_pb2.TxnRequest) -> rpc_pb2.RequestOp:
    field = {"DeleteRangeRequest": "request_delete_range", "PutRequest": "request_put", "TxnRequest": "request_txn"}
    return rpc_pb2.RequestOp(**{field[type(request).__name__]: request})


def keys(*requests: tuple[int, bytes]) -> int:
    """With 100 keys in every range and 30 in every lease."""
    counter = KeyCounter(lambda _key, _range_end: 100, lambda _lease: 30)
    entry = Entry(1, 2, data=encode_batch(1, 1, requests))
    return counter.count([Entry(1, 1), entry, Entry(1, 3, EntryType.CONF_CHANGE)])


@pytest.mark.parametrize(
    ("kind", "request_", "count"),
    [
        (Kind.PUT, rpc_pb2.PutRequest(key=b"a"), 0),
        (Kind.DELETE_RANGE, ONE, 1),
        (Kind.DELETE_RANGE, MANY, 100),
        (Kind.LEASE_REVOKE, rpc_pb2.LeaseRevokeRequest(ID=1), 30),
        (Kind.LEASE_EXPIRE, peer_pb2.LeaseExpiry(ID=1), 30),
        (Kind.LEASE_CHECKPOINT, peer_pb2.LeaseCheckpoints(leases=[peer_pb2.LeaseRemaining()] * 5), 5),
        (Kind.TXN, rpc_pb2.TxnRequest(success=[op(ONE)] * 3, failure=[op(rpc_pb2.PutRequest())] * 4), 4),
        (Kind.TXN, rpc_pb2.TxnRequest(success=[op(rpc_pb2.TxnRequest(failure=[op(MANY), op(ONE)]))]), 101),
    ],
)
def test_each_kind(kind: int, request_: object, count: int) -> None:
    message = request_.SerializeToString()
    assert keys((kind, message)) == count
    if kind in CLIENT_KINDS:
        assert keys((Kind.AS_USER, encode_as_user(Identity("anna", 3), kind, message))) == count


def test_range_may_contain_keys_of_earlier_requests() -> None:
    put = rpc_pb2.PutRequest(key=b"b").SerializeToString()
    assert keys((Kind.PUT, put), (Kind.PUT, put), (Kind.DELETE_RANGE, MANY.SerializeToString())) == 102


def test_requests_for_several_keys_are_not_multiplied() -> None:
    """Each key is deleted once. Otherwise a few thousand small transactions seem to need more than any disk has, and a
    member waits for that space forever."""
    two_keys = rpc_pb2.TxnRequest(success=[op(rpc_pb2.PutRequest(key=b"b")), op(ONE)])
    assert keys(*[(Kind.TXN, two_keys.SerializeToString())] * 1000) <= 4 * 1000


def test_a_value_that_a_nested_put_keeps_is_counted() -> None:
    inner = rpc_pb2.TxnRequest(failure=[op(rpc_pb2.PutRequest(key=b"a", ignore_value=True))])
    message = rpc_pb2.TxnRequest(success=[op(inner)]).SerializeToString()
    assert put_bytes([Entry(1, 1, data=encode_batch(1, 1, [(Kind.TXN, message)]))], lambda _key: 50_000) >= 50_000
