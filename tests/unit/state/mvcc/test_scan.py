"""Long reads in steps: limited in size, continued in another transaction, and not disturbed by writes."""

from __future__ import annotations

import itertools
from collections.abc import Iterator
from typing import Any

import pytest

from raftkv.state.mvcc import blocks, chunk_reader, pages, range_cache
from raftkv.state.mvcc import scan as scan_module
from raftkv.state.mvcc.query import DESCEND, VALUE, Filters, RangeQuery
from tests.unit.state.mvcc.support import Disk, response


def fill(disk: Disk, count: int, value: bytes = b"v") -> None:
    with disk.batch() as writer:
        for number in range(count):
            writer.begin()
            writer.put(b"k%04d" % number, value)
            writer.end()


def steps(disk: Disk, query: RangeQuery) -> int:
    with disk.read() as txn:
        scan = disk.store.scan(txn, query)
        taken = 1
        for _ in scan.steps():
            taken += 1
        return taken


def test_step_is_bounded_in_keys(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(disk, 100)
    monkeypatch.setattr(scan_module, "KEYS_PER_STEP", 10)
    for options in ({}, {"keys_only": True}, {"sort_target": 3, "sort_order": 2}, {"count_only": True}):
        assert steps(disk, RangeQuery(b"k", b"l", **options)) >= 10


@pytest.mark.sources
@pytest.mark.parametrize(
    "options", [{}, {"limit": 15}, {"keys_only": True}, {"count_only": True}, {"count_only": True, "revision": 11}]
)
def test_step_ends_when_it_has_waited_for_the_disk(disk: Disk, monkeypatch, options) -> None:
    fill(disk, 20)
    query = RangeQuery(b"k", b"l", **options)
    monkeypatch.setattr("raftkv.steps.COLD_STEP_S", -1.0)
    with monkeypatch.context() as cold, disk.read() as txn:
        cold.setattr("raftkv.steps.has_waited_for_disk", lambda: True)
        scan = disk.store.scan(txn, query)
        assert len(list(scan.steps())) >= 15
    assert steps(disk, query) == 1
    with disk.read() as txn:
        assert scan.result() == disk.store.range(txn, query)


@pytest.mark.sources
def test_a_slow_step_does_not_ask_the_kernel_for_every_key(disk: Disk, monkeypatch) -> None:
    fill(disk, 100)
    ticks, asked = itertools.count(), []
    monkeypatch.setattr("raftkv.steps.perf_counter", lambda: next(ticks) * 0.00031)
    monkeypatch.setattr("raftkv.steps.has_waited_for_disk", lambda: asked.append(None))
    assert steps(disk, RangeQuery(b"k", b"l")) == 1
    assert len(asked) == 10


@pytest.mark.sources
def test_step_is_bounded_in_bytes(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(disk, 20, b"v" * 1000)
    monkeypatch.setattr(scan_module, "BYTES_PER_STEP", 5000)
    assert 4 <= steps(disk, RangeQuery(b"k", b"l")) <= 6


@pytest.mark.sources
@pytest.mark.parametrize(
    "options",
    [
        {"filters": Filters(1 << 40, 0, 0, 0)},
        {"keys_only": True},
        {"count_only": True},
        {"limit": 1},
        {"keys_only": True, "sort_target": VALUE, "sort_order": DESCEND},
    ],
)
def test_values_that_are_read_and_not_returned_count_too(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, options: dict[str, Any]
) -> None:
    """They are read to find out whether a key existed at an old revision, and what it was like."""
    fill(disk, 20, b"v" * 1000)
    revision = disk.store.current_revision
    for _ in range(3):
        fill(disk, 20)
    monkeypatch.setattr(scan_module, "BYTES_PER_STEP", 5000)
    monkeypatch.setattr(scan_module, "FEW_EVENTS", 0)
    assert 4 <= steps(disk, RangeQuery(b"k", b"l", revision=revision, **options)) <= 6


def test_tombstones_and_older_revisions_count_as_work(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    fill(disk, 100)
    revision = disk.delete(b"k0020", b"l")
    monkeypatch.setattr(scan_module, "KEYS_PER_STEP", 10)
    assert steps(disk, RangeQuery(b"k", b"l")) >= 10
    disk.store.range_cache.clear()
    assert steps(disk, RangeQuery(b"k", b"l", revision=revision - 1)) >= 10


@pytest.mark.sources
def test_tombstones_between_cached_keys_count_as_work(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    """Those of blocks that are not sparse."""
    monkeypatch.setattr(blocks, "SPARSE", 100)
    monkeypatch.setattr(range_cache, "MIN_RUN_BYTES", 1)
    passed = 0

    def walk(*args: Any) -> Iterator[tuple[bytes, bytes]]:
        nonlocal passed
        for entry in walk_live(*args):
            passed += 1
            yield entry

    walk_live = scan_module.walk_live
    for module in (scan_module, pages):
        monkeypatch.setattr(module, "KEYS_PER_STEP", 10)
    for module in (scan_module, chunk_reader):
        monkeypatch.setattr(module, "walk_live", walk)
    fill(disk, 300)
    for number in range(0, 300, 15):
        disk.delete(b"k%04d" % number, b"k%04d" % (number + 14))
    query = RangeQuery(b"k", b"l")
    assert steps(disk, query) == 31
    assert len(disk.store.range_cache) == 20
    passed = 0
    taken = steps(disk, query)
    assert 0 < passed <= 10 * taken
    with disk.read() as txn:
        whole = disk.store.pages(query)
        while not whole.done:
            passed = 0
            whole.next(txn).finish_parts()
            assert passed <= 10
    assert whole.returned == 20


def test_scan_continues_in_another_transaction_of_the_same_snapshot(
    disk: Disk, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(disk, 30)
    monkeypatch.setattr(scan_module, "KEYS_PER_STEP", 10)
    first = disk.read()
    scan = disk.store.scan(first, RangeQuery(b"k", b"l"))
    scanning = scan.steps()
    next(scanning)
    pinned = disk.env.begin()
    scan.txn = pinned
    first.abort()
    revision = disk.delete(b"k", b"l")
    for _ in scanning:
        pass
    result = scan.result()
    assert len(response(result).kvs) == 30
    assert result.revision == revision - 1
    pinned.abort()
