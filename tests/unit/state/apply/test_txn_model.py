"""Transactions compared with a model that follows TXN-30 to TXN-54 literally."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftkv.api.txn_check import TxnSummary, check_txn
from raftkv.pb import rpc_pb2
from raftkv.state.apply import read_only_txn as module
from raftkv.state.apply import txn as txn_module
from raftkv.state.apply.read_only_txn import ReadOnlyTxn
from raftkv.state.mvcc import scan as scan_module
from raftkv.state.mvcc.errors import MvccError
from tests.support.examples import examples
from tests.unit.state.apply.support import Machine, compact, delete, grant, outcome, put, raw, txn
from tests.unit.state.apply.txn_model import Model

KEYS = st.sampled_from([b"a", b"b", b"c", b"d", b"l" * 600])
ENDS = st.sampled_from([b"", b"", b"\x00", b"a", b"c", b"m"])
SMALL = st.integers(-1, 4)
VALUES = st.sampled_from([b"", b"1", b"2"])
UNIONS: dict[str, st.SearchStrategy[Any]] = {
    "version": SMALL,
    "create_revision": SMALL,
    "mod_revision": SMALL,
    "lease": st.integers(0, 3),
    "value": VALUES,
}


@st.composite
def compares(draw: st.DrawFn) -> rpc_pb2.Compare:
    """Mostly with the operand that belongs to the target. Some targets and results are unknown (TXN-35)."""
    target = draw(st.integers(0, 5))
    fitting = ["version", "create_revision", "mod_revision", "value", "lease", "version"][target]
    name = draw(st.sampled_from([fitting, fitting, fitting, *UNIONS]))
    return rpc_pb2.Compare(
        key=draw(KEYS),
        range_end=draw(ENDS),
        target=target,
        result=draw(st.integers(0, 4)),
        **{name: draw(UNIONS[name])},
    )


RANGES = st.builds(
    lambda **fields: rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(**fields)),
    key=KEYS,
    range_end=ENDS,
    revision=st.sampled_from([0, 0, 0, -1, 1, 2, 3, 4, 5]),
    limit=st.integers(0, 2),
    count_only=st.booleans(),
)
DELETES = st.builds(
    lambda **fields: rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(**fields)),
    key=KEYS,
    range_end=ENDS,
    prev_kv=st.booleans(),
)


@st.composite
def puts(draw: st.DrawFn) -> rpc_pb2.RequestOp:
    ignore_value, ignore_lease = draw(
        st.sampled_from([(False, False)] * 4 + [(True, False), (False, True), (True, True)])
    )
    request = rpc_pb2.PutRequest(
        key=draw(KEYS),
        value=b"" if ignore_value else draw(VALUES),
        lease=0 if ignore_lease else draw(st.sampled_from([0, 0, 1, 2, 3])),
        prev_kv=draw(st.booleans()),
        ignore_value=ignore_value,
        ignore_lease=ignore_lease,
    )
    return rpc_pb2.RequestOp(request_put=request)


def transactions(depth: int) -> st.SearchStrategy[rpc_pb2.TxnRequest]:
    ops = RANGES | puts() | DELETES
    if depth:
        ops |= transactions(depth - 1).map(lambda nested: rpc_pb2.RequestOp(request_txn=nested))
    branch = st.lists(ops, max_size=3)
    return st.builds(
        lambda compare, success, failure: rpc_pb2.TxnRequest(compare=compare, success=success, failure=failure),
        st.lists(compares(), max_size=2),
        branch,
        branch,
    )


VALID = transactions(depth=2).filter(lambda request: check_txn(request, max_ops=128) is None)


def prepare(machine: Machine) -> Model:
    """Four revisions, the first compacted; leases 1 and 2, but not 3."""
    machine.reset()
    machine.apply(grant(1), grant(2))
    model = Model(leases={1, 2})
    for key, value, lease in ((b"a", b"1", 0), (b"b", b"2", 1), (b"a", b"2", 2)):
        op = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=value, lease=lease))
        machine.apply(put(key, value, lease=lease))
        model.txn(rpc_pb2.TxnRequest(success=[op]))
    machine.apply(compact(2))
    model.compacted = 2
    return model


def attached(machine: Machine) -> dict[int, list[bytes]]:
    return {lease: machine.lessor.keys(machine.backend.read(), lease) for lease in (1, 2)}


@settings(max_examples=examples(250), suppress_health_check=[HealthCheck.too_slow, HealthCheck.filter_too_much])
@given(requests=st.lists(VALID, min_size=1, max_size=4))
def test_transactions_follow_the_rules(shared_machine: Machine, requests: list[rpc_pb2.TxnRequest]) -> None:
    """Compares the result, every header in it, the keys afterwards, and their leases."""
    machine, model = shared_machine, prepare(shared_machine)
    for request in requests:
        expected = model.txn(request)
        result = machine.apply(txn(request))[0]
        if isinstance(expected, type):
            assert outcome(result) is expected
        else:
            assert not isinstance(result, Exception), repr(result)
            revision, body = result
            assert (revision, rpc_pb2.TxnResponse.FromString(body)) == expected
            assert body == raw(expected[1]), "spliced by hand, but protobuf's own bytes"
        state = model.past[model.revision]
        assert machine.store.current_revision == model.revision
        assert list(machine.read(b"\x00", b"\x00").kvs) == [state[key] for key in sorted(state)]
        expected_keys = {lease: sorted(key for key, kv in state.items() if kv.lease == lease) for lease in (1, 2)}
        assert attached(machine) == expected_keys


READ_ONLY = st.builds(
    lambda compare, success, failure: rpc_pb2.TxnRequest(compare=compare, success=success, failure=failure),
    st.lists(compares(), max_size=2),
    st.lists(RANGES, max_size=3),
    st.lists(RANGES, max_size=3),
)


@settings(max_examples=examples(60))
@given(request=READ_ONLY)
def test_read_only_transaction_gives_the_same_response_as_through_the_log(
    shared_machine: Machine, request: rpc_pb2.TxnRequest
) -> None:
    """TXN-60: on a snapshot, without an entry."""
    machine, model = shared_machine, prepare(shared_machine)
    assert TxnSummary.of(request, 128).is_read_only
    index = machine.applier.index
    expected = model.txn(request)
    if isinstance(expected, type):
        with pytest.raises(expected):
            read_in_one_call(machine, request)
    else:
        body = read_in_one_call(machine, request)
        assert rpc_pb2.TxnResponse.FromString(body) == expected[1]
        assert body == raw(expected[1])
    assert machine.applier.index == index


def begin_reading(machine: Machine, request: rpc_pb2.TxnRequest) -> ReadOnlyTxn:
    return ReadOnlyTxn(machine.store, machine.backend.read(), request)


def read_in_one_call(machine: Machine, request: rpc_pb2.TxnRequest) -> bytes:
    scan = begin_reading(machine, request)
    for _ in scan.steps():
        pass
    return b"".join(scan.chunks())


SOME_ORDER = st.fixed_dictionaries({"sort_order": st.integers(0, 2), "sort_target": st.integers(0, 4)})


@pytest.mark.parametrize(("step_keys", "max_scans"), [(1, 8), (2, 1), (2000, 1)])
@settings(max_examples=examples(30))
@given(request=READ_ONLY, orders=st.lists(SOME_ORDER, min_size=6, max_size=6))
def test_read_only_transaction_in_steps_reads_one_state(
    step_keys: int, max_scans: int, request: rpc_pb2.TxnRequest, orders: list[dict[str, Any]]
) -> None:
    """TXN-60: whatever is written, deleted and compacted between the steps."""
    machine = Machine()
    prepare(machine)
    for op, order in zip([*request.success, *request.failure], orders, strict=False):
        op.request_range.MergeFrom(rpc_pb2.RangeRequest(**order))
    try:
        wanted = read_in_one_call(machine, request)
    except MvccError:
        machine.close()
        return
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(scan_module, "KEYS_PER_STEP", step_keys)
        patch.setattr(module, "SCANS_PER_STEP", max_scans)
        patch.setattr(txn_module, "KEYS_PER_STEP", step_keys)
        scan = begin_reading(machine, request)
        steps = scan.steps()
        next(steps, None)
        if not scan.is_done:
            scan.txn = machine.backend.pin().txn
            machine.apply(put(b"a", b"later"), put(b"aa", b"later"), delete(b"b"), put(b"new", b"later"))
            machine.apply(compact(machine.store.current_revision))
            for _ in steps:
                assert scan.expected_bytes >= scan.held_bytes
        assert b"".join(scan.chunks()) == wanted
        assert scan.held_bytes <= len(wanted)
    machine.close()
