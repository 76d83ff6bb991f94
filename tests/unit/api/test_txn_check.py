"""Txn validation, checked against a naive model. The single rules are in tests/contract (TXN-02 to TXN-27)."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.api import errors
from raftkv.api.errors import Status
from raftkv.api.txn_check import TxnSummary, _Overlaps, check_txn
from raftkv.pb import rpc_pb2
from raftkv.steps import run_to_end
from tests.support.examples import examples

Op = rpc_pb2.RequestOp
Txn = rpc_pb2.TxnRequest

KEYS = [b"a", b"a\x00", b"ab", b"b", b"c", b"\xff"]
"""With direct neighbours, because an interval's end is exclusive."""
ENDS = [b"", b"\x00", b"a", b"a\x00", b"b", b"c", b"\xff"]


def put(key: bytes) -> Op:
    return Op(request_put=rpc_pb2.PutRequest(key=key))


def delete(key: bytes, range_end: bytes = b"") -> Op:
    return Op(request_delete_range=rpc_pb2.DeleteRangeRequest(key=key, range_end=range_end))


def read(key: bytes = b"a", **options: bool) -> Op:
    return Op(request_range=rpc_pb2.RangeRequest(key=key, **options))


def nested(success: list[Op] | None = None, failure: list[Op] | None = None) -> Op:
    return Op(request_txn=Txn(success=success or [], failure=failure or []))


# --- intervals --------------------------------------------------------------------------------------------------------


def covers(key: bytes, range_end: bytes, candidate: bytes) -> bool:
    """Elsewhere a range_end of one zero byte is open-ended (KV 2.2); this check takes it literally, as etcd's does."""
    return candidate == key if range_end == b"" else key <= candidate < range_end


# --- keys written twice -----------------------------------------------------------------------------------------------


def slow_check(txn: Txn) -> Status | None:
    """TXN-20 to TXN-27, rule by rule over lists."""
    collides = _collides(txn.success) or _collides(txn.failure)
    return errors.DUPLICATE_KEY if collides else None


def _collides(level: list[Op]) -> bool:
    puts = [op.request_put.key for op in level if op.HasField("request_put")]
    deletes = [op.request_delete_range for op in level if op.HasField("request_delete_range")]
    inner = [op.request_txn for op in level if op.HasField("request_txn")]
    if any(_collides(txn.success) or _collides(txn.failure) for txn in inner):
        return True
    if len(puts) != len(set(puts)):
        return True  # TXN-21
    if _any_deleted(puts, deletes):
        return True  # TXN-22
    for at, txn in enumerate(inner):
        nested_puts, nested_deletes = _written(txn)
        if _any_deleted(nested_puts, deletes):
            return True  # TXN-23: by an enclosing level
        for earlier in inner[:at]:
            earlier_puts, earlier_deletes = _written(earlier)
            if _any_deleted(nested_puts, earlier_deletes):
                return True  # TXN-23: by an earlier sibling
            if set(nested_puts) & set(earlier_puts):
                return True  # TXN-25
        if set(puts) & set(nested_puts) or _any_deleted(puts, nested_deletes):
            return True  # TXN-24
    return False


def _any_deleted(keys: list[bytes], deletes: list[rpc_pb2.DeleteRangeRequest]) -> bool:
    return any(covers(delete.key, delete.range_end, key) for key in keys for delete in deletes)


def _written(txn: Txn) -> tuple[list[bytes], list[rpc_pb2.DeleteRangeRequest]]:
    """All that is put and deleted in either branch, however deep."""
    puts: list[bytes] = []
    deletes: list[rpc_pb2.DeleteRangeRequest] = []
    for op in [*txn.success, *txn.failure]:
        if op.HasField("request_put"):
            puts.append(op.request_put.key)
        elif op.HasField("request_delete_range"):
            deletes.append(op.request_delete_range)
        elif op.HasField("request_txn"):
            inner_puts, inner_deletes = _written(op.request_txn)
            puts += inner_puts
            deletes += inner_deletes
    return puts, deletes


def txns(depth: int) -> st.SearchStrategy[Txn]:
    leaves = st.builds(put, st.sampled_from(KEYS)) | st.builds(delete, st.sampled_from(KEYS), st.sampled_from(ENDS))
    ops = leaves | st.just(read())
    if depth:
        ops |= txns(depth - 1).map(lambda txn: Op(request_txn=txn))
    branch = st.lists(ops, max_size=3)
    return st.builds(lambda success, failure: Txn(success=success, failure=failure), branch, branch)


@settings(max_examples=examples(400))
@given(txns(depth=2))
def test_overlap_check_matches_the_model(txn: Txn) -> None:
    """TXN-20 to TXN-27."""
    assert run_to_end(_Overlaps().check(txn)) == slow_check(txn)


# --- sizes and fields -------------------------------------------------------------------------------------------------

_COMPARE = rpc_pb2.Compare(key=b"k")


def test_the_branches_do_not_share_their_keys() -> None:
    txn = Txn(success=[put(b"a"), put(b"b")], failure=[put(b"c"), put(b"c")])
    assert check_txn(txn, 128) == errors.DUPLICATE_KEY


def test_nested_txn_gets_the_remaining_operation_budget() -> None:
    """TXN-11: the limit minus the parent's own longest list; siblings do not add up."""

    def within(levels: list[int]) -> Op:
        rest = levels[1:]
        return nested([read()] * (levels[0] - bool(rest)) + ([within(rest)] if rest else []))

    assert check_txn(Txn(success=[within([3])]), max_ops=4) is None
    assert check_txn(Txn(success=[within([4])]), max_ops=4) == errors.TOO_MANY_OPS
    assert check_txn(Txn(success=[within([2]), within([2])]), max_ops=4) is None
    assert check_txn(Txn(success=[within([1, 2])]), max_ops=4) is None
    assert check_txn(Txn(success=[within([1, 3])]), max_ops=4) == errors.TOO_MANY_OPS
    assert check_txn(Txn(success=[within([2])], compare=[_COMPARE] * 3), max_ops=4) == errors.TOO_MANY_OPS


BAD_OPS = [
    (Op(), errors.KEY_NOT_FOUND),
    (put(b""), errors.EMPTY_KEY),
    (delete(b""), errors.EMPTY_KEY),
    (read(b""), errors.EMPTY_KEY),
    (Op(request_put=rpc_pb2.PutRequest(key=b"k", value=b"v", ignore_value=True)), errors.VALUE_PROVIDED),
    (Op(request_put=rpc_pb2.PutRequest(key=b"k", lease=1, ignore_lease=True)), errors.LEASE_PROVIDED),
    (Op(request_range=rpc_pb2.RangeRequest(key=b"k", sort_order=3)), errors.INVALID_SORT_OPTION),
    (Op(request_range=rpc_pb2.RangeRequest(key=b"k", sort_target=5)), errors.INVALID_SORT_OPTION),
    (Op(request_txn=Txn(compare=[rpc_pb2.Compare()])), errors.EMPTY_KEY),
]


@pytest.mark.parametrize(("op", "rejection"), BAD_OPS)
def test_every_operation_of_both_branches_is_checked_however_deep(op: Op, rejection: Status) -> None:
    """TXN-02, TXN-03; before overlaps (TXN-27)."""
    for branch in (Txn(success=[op]), Txn(failure=[op]), Txn(success=[nested([], [op])])):
        assert check_txn(branch, 128) == rejection
    assert check_txn(Txn(success=[put(b"a"), put(b"a")], failure=[op]), 128) == rejection


# --- read-only --------------------------------------------------------------------------------------------------------


def test_serializable_only_if_every_range_is_and_there_is_one() -> None:
    """TXN-61, TXN-62."""
    local, agreed = read(serializable=True), read()
    assert TxnSummary.of(Txn(success=[local], failure=[local]), 128).is_serializable
    assert not TxnSummary.of(Txn(success=[local], failure=[agreed]), 128).is_serializable
    assert not TxnSummary.of(Txn(), 128).is_serializable


@pytest.mark.parametrize(
    ("txn", "scans", "deletes_interval"),
    [
        (Txn(compare=[rpc_pb2.Compare(key=b"a")], success=[put(b"a"), delete(b"b")], failure=[read()]), False, False),
        (Txn(compare=[rpc_pb2.Compare(key=b"a", range_end=b"b")]), True, False),
        (Txn(compare=[rpc_pb2.Compare(key=b"a", target=rpc_pb2.Compare.VALUE)]), True, False),
        (Txn(failure=[nested([read(range_end=b"b")])]), True, False),
        (Txn(success=[put(b"x")], failure=[nested([], [delete(b"a", b"b")])]), True, True),
    ],
)
def test_the_summary_finds_scans_in_every_branch(txn, scans, deletes_interval):
    summary = TxnSummary.of(txn, 128)
    assert (summary.error, summary.scans, summary.deletes_interval) == (None, scans, deletes_interval)
