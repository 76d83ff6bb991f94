"""Steps are limited by size: a few huge keys or values take as many steps as many small ones."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.pb import rpc_pb2
from raftkv.prefix_tree import PrefixTree
from raftkv.state.apply import txn as transactions
from raftkv.state.apply.applier import Policy
from raftkv.state.apply.errors import TooManyRanges
from raftkv.state.apply.growth import batch_growth
from raftkv.state.apply.read_only_txn import ReadOnlyTxn
from raftkv.state.apply.response_size import ResponseSize
from raftkv.state.mvcc import blocks, scan
from raftkv.state.mvcc.children import list_children
from raftkv.state.mvcc.query import DESCEND, VALUE, Filters, RangeQuery
from raftkv.state.mvcc.usage import count_usage
from raftkv.steps import run_to_end
from tests.support.store_check import check
from tests.unit.state.apply.support import Machine, compact, delete, grant, machines, plain, put, revoke, txn
from tests.unit.state.apply.test_determinism import assert_same_state

LONG_KEYS = [b"p/d/%d" % number + bytes(1_000_000) for number in range(4)]
"""Each one is a whole step."""
POLICY = Policy(5000, lambda _batch: 1 << 30)
Op = rpc_pb2.RequestOp
NEVER_CREATED = rpc_pb2.Compare(key=b"p/", range_end=b"p0", target=rpc_pb2.Compare.CREATE, create_revision=0)


@pytest.fixture
def member() -> Iterator[Machine]:
    with machines(1) as (machine,):
        yield machine


@pytest.fixture(scope="module")
def long_keys() -> Iterator[Machine]:
    with machines(1) as (machine,):
        apply(machine, *map(put, LONG_KEYS))
        yield machine


def apply(machine: Machine, *requests: Any) -> None:
    """Reserves disk space first, as a member does."""
    machine.backend.reserve_batch(*batch_growth([machine.entry(*requests)]))
    machine.apply(*requests)


def count(steps: Iterator[Any]) -> int:
    return sum(1 for _ in steps)


@pytest.mark.slow
@pytest.mark.parametrize(
    "options", [{}, {"count_only": True}, {"revision": 1}, {"filters": Filters(100, 0, 0, 0)}, {"keys_only": True}]
)
def test_range_yields_after_each_long_key(long_keys: Machine, options: dict[str, Any]) -> None:
    reading = long_keys.store.scan(long_keys.backend.read(), RangeQuery(b"p/", b"p0", **options))
    assert count(reading.steps()) >= len(LONG_KEYS)


@pytest.mark.slow
def test_other_reads_yield_after_each_long_key(long_keys: Machine) -> None:
    store, read = long_keys.store, long_keys.backend.read
    assert count(list_children(store, read, b"p/", b"", 10)) >= len(LONG_KEYS)
    assert [child.keys for child in run_to_end(list_children(store, read, b"p/", b"", 10))[0]] == [len(LONG_KEYS)]
    assert count(count_usage(read(), store.tables, b"p/", 1, 0, PrefixTree(b"p/", 3, 10, sum))) >= len(LONG_KEYS)
    pages = store.pages(RangeQuery(b"p/", b"p0", revision=1))
    assert (pages.next(read()).size_bytes, pages.done) == (0, False)


def test_short_ranges_of_a_read_only_txn_add_up(member: Machine) -> None:
    apply(member, put(b"p/" + bytes(600_000)))
    counting = Op(request_range=rpc_pb2.RangeRequest(key=b"p/", range_end=b"p0", count_only=True))
    assert (
        count(ReadOnlyTxn(member.store, member.backend.read(), rpc_pb2.TxnRequest(success=6 * [counting])).steps()) == 2
    )


def test_sorted_chunks_are_limited_when_large_values_are_adjacent(
    member: Machine, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(scan, "BYTES_PER_STEP", 10_000)
    apply(member, *(put(b"p/%d" % number, b"z" * 9000 if number % 20 == 0 else b"a") for number in range(200)))
    query = RangeQuery(b"p/", b"p0", sort_target=VALUE, sort_order=DESCEND)
    reading = member.store.scan(member.backend.read(), query)
    run_to_end(reading.steps())
    assert max(map(len, reading.chunks())) < 20_000


def test_compare_yields_between_tombstones(member: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(transactions, "KEYS_PER_STEP", 10)
    apply(member, *(put(b"p/%d" % number) for number in range(50)), delete(b"p/", b"p0"))
    apply(member, *(put(b"q/%d" % number) for number in range(50)))  # or the block would be skipped
    view, request = (
        transactions.Snapshot(member.store, member.backend.read()),
        rpc_pb2.TxnRequest(compare=[NEVER_CREATED]),
    )
    assert count(transactions.choose(view, request)) == 1 + 5  # the overhead of the walk fills such a small step
    assert run_to_end(transactions.choose(view, request)).succeeded


@pytest.mark.slow
def test_compaction_removes_one_long_key_per_step(member: Machine) -> None:
    apply(member, *map(put, LONG_KEYS[:2]), delete(b"p/", b"p0"), put(b"k"))
    apply(member, compact(member.store.current_revision))
    steps = 0
    while member.store.compaction.pending:
        member.store.compaction.remove_batch(member.backend.begin_write())
        steps += 1
    assert steps >= 4


def test_split_that_stops_early_keeps_the_counters_right(member: Machine, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(blocks, "MAX_SPLIT_CHUNKS", 100)
    apply(member, *(put(b"p/%03d" % number + bytes(600)) for number in range(700)), delete(b"p/650", b"p0"))
    member.backend.commit()
    assert member.store.blocks.entries[-1] == 600
    apply(member, put(b"q"))
    member.backend.commit()
    assert member.store.blocks.entries[-1] == 501
    assert check(member.backend.read(), member.store) == []


BIG_VALUES = [put(b"p/%d" % number, bytes(1_200_000)) for number in range(10)]
SMALL_VALUES = [put(b"q/%d" % number) for number in range(500)]
GETS = [Op(request_range=rpc_pb2.RangeRequest(key=b"p/%d" % number)) for number in range(10)]
EVERY_P = {"key": b"p/", "range_end": b"p0"}
PUTS = [Op(request_put=rpc_pb2.PutRequest(key=b"p/%d" % number, prev_kv=True)) for number in range(10)]


@pytest.mark.slow
@pytest.mark.parametrize(
    ("before", "write"),
    [
        pytest.param([put(key) for key in LONG_KEYS], delete(b"p/", b"p0"), id="delete long keys"),
        pytest.param(
            [grant(1), *(put(bytes(600) + key, lease=1) for key in LONG_KEYS)], revoke(1), id="revoke long keys"
        ),
        pytest.param(
            [*map(put, LONG_KEYS), delete(b"p/", b"p0"), put(b"q")],
            txn(rpc_pb2.TxnRequest(compare=[NEVER_CREATED])),
            id="compare deleted long keys",
        ),
        *(
            pytest.param(
                [*map(put, LONG_KEYS), delete(b"p/", b"p0")],
                txn(rpc_pb2.TxnRequest(success=[{"request_put": {"key": b"p" * 500}}, {name: EVERY_P}])),
                id=f"{name} of deleted long keys, which a put keeps from being skipped",
            )
            for name in ("request_range", "request_delete_range")
        ),
        pytest.param([*BIG_VALUES, *SMALL_VALUES], delete(b"p/", b"p0", prev_kv=True), id="previous values of a range"),
        pytest.param(BIG_VALUES, txn(rpc_pb2.TxnRequest(success=PUTS)), id="previous values of puts"),
        pytest.param(BIG_VALUES, txn(rpc_pb2.TxnRequest(success=GETS)), id="single keys"),
    ],
)
def test_large_write_runs_in_steps_with_the_same_result(before: list[Any], write: Any) -> None:
    with machines(2) as (in_steps, at_once):
        for machine in (in_steps, at_once):
            apply(machine, *before)
        entry = at_once.entry(write)
        expected = at_once.applier.apply([entry], POLICY._replace(max_work=None)).applied
        long_entry = in_steps.applier.apply([entry], POLICY).long_entry
        assert long_entry is not None
        for _ in range(4):
            next(long_entry)
        assert plain([run_to_end(long_entry).applied]) == plain(expected)
        assert_same_state(in_steps, at_once)


@pytest.mark.parametrize("limits", [(500, 10_000), (10_000, 1500)], ids=["repeated", "total"])
def test_ranges_without_an_end_count_against_both_limits(member: Machine, limits: tuple[int, int]) -> None:
    member.apply(put(b"k", bytes(1000)))
    read = Op(request_range=rpc_pb2.RangeRequest(key=b"a", range_end=b"\0"))
    size = ResponseSize(member.store, member.backend.read, *limits)
    assert run_to_end(size.of_txn(rpc_pb2.TxnRequest(success=[read]))) >= 1000
    with pytest.raises(TooManyRanges):
        run_to_end(size.of_txn(rpc_pb2.TxnRequest(success=[read, read])))


@pytest.mark.slow
@pytest.mark.parametrize(
    ("options", "count", "is_long"),
    [
        ({"sort_target": "CREATE"}, 1, False),
        ({"sort_target": "CREATE"}, 5, True),
        ({"sort_target": "CREATE", "limit": 2}, 1, True),
        ({"sort_target": "VALUE"}, 1, True),
    ],
)
def test_the_owner_of_a_lock_is_charged_for_one_value(member: Machine, options, count, is_long) -> None:
    apply(member, *BIG_VALUES)
    owner = {"request_range": {"key": b"p/", "range_end": b"p0", "limit": 1, "sort_order": "ASCEND", **options}}
    entry = member.entry(txn(rpc_pb2.TxnRequest(success=[owner] * count)))
    long_entry = member.applier.apply([entry], POLICY).long_entry
    assert (long_entry is not None) == is_long
    if long_entry is not None:
        run_to_end(long_entry)
