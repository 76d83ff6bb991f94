"""Large values are found before their entry is applied, exactly as the store will keep them."""

from __future__ import annotations

import random

import pytest
from apply_support import Machine, put

from raftkv.apply import Kind, encode_as_user, large_values
from raftkv.auth import NO_IDENTITY
from raftkv.mvcc.frames import put_frame, put_head_bytes, value_fields
from raftkv.pb import rpc_pb2

LARGE = b'{"kind": "Pod"}, ' * 300


@pytest.mark.parametrize("lease", [0, 5, 1 << 50])
def test_the_end_of_an_event(lease: int) -> None:
    for value in (b"", b"v", LARGE):
        frame = put_frame(b"k", b"\x10\x01\x18\x01\x20\x01", value, lease)
        assert frame[put_head_bytes(frame, value, lease) :] == value_fields(value, lease)


def test_every_kind_of_request_with_large_values() -> None:
    both = rpc_pb2.TxnRequest()
    both.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=b"then", value=LARGE, lease=3))
    both.success.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=b"small", value=b"v"))
    both.failure.add().request_put.CopyFrom(rpc_pb2.PutRequest(key=b"else", value=LARGE[1:]))
    plain = rpc_pb2.PutRequest(key=b"plain", value=LARGE).SerializeToString()
    leased = rpc_pb2.PutRequest(key=b"leased", value=LARGE, lease=9).SerializeToString()
    requests = [
        (Kind.PUT, plain),
        (Kind.PUT, leased),
        (Kind.TXN, both.SerializeToString()),
        (Kind.AS_USER, encode_as_user(NO_IDENTITY, Kind.PUT, plain)),
        (Kind.PUT, rpc_pb2.PutRequest(key=b"small", value=b"v").SerializeToString()),
        (Kind.COMPACT, b"\x08\x01"),
    ]
    assert list(large_values(requests)) == [
        (b"plain", value_fields(LARGE, 0)),
        (b"leased", value_fields(LARGE, 9)),
        (b"then", value_fields(LARGE, 3)),
        (b"else", value_fields(LARGE[1:], 0)),
        (b"plain", value_fields(LARGE, 0)),
    ]


def test_a_large_put_has_the_same_result_as_a_small_one() -> None:
    machine = Machine()
    try:
        for value in (LARGE, b"small", random.Random(1).randbytes(3000)):
            before = machine.store.current_revision
            assert machine.apply(put(b"k", value)) == [(before + 1, b"")]
            assert machine.read(b"k").kvs[0].value == value
    finally:
        machine.close()
