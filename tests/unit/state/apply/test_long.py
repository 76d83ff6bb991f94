"""Entries that are applied in steps have the same result as in one go, and nothing is visible before the last step."""

from __future__ import annotations

import random

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.pb import rpc_pb2
from raftkv.raft.types import Entry
from raftkv.state.apply import applier
from raftkv.state.apply import txn as transactions
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.read_only_txn import ReadOnlyTxn
from raftkv.state.apply.results import Applied
from raftkv.state.lease import lessor
from raftkv.state.lease.errors import LeaseNotFound
from raftkv.state.mvcc import range_cache, writer
from raftkv.state.mvcc.long_writer import MAX_SPANS
from raftkv.steps import run_to_end
from raftkv.storage.backend.errors import BackendError
from tests.support.examples import examples
from tests.unit.state.apply.logs import logs
from tests.unit.state.apply.support import Machine, delete, entry, machines, plain, put, txn
from tests.unit.state.apply.test_determinism import assert_same_state

KEYS = [b"a", b"a1", b"a2", b"b", b"b1", b"c", b"l" * 600 + b"1", b"l" * 600 + b"2", b"z"]


def apply_in_steps(
    machine: Machine, entries: list[Entry], max_work: int, *, die_after: int | None = None
) -> list[Applied]:
    """die_after: crash after this many steps. The machine then has the state of its last checkpoint."""
    applied: list[Applied] = []
    steps = 0
    while machine.applier.index < entries[-1].index:
        index = machine.applier.index
        progress = machine.applier.apply(entries, Policy(max_work))
        applied += progress.applied
        if progress.long_entry is None:
            assert machine.applier.index > index, "the next entry would wait forever"
            continue
        before = seen(machine)
        while steps != die_after:
            try:
                next(progress.long_entry)
            except StopIteration as end:
                applied.append(end.value.applied)
                break
            assert seen(machine) == before
            machine.backend.commit()
            machine.backend.pin().close()
            assert seen(machine) == before
            steps += 1
        else:
            machine.crash()
            break
    return applied


def seen(machine: Machine) -> object:
    """What a client reads at the newest revision."""
    everything = machine.read(b"\x00", b"\x00")
    counted = machine.read(b"\x00", b"\x00", count_only=True).count
    return everything.SerializeToString(), counted, machine.store.current_revision, machine.applier.index


@pytest.fixture(scope="module", autouse=True)
def small_steps() -> object:
    with pytest.MonkeyPatch.context() as patch:
        for module in (writer, lessor, transactions):
            patch.setattr(module, "KEYS_PER_STEP", 1)
        patch.setattr(applier, "STEP_WORK", 2)
        patch.setattr(range_cache, "MIN_RUN_BYTES", 1)
        yield


@settings(max_examples=examples(60))
@given(entries=logs(KEYS), max_work=st.integers(0, 6))
def test_steps_do_not_change_the_result(entries: list[Entry], max_work: int) -> None:
    with machines(2) as (one, other):
        in_one_go = one.applier.apply(entries).applied
        other.store.range_cache = range_cache.RangeCache(10_000)
        assert plain(apply_in_steps(other, entries, max_work)) == plain(in_one_go)
        assert_same_state(one, other)
        assert one.store.follows_36 == other.store.follows_36
        assert seen(one) == seen(other), "lists had read the state before"


@settings(max_examples=examples(40))
@given(entries=logs(KEYS), max_work=st.integers(0, 6), die_after=st.integers(0, 12))
def test_crash_between_two_steps_leaves_nothing_of_the_entry(
    entries: list[Entry], max_work: int, die_after: int
) -> None:
    with machines(2) as (reference, crashing):
        reference.applier.apply(entries)
        crashing.backend.make_durable()
        apply_in_steps(crashing, entries, max_work, die_after=die_after)
        crashing.applier.apply(entries)
        assert_same_state(reference, crashing)


@pytest.mark.parametrize("version", [b"3.6.0", b"3.7.0"])
def test_long_entry_follows_the_cluster_version(version: bytes) -> None:
    """The version decides which error a put gets if both its key and its lease are missing. Members may apply the same
    entry in different steps."""
    no_key = rpc_pb2.PutRequest(key=b"x", ignore_value=True, lease=9)
    rejected = txn(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=no_key)]))
    entries = [
        entry(1, [(Kind.CLUSTER_VERSION, version), *(put(key) for key in KEYS)]),
        entry(2, [delete(b"a", b"z"), rejected]),
        entry(3, [rejected]),
    ]
    with machines(2) as (one, other):
        in_one_go = one.applier.apply(entries).applied
        assert plain(apply_in_steps(other, entries, 3)) == plain(in_one_go)
        assert_same_state(one, other)


@pytest.mark.parametrize("with_values", [False, True])
def test_requests_that_read_large_values_are_long(monkeypatch: pytest.MonkeyPatch, with_values: bool) -> None:
    """Reading 20 of these takes as long as deleting hundreds of keys."""
    monkeypatch.setattr(transactions, "BYTES_PER_STEP", 100_000)
    value = random.Random(1).randbytes(50_000)
    read = rpc_pb2.RangeRequest(key=b"k", range_end=b"l", keys_only=not with_values)
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"a"))
    requests = [
        txn(rpc_pb2.TxnRequest(success=[write, rpc_pb2.RequestOp(request_range=read)])),
        delete(b"k", b"l", prev_kv=with_values),
    ]
    filled = entry(1, [put(b"k%02d" % number, value) for number in range(20)])
    with machines(2) as (one, other):
        one.applier.apply([filled])
        other.applier.apply([filled])
        for index, request in enumerate(requests, 2):
            in_one_go = one.applier.apply([entry(index, [request])]).applied
            applied, _, long_entry = other.applier.apply([entry(index, [request])], Policy(max_work=100))
            assert (long_entry is not None) == with_values
            if long_entry is not None:
                applied = [run_to_end(long_entry).applied]
            assert plain(applied) == plain(in_one_go)
        assert_same_state(one, other)


@pytest.mark.sources
@pytest.mark.parametrize("deletes", [False, True])
def test_entry_is_long_if_its_requests_return_large_values_of_single_keys(
    monkeypatch: pytest.MonkeyPatch, deletes: bool
) -> None:
    """As when many clients lose a race for a large object, and each gets its new state."""
    monkeypatch.setattr(transactions, "BYTES_PER_STEP", 100_000)
    keys = [b"k%02d" % number for number in range(20)]
    is_new = rpc_pb2.Compare(target=rpc_pb2.Compare.VERSION)
    requests = []
    for key in keys:
        is_new.key = key
        read = rpc_pb2.RequestOp(request_range=rpc_pb2.RangeRequest(key=key))
        requests.append(
            delete(key, prev_kv=True) if deletes else txn(rpc_pb2.TxnRequest(compare=[is_new], failure=[read]))
        )
    value = random.Random(1).randbytes(50_000)
    entries = [entry(1, [put(key, value) for key in keys]), entry(2, requests)]
    with machines(2) as (one, other):
        in_one_go = one.applier.apply(entries).applied
        first = other.applier.apply(entries, Policy(max_work=100))
        assert (other.applier.index, first.long_entry is not None) == (1, True)
        for _ in range(5):
            assert next(first.long_entry, "done") is None, "not all the rest in one step"
        assert plain([*first.applied, run_to_end(first.long_entry).applied]) == plain(in_one_go)
        assert_same_state(one, other)


def test_values_of_an_interval_are_compared_in_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    """Large ones take longer than the same number of keys."""
    monkeypatch.setattr(transactions, "KEYS_PER_STEP", 1000)
    monkeypatch.setattr(transactions, "BYTES_PER_STEP", 100_000)
    compare = rpc_pb2.Compare(key=b"k", range_end=b"l", target=rpc_pb2.Compare.VALUE, result=rpc_pb2.Compare.GREATER)
    with machines(1) as (machine,):
        machine.applier.apply([entry(1, [put(b"k%02d" % number, bytes(50_000)) for number in range(20)])])
        reading = ReadOnlyTxn(machine.store, machine.backend.read(), rpc_pb2.TxnRequest(compare=[compare]))
        steps = 1
        for _ in reading.steps():
            steps += 1
        assert steps == 11
        assert rpc_pb2.TxnResponse.FromString(b"".join(reading.chunks())).succeeded


def test_short_entries_do_not_become_long_because_they_are_applied_together(machine: Machine) -> None:
    """As in a replay. Each long entry takes a commit, after which the pages of the index are copied again."""
    puts = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"%d" % number)) for number in range(10)]
    entries = [entry(index, [txn(rpc_pb2.TxnRequest(success=puts))] * (1 + index % 7)) for index in range(1, 30)]
    while machine.applier.index < entries[-1].index:
        assert machine.applier.apply(entries, Policy(200)).long_entry is None


def test_transaction_is_long_if_only_all_its_parts_together_are() -> None:
    compare = rpc_pb2.Compare(key=b"a", range_end=b"z", target=rpc_pb2.Compare.MOD, result=rpc_pb2.Compare.GREATER)
    delete_all = rpc_pb2.RequestOp(request_delete_range=rpc_pb2.DeleteRangeRequest(key=b"a", range_end=b"z"))
    entries = [
        entry(1, [put(key) for key in KEYS]),
        entry(2, [txn(rpc_pb2.TxnRequest(compare=[compare], success=[delete_all]))]),
    ]
    with machines(2) as (one, other):
        in_one_go = one.applier.apply(entries).applied
        assert plain(apply_in_steps(other, entries, len(KEYS))) == plain(in_one_go)
        assert_same_state(one, other)


@pytest.mark.parametrize("version", [b"3.6.0", b"3.7.0"])
def test_txn_with_a_missing_lease_writes_nothing(machine: Machine, version: bytes) -> None:
    machine.apply((Kind.CLUSTER_VERSION, version))
    puts = [rpc_pb2.PutRequest(key=b"a"), rpc_pb2.PutRequest(key=b"b", lease=9)]
    (result,) = machine.apply(txn(rpc_pb2.TxnRequest(success=[rpc_pb2.RequestOp(request_put=each) for each in puts])))
    assert isinstance(result, LeaseNotFound)
    assert machine.read(b"a", b"z").count == 0


def test_compare_that_fails_on_the_last_key_of_a_step_fails(machine: Machine) -> None:
    machine.apply(put(b"a", b"other"), put(b"b", b"v"))
    compare = rpc_pb2.Compare(key=b"a", range_end=b"c", target=rpc_pb2.Compare.VALUE, value=b"v")
    write = rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=b"failed"))
    machine.apply(txn(rpc_pb2.TxnRequest(compare=[compare], failure=[write])))
    assert machine.read(b"failed").count == 1


def test_merged_spans_cover_every_changed_key(machine: Machine) -> None:
    """Otherwise a watcher would miss an event."""
    keys = [b"%03d" % number for number in reversed(range(MAX_SPANS + 5))]
    machine.apply(put(b"x"), put(b"y"))
    steps = machine.applier.apply([machine.entry(delete(b"x", b"z"), *map(put, keys))], Policy(0)).long_entry
    assert steps is not None
    spans = run_to_end(steps).spans
    assert len(spans) <= MAX_SPANS
    assert all(any(first <= key <= last for first, last in spans) for key in (*keys, b"x", b"y"))


def test_long_entry_that_fails_cannot_be_committed(machine: Machine) -> None:
    machine.apply(*map(put, KEYS))
    steps = machine.applier.apply([machine.entry(delete(b"a", b"z"))], Policy(0)).long_entry
    assert steps is not None
    for _ in range(3):
        next(steps)
    with pytest.raises(OSError, match="broken disk"):
        steps.throw(OSError("broken disk"))
    with pytest.raises(BackendError):
        machine.backend.commit()
