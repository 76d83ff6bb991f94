"""Sorting in runs gives the same result as one sort of everything."""

from __future__ import annotations

import sys
from collections import deque

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.state.mvcc import scan as scan_module
from raftkv.state.mvcc import sort as module
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.sort import KV_OVERHEAD_BYTES, Backwards, Ordering, SortedRuns
from tests.support.examples import examples
from tests.unit.state.mvcc.support import Disk, response

RUNS = st.lists(st.lists(st.integers(0, 5), max_size=6), max_size=6)


def fill(order: Ordering, runs: list[list[int]]) -> list[tuple[int, bytes]]:
    """Adds items of different lengths that contain their position in the scan."""
    everything = []
    for run in runs:
        for value in run:
            encoded_kv = b"%d" % len(everything) + b"x" * value
            order.add(value, encoded_kv)
            everything.append((value, encoded_kv))
        order.end_run()
    return everything


@pytest.mark.sources
@settings(max_examples=examples(300))
@given(RUNS, st.booleans(), st.integers(0, 9), st.sampled_from([0, 4, 10_000]))
def test_merged_runs_equal_a_single_sort(runs: list[list[int]], descend: bool, limit: int, max_best: int) -> None:
    """RNG-06, RNG-11: equal values stay in the order of the keys, in both directions."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "MAX_BEST", max_best)
        order = SortedRuns(descend, limit)
        everything = fill(order, runs)
    wanted = [encoded_kv for _, encoded_kv in sorted(everything, key=lambda each: each[0], reverse=descend)]
    assert order.found == len(everything)
    assert order.kept == (min(limit, order.found) if 0 < limit <= max_best else order.found)
    if order.kept == order.found:
        assert order.held_bytes == sum(KV_OVERHEAD_BYTES + len(encoded_kv) for encoded_kv in wanted)
    assert list(order.encoded_kvs()) == wanted[: limit or None]


@settings(max_examples=examples(300))
@given(RUNS, st.integers(0, 9))
def test_descending_key_order(runs: list[list[int]], limit: int) -> None:
    """RNG-06, RNG-11: no more is kept than the limit and one run."""
    order = Backwards(limit)
    everything = fill(order, runs)
    assert order.found == len(everything)
    assert order.kept <= (limit + max(map(len, runs)) if limit and runs else order.found)
    assert order.held_bytes == sum(
        KV_OVERHEAD_BYTES + len(encoded_kv) for _, encoded_kv in everything[order.found - order.kept :]
    )
    assert list(order.encoded_kvs()) == [encoded_kv for _, encoded_kv in reversed(everything)][: limit or None]


def test_returned_items_are_released() -> None:
    """So a large response is not in memory twice while it is joined."""
    for order in (SortedRuns(False, 0), Backwards(0)):
        everything = fill(order, [[1, 2], [3], [0]])
        encoded_kv = everything[0][1]
        del everything[:]
        before = sys.getrefcount(encoded_kv)
        deque(order.encoded_kvs(), maxlen=0)
        assert sys.getrefcount(encoded_kv) == before - 1


@pytest.mark.parametrize(
    "options", [{"sort_target": 3, "sort_order": 2}, {"sort_target": 4}, {"sort_order": 2}], ids=str
)
@pytest.mark.parametrize("limit", [0, 3, 40])
def test_chunks_of_a_sorted_range_are_bounded(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, options: dict[str, int], limit: int
) -> None:
    monkeypatch.setattr(scan_module, "KEYS_PER_STEP", 8)
    for number in range(100):
        disk.put(b"k%02d" % (number * 37 % 100), b"%d" % (number * 53 % 100))
    query = RangeQuery(b"k", b"l", limit=limit, **options)
    with disk.read() as txn:
        whole = response(disk.store.range(txn, query))
        scan = disk.store.scan(txn, query)
        for _ in scan.steps():
            assert scan.held_bytes == 0 or scan.expected_bytes >= scan.held_bytes
        chunks = list(scan.chunks())
    parsed = [type(whole).FromString(chunk) for chunk in chunks]
    assert all(len(each.kvs) <= 8 for each in parsed)
    assert [kv for each in parsed for kv in each.kvs] == list(whole.kvs)
    assert (parsed[-1].count, parsed[-1].more) == (whole.count, whole.more) == (100, limit > 0)


def test_small_limit_needs_little_memory(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    """The estimate is small too, so such a range does not wait for memory (docs/reference/limits.md)."""
    monkeypatch.setattr(scan_module, "KEYS_PER_STEP", 8)
    for number in range(200):
        disk.put(b"k%03d" % number, bytes(1000))
    for options in ({"sort_target": 2, "sort_order": 1}, {"sort_order": 2}):
        query = RangeQuery(b"k", b"l", limit=1, **options)
        with disk.read() as txn:
            scan = disk.store.scan(txn, query)
            for _ in scan.steps():
                assert scan.held_bytes < 20_000
                assert scan.expected_bytes < 20_000
            assert len(response(scan.result()).kvs) == 1
