"""Random log entries of all kinds, for tests that apply the same log in several ways."""

from __future__ import annotations

from collections.abc import Sequence

from hypothesis import strategies as st

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply.alarms import CORRUPT, NOSPACE
from raftkv.state.apply.batch import Kind
from tests.unit.state.apply.support import (
    MEMBER_ID,
    TERM,
    Change,
    Request,
    change_entry,
    compact,
    delete,
    disarm,
    entry,
    grant,
    publish,
    put,
    raise_alarm,
    revoke,
    txn,
    update_member,
)

KEYS = st.sampled_from([b"a", b"b", b"b\x00", b"c", b"l" * 600 + b"1", b"l" * 600 + b"2"])
ENDS = st.sampled_from([b"", b"", b"\x00", b"b", b"m"])
LEASES = st.integers(0, 3)
MEMBERS = st.sampled_from([MEMBER_ID, 8, 9])
URLS = st.sampled_from(["http://127.0.0.1:2380", "http://eight:2380", "http://nine:2380"])

PUTS = st.builds(
    lambda key, value, lease, prev_kv: put(key, value, lease=lease, prev_kv=prev_kv),
    KEYS,
    st.binary(max_size=3),
    LEASES,
    st.booleans(),
)
DELETES = st.builds(lambda key, end, prev_kv: delete(key, end, prev_kv=prev_kv), KEYS, ENDS, st.booleans())


def _move(source: bytes, target: bytes, end: bytes, lease: int) -> Request:
    """If the source exists, put the target with its own value, and delete a range after a nested compare of it."""
    exists = rpc_pb2.Compare(key=source, target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.GREATER)
    delete_ = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=source, range_end=end))
    keep_value = rpc_pb2.PutRequest(key=target, ignore_value=True, lease=lease)
    all_exist = rpc_pb2.Compare(
        key=source, range_end=end, target=rpc_pb2.Compare.VERSION, result=rpc_pb2.Compare.GREATER
    )
    nested = rpc_pb2.TxnRequest(compare=[all_exist], success=[delete_])
    return txn(
        rpc_pb2.TxnRequest(
            compare=[exists],
            success=[
                rpc_pb2.RequestOp(request_put=keep_value),
                rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=b"\x00", range_end=b"\x00")),
            ],
            failure=[rpc_pb2.RequestOp(request_txn=nested), delete_],
        )
    )


REQUESTS = st.one_of(
    PUTS,
    PUTS,
    DELETES,
    st.builds(_move, KEYS, KEYS, ENDS, st.sampled_from([0, 0, 9])),
    st.builds(lambda version: (Kind.CLUSTER_VERSION, version), st.sampled_from([b"3.6.0", b"3.7.0"])),
    st.builds(compact, st.integers(1, 12)),
    st.builds(grant, st.integers(1, 3), st.integers(0, 99)),
    st.builds(revoke, st.integers(1, 3)),
    st.builds(raise_alarm, st.sampled_from([NOSPACE, CORRUPT]), MEMBERS),
    st.builds(disarm, st.sampled_from([NOSPACE, CORRUPT]), MEMBERS),
    st.builds(disarm, st.sampled_from([NOSPACE, CORRUPT]), MEMBERS),
    st.builds(
        lambda member_id, name, data_id: publish(member_id, name, data_id=data_id),
        MEMBERS,
        st.text(max_size=2),
        st.integers(0, 2),
    ),
    st.builds(update_member, MEMBERS, URLS, URLS),
)

CHANGES = st.one_of(
    st.tuples(st.sampled_from([Change.ADD, Change.ADD_LEARNER]), MEMBERS, URLS),
    st.tuples(st.sampled_from([Change.REMOVE, Change.PROMOTE]), MEMBERS),
)


@st.composite
def logs(draw: st.DrawFn, keys: Sequence[bytes] = (b"a",)) -> list[Entry]:
    """A few entries. The first one grants the leases and attaches these keys to one of them."""
    first = entry(1, [grant(1), grant(2), *(put(key, lease=1) for key in keys)])
    return [first, *(draw(_entries(index)) for index in range(2, draw(st.integers(2, 9))))]


def _entries(index: int) -> st.SearchStrategy[Entry]:
    batch = st.lists(REQUESTS, max_size=5).map(lambda requests: entry(index, requests))
    change = CHANGES.map(lambda change: change_entry(index, *change))
    return st.one_of(batch, batch, batch, change, change, st.just(Entry(TERM, index)))
