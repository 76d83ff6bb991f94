"""A later page of a list takes its count from an earlier one."""

from __future__ import annotations

import random

import pytest

from raftkv.state.mvcc import scan
from raftkv.state.mvcc.list_counts import MAX_KEY_BYTES, MAX_LISTS, ListCounts
from raftkv.state.mvcc.query import Filters, RangeQuery
from tests.unit.state.mvcc.support import response, run
from tests.unit.state.mvcc.test_scan import fill, steps

OPTIONS = ({}, {"keys_only": True}, {"count_only": True}, {"filters": Filters(30, 0, 0, 0)}, {"sort_target": 3})


@pytest.mark.parametrize("seed", range(5))
def test_counts_are_exact_in_any_order_of_pages_and_writes(disk, monkeypatch, seed):
    monkeypatch.setattr(scan, "KEYS_PER_STEP", (3, 2000)[seed % 2])
    rng = random.Random(seed)
    fill(disk, 60)
    keys = [b"k%04d" % number for number in range(80)]
    live, states = set(keys[:60]), {}
    for turn in range(400):
        key = rng.choice(keys)
        if rng.random() < 0.5:
            disk.put(key)
            live.add(key)
        else:
            disk.delete(key)
            live.discard(key)
        if turn % 100 == 0:
            states[disk.store.current_revision] = set(live)
        if turn == 250:
            del states[min(states)]
            disk.compact(min(states))
        revision, end = rng.choice(list(states)), rng.choice((b"k0050", b"\x00"))
        start = rng.choice(keys) + rng.choice((b"", b"\x00"))
        page = disk.range(start, end, revision=revision, limit=rng.randint(1, 9), **rng.choice(OPTIONS))
        assert page.count == sum(start <= each and (end == b"\x00" or each < end) for each in states[revision])


@pytest.mark.parametrize("skipped", [0, 2], ids=["the next page", "after pages from other members"])
def test_a_later_page_does_not_read_the_events_since_the_first(disk, monkeypatch, skipped):
    monkeypatch.setattr(scan, "KEYS_PER_STEP", 20)
    fill(disk, 500)
    first = disk.range(b"k", b"l", limit=5)
    revision = disk.store.current_revision
    fill(disk, 500, b"new")
    later = RangeQuery(b"k%04d\x00" % (4 + 5 * skipped), b"l", limit=5, revision=revision)
    assert first.count == 500
    assert steps(disk, later) == 1
    disk.store.list_counts.clear()
    assert steps(disk, later) > 20


def test_a_count_inside_a_transaction_is_not_remembered(disk):
    fill(disk, 10)
    with disk.batch() as writer:
        writer.begin()
        writer.put(b"k1", b"v")
        assert response(run(writer.scan(RangeQuery(b"k", b"l", limit=1)))).count == 11
        writer.put(b"k2", b"v")
        revision = writer.end()
    disk.put(b"other")
    assert disk.range(b"k", b"l", limit=1, revision=revision).count == 12


def test_memory_is_bounded():
    counts = ListCounts()
    for revision in range(MAX_LISTS + 1):
        counts.note(revision, b"a", None, 7)
    counts.note(1, b"a", bytes(MAX_KEY_BYTES), 7)
    assert (counts.find(0, None), counts.find(1, None)) == (None, (b"a", 7))
    assert counts.find(1, bytes(MAX_KEY_BYTES)) is None
