"""The proposer compresses a value once for all members."""

from __future__ import annotations

import random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.pb.rpc_pb2 import Compare, PutRequest, RequestOp, TxnRequest
from raftkv.raft.types import Entry
from raftkv.state.apply.batch import (
    COMPRESSED_VALUES,
    ENFORCED_QUOTAS,
    HEAD_BYTES,
    Kind,
    decode_batch,
    encode_as_user,
    encode_batch,
    requests_in,
    uncompressed_bytes,
)
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.apply.growth import batch_growth
from raftkv.state.auth.identity import Identity
from raftkv.state.mvcc import compression
from tests.unit.state.apply.support import MEMBER_ID, TERM, grant, machines, put, txn

VALUE = random.Random(1).randbytes(1000) * 10
OTHER = VALUE[:-1] + b"!"


def put_op(key, value):
    return RequestOp(request_put=PutRequest(key=key, value=value))


SWAP = txn(TxnRequest(compare=[Compare(key=b"k", target=Compare.MOD)], success=[put_op(b"k", VALUE)]))
COMPRESSED = {
    "put": put(b"k", VALUE),
    "put with a lease": put(b"k", VALUE, lease=5, prev_kv=True),
    "key equal to the value": put(VALUE[:2000], VALUE[:2000] * 2),
    "transaction": SWAP,
    "with a user": (Kind.AS_USER, encode_as_user(Identity("root", 1), *SWAP)),
    "compare of a similar value": txn(
        TxnRequest(
            compare=[Compare(key=b"a", target=Compare.VALUE, value=OTHER)],
            success=[put_op(b"k", VALUE)],
            failure=[put_op(b"k", OTHER)],
        )
    ),
    "two values": txn(TxnRequest(success=[put_op(b"k", VALUE), put_op(b"l", OTHER)])),
}
UNCHANGED = {
    "small": put(b"k", bytes(1000)),
    "long key": put(bytes(5000), b""),
    "incompressible": put(b"k", random.Random(2).randbytes(10_000)),
    "too large": put(b"k", bytes(compression.MAX_COMPRESSED_BYTES)),
    "failure branch": txn(TxnRequest(failure=[put_op(b"k", VALUE)])),
    "value field twice": (Kind.PUT, put(b"k", OTHER)[1] + put(b"k", VALUE)[1]),
}
REQUESTS = COMPRESSED | UNCHANGED


def entry(index, requests, batch_format=COMPRESSED_VALUES):
    return Entry(TERM, index, data=encode_batch(MEMBER_ID, 1, requests, batch_format))


@pytest.mark.parametrize("name", REQUESTS)
def test_a_request_is_restored_byte_for_byte(name):
    requests = [put(b"before"), REQUESTS[name], put(b"after")]
    old, new = entry(1, requests, ENFORCED_QUOTAS), entry(1, requests)
    batch = decode_batch(new.data)
    assert batch.requests == requests
    assert list(batch.compressed) == ([1] if name in COMPRESSED else [])
    assert (len(new.data) < len(old.data) - 1000) == (name in COMPRESSED)
    assert list(requests_in([new])) == list(requests_in([old]))


@pytest.mark.parametrize("name", REQUESTS)
def test_disk_space_is_reserved_for_the_uncompressed_size(name):
    """A member with --value-compression=none stores that much."""
    old, new = entry(1, [REQUESTS[name]], ENFORCED_QUOTAS), entry(1, [REQUESTS[name]])
    assert uncompressed_bytes(new.data) == len(old.data) + 4
    assert batch_growth([new])[0] >= batch_growth([old])[0]


@pytest.mark.parametrize("name", REQUESTS)
@pytest.mark.parametrize("compresses", [True, False])
def test_the_store_is_the_same_as_without_it(name, compresses):
    with machines(2) as (old, new):
        for machine, batch_format in ((old, ENFORCED_QUOTAS), (new, COMPRESSED_VALUES)):
            machine.store.compress = compresses
            machine.apply(put(b"first"))  # the store records a checksum of the first entry of a term
            requests = [grant(5), REQUESTS[name], put(b"next", OTHER[::-1])]
            machine.applier.apply([entry(machine.applier.index + 1, requests, batch_format)])
        assert new.content() == old.content()
        assert new.applier.state_hash == old.applier.state_hash


@pytest.mark.sources
@pytest.mark.parametrize("name", ["put", "put with a lease", "transaction", "with a user"])
def test_apply_does_not_compress_the_value_again(monkeypatch, name):
    with machines(1) as (machine,):
        proposed = entry(machine.applier.index + 1, [grant(5), COMPRESSED[name]])
        monkeypatch.setattr(compression, "compress_tail", lambda _: pytest.fail("compressed twice"))
        machine.applier.apply([proposed])
        assert machine.read(b"k").kvs[0].value == VALUE
        ((_, stored),) = machine.content()["events"]
        assert len(stored) < len(VALUE) // 4


SWAP_DATA = entry(1, [SWAP]).data


@given(at=st.integers(HEAD_BYTES, len(SWAP_DATA) - 1) | st.integers(HEAD_BYTES, HEAD_BYTES + 40), bit=st.integers(0, 7))
def test_a_corrupt_entry_is_rejected_or_keeps_its_size(at, bit):
    data = bytearray(SWAP_DATA)
    data[at] ^= 1 << bit
    try:
        ((_, message),) = decode_batch(bytes(data)).requests
    except MalformedEntry:
        return
    assert len(message) == len(SWAP[1])
