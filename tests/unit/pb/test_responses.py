"""Responses that are built from encoded parts: the bytes are protobuf's own."""

from hypothesis import example, given
from hypothesis import strategies as st

from raftkv.pb import kv_pb2, responses, rpc_pb2
from raftkv.pb.responses import HeaderEncoder

U64 = st.integers(1, 2**64 - 1)
REVISIONS = st.integers(1, 2**63 - 1) | st.sampled_from([127, 128, 2**14 - 1, 2**14, 2**21, 2**28, 2**35])
TERMS = st.integers(0, 2**64 - 1)
COUNTS = st.just(0) | REVISIONS
KEY_VALUES = st.builds(
    kv_pb2.KeyValue, key=st.binary(min_size=1), value=st.sampled_from([0, 1, 110, 120, 128, 16_370, 20_000]).map(bytes)
)


def encoded_kv(kv: kv_pb2.KeyValue) -> bytes:
    return kv_pb2.Event(kv=kv).SerializeToString()


def field(**header: int) -> bytes:
    """The header as field 1 of any response."""
    return rpc_pb2.PutResponse(header=rpc_pb2.ResponseHeader(**header)).SerializeToString()


@given(cluster_id=U64, member_id=U64, headers=st.lists(st.tuples(REVISIONS, TERMS), min_size=1, max_size=6))
@example(cluster_id=1, member_id=1, headers=[(1, 0), (1, 1), (1, 0)])
def test_the_header_is_what_protobuf_would_write(
    cluster_id: int, member_id: int, headers: list[tuple[int, int]]
) -> None:
    """G-10 to G-12; one encoder over many terms."""
    encoder = HeaderEncoder(cluster_id, member_id)
    for revision, term in headers:
        ids = {"cluster_id": cluster_id, "member_id": member_id}
        assert encoder.encode(revision, term) == field(**ids, revision=revision, raft_term=term)
        assert encoder.without_revision(term) == field(**ids, raft_term=term)


@given(member_id=U64, term=TERMS)
def test_revision_zero_reads_as_zero(member_id: int, term: int) -> None:
    """W-40: protobuf would leave the field out, which a reader cannot tell."""
    header = rpc_pb2.PutResponse.FromString(HeaderEncoder(5, member_id).encode(0, term)).header
    assert header == rpc_pb2.ResponseHeader(cluster_id=5, member_id=member_id, raft_term=term)


@given(revision=REVISIONS, succeeded=st.booleans())
def test_revision_and_succeeded_are_read_without_parsing(revision: int, succeeded: bool) -> None:
    header = rpc_pb2.ResponseHeader(cluster_id=2**64 - 1, member_id=2**64 - 1, revision=revision, raft_term=2**64 - 1)
    response = rpc_pb2.TxnResponse(header=header, succeeded=succeeded, responses=[{}]).SerializeToString()
    assert (responses.revision_of(response), responses.has_succeeded(response)) == (revision, succeeded)
    assert responses.revision_of(b"") == responses.revision_of(responses.SUCCEEDED) == 0


@given(kvs=st.lists(KEY_VALUES, max_size=3), more=st.booleans(), count=COUNTS)
def test_range(kvs: list[kv_pb2.KeyValue], more: bool, count: int) -> None:
    expected = rpc_pb2.RangeResponse(kvs=kvs, more=more, count=count)
    body = b"".join(map(encoded_kv, kvs)) + responses.range_tail(more, count)
    assert body == expected.SerializeToString()
    streamed = rpc_pb2.RangeStreamResponse(range_response=expected)
    assert responses.range_stream_response(body) == streamed.SerializeToString()
    assert rpc_pb2.RangeResponse(count=1).SerializeToString() == responses.COUNT_OF_ONE


@given(kvs=st.lists(KEY_VALUES, max_size=3))
def test_delete_range(kvs: list[kv_pb2.KeyValue]) -> None:
    body = responses.delete_body(len(kvs), [responses.as_prev_kv(encoded_kv(kv)) for kv in kvs])
    assert body == rpc_pb2.DeleteRangeResponse(deleted=len(kvs), prev_kvs=kvs).SerializeToString()


@given(lease_id=st.integers(-(2**63), 2**63 - 1).filter(bool), ttl_s=REVISIONS)
def test_lease_grant(lease_id: int, ttl_s: int) -> None:
    expected = rpc_pb2.LeaseGrantResponse(ID=lease_id, TTL=ttl_s)
    assert responses.lease_grant_body(lease_id, ttl_s) == expected.SerializeToString()


@given(revision=REVISIONS, kv=KEY_VALUES)
def test_txn(revision: int, kv: kv_pb2.KeyValue) -> None:
    header = rpc_pb2.ResponseHeader(revision=revision)
    expected = rpc_pb2.TxnResponse(
        succeeded=True,
        responses=[
            rpc_pb2.ResponseOp(response_range=rpc_pb2.RangeResponse(header=header, kvs=[kv])),
            rpc_pb2.ResponseOp(response_put=rpc_pb2.PutResponse(header=header, prev_kv=kv)),
            rpc_pb2.ResponseOp(response_delete_range=rpc_pb2.DeleteRangeResponse(header=header)),
            rpc_pb2.ResponseOp(response_txn=rpc_pb2.TxnResponse(header=rpc_pb2.ResponseHeader(), succeeded=True)),
        ],
    )
    parts = [
        responses.SUCCEEDED,
        responses.range_op_head(revision, len(encoded_kv(kv))) + encoded_kv(kv),
        responses.put_op_head(revision, len(encoded_kv(kv))) + encoded_kv(kv),
        responses.delete_op_head(revision, 0),
        responses.txn_op_head(len(responses.SUCCEEDED)) + responses.SUCCEEDED,
    ]
    assert b"".join(parts) == expected.SerializeToString()


@given(watch_id=COUNTS, kv=KEY_VALUES, prev_kv=KEY_VALUES)
def test_watch(watch_id: int, kv: kv_pb2.KeyValue, prev_kv: kv_pb2.KeyValue) -> None:
    expected = rpc_pb2.WatchResponse(watch_id=watch_id, fragment=True, events=[kv_pb2.Event(kv=kv, prev_kv=prev_kv)])
    event = responses.watch_event(encoded_kv(kv), encoded_kv(prev_kv))
    assert responses.watch_id_field(watch_id) + responses.FRAGMENT + event == expected.SerializeToString()
