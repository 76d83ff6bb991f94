"""A range read in pages at one revision equals the same range read in one call."""

from __future__ import annotations

import random

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc import chunk_reader
from raftkv.state.mvcc import pages as pages_module
from raftkv.state.mvcc.errors import CompactedError, FutureRevisionError
from raftkv.state.mvcc.pages import RangePages
from raftkv.state.mvcc.query import RangeQuery
from tests.unit.state.mvcc.support import Disk

LONG = b"k" * 1200
"""Keys with this prefix are split into nodes."""


def chunk(disk: Disk, pages: RangePages) -> bytes:
    with disk.read() as txn:
        return b"".join(map(b"".join, pages.next(txn).finish_parts()))


def rest(disk: Disk, pages: RangePages) -> int:
    with disk.read() as txn:
        return disk.store.range(txn, pages.rest()).total


def change_at_random(disk: Disk, rng: random.Random) -> None:
    key = rng.choice((b"k%02d" % rng.randrange(40), LONG + b"%02d" % rng.randrange(10)))
    if rng.random() < 0.3:
        disk.delete(key)
    else:
        disk.put(key, b"%d" % rng.randrange(1000), lease=rng.randrange(3))


QUERIES = (
    {},
    {"limit": 1},
    {"limit": 7},
    {"limit": 45},
    {"limit": 1000},
    {"keys_only": True},
    {"keys_only": True, "limit": 20},
    {"sort_order": 1, "limit": 11},
)
INTERVALS = ((b"k", b"l"), (b"\x00", b"\x00"), (b"k05", b"k31"), (b"k07", b""), (LONG, LONG + b"\xff"), (b"l", b"k"))


@pytest.mark.parametrize("options", QUERIES, ids=str)
@pytest.mark.parametrize("seed", range(3))
def test_pages_equal_the_range_despite_concurrent_writes(
    disk: Disk, monkeypatch: pytest.MonkeyPatch, options: dict[str, int], seed: int
) -> None:
    """RNG-05, RNG-07, RNG-12: all pages are read at the first page's revision, or at the requested one."""
    monkeypatch.setattr(pages_module, "KEYS_PER_STEP", 4)
    rng = random.Random(seed)
    for _ in range(150):
        change_at_random(disk, rng)
    for interval in INTERVALS:
        for past in (0, 60):
            query = RangeQuery(*interval, revision=past, **options)
            wanted = disk.range(*interval, revision=past, **options)
            pages, body = disk.store.pages(query), b""
            while not pages.done:
                body += chunk(disk, pages)
                change_at_random(disk, rng)
            kvs = rpc_pb2.RangeResponse.FromString(body).kvs
            assert list(kvs) == list(wanted.kvs)
            left = rest(disk, pages) if pages.limit_reached else 0
            assert (pages.returned, pages.returned + left, left > 0) == (len(kvs), wanted.count, wanted.more)


def test_page_is_bounded_in_keys_and_in_bytes(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(30):
        disk.put(b"k%02d" % number, bytes(100))
    disk.delete(b"k00", b"k20")

    def chunks() -> list[int]:
        pages = disk.store.pages(RangeQuery(b"k", b"l"))
        sizes = []
        while not pages.done:
            sizes.append(len(rpc_pb2.RangeResponse.FromString(chunk(disk, pages)).kvs))
        return sizes

    assert chunks() == [10]
    monkeypatch.setattr(pages_module, "BYTES_PER_STEP", 300)
    assert chunks() == [3, 3, 3, 1]
    monkeypatch.setattr(pages_module, "KEYS_PER_STEP", 8)
    disk.store.range_cache.clear()
    assert chunks() == [0, 0, 3, 3, 3, 1]


@pytest.mark.sources
def test_page_ends_when_it_has_waited_for_the_disk(disk: Disk, monkeypatch) -> None:
    for key in (b"a", b"b", b"c"):
        disk.put(key)
    monkeypatch.setattr("raftkv.steps.COLD_STEP_S", -1.0)
    pages = disk.store.pages(RangeQuery(b"a", b"z"))
    with monkeypatch.context() as cold:
        cold.setattr("raftkv.steps.has_waited_for_disk", lambda: True)
        chunk(disk, pages)
    assert pages.returned == 1
    chunk(disk, pages)
    assert (pages.returned, pages.done) == (3, True)


def test_old_values_count_although_only_keys_are_wanted(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(6):
        revision = disk.put(b"k%02d" % number, bytes(100))
    disk.delete(b"k", b"l")
    monkeypatch.setattr(pages_module, "BYTES_PER_STEP", 300)
    pages = disk.store.pages(RangeQuery(b"k", b"l", revision=revision, keys_only=True))
    kvs = rpc_pb2.RangeResponse.FromString(chunk(disk, pages)).kvs
    assert [(kv.key, kv.value) for kv in kvs] == [(b"k00", b""), (b"k01", b""), (b"k02", b"")]


@pytest.mark.sources
def test_second_reader_uses_the_cache(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    for number in range(10):
        disk.put(b"k%02d" % number)
    query = RangeQuery(b"k", b"l")
    first = chunk(disk, disk.store.pages(query))
    monkeypatch.setattr(chunk_reader, "stored_at", None)
    assert chunk(disk, disk.store.pages(query)) == first


def test_a_compaction_may_overtake_the_reader(disk: Disk, monkeypatch: pytest.MonkeyPatch) -> None:
    """CMP-01: a compaction at the reader's own revision does not disturb it."""
    monkeypatch.setattr(pages_module, "KEYS_PER_STEP", 2)
    for number in range(9):
        disk.put(b"k%d" % number)
    pages = disk.store.pages(RangeQuery(b"k", b"l"))
    chunk(disk, pages)
    disk.delete(b"k", b"l")
    disk.compact(pages.revision)
    assert len(rpc_pb2.RangeResponse.FromString(chunk(disk, pages)).kvs) == 2
    disk.compact(pages.revision + 1)
    with pytest.raises(CompactedError):
        chunk(disk, pages)


def test_unreadable_revision_is_rejected_immediately(disk: Disk) -> None:
    """RNG-04."""
    disk.put(b"k")
    disk.put(b"k")
    disk.compact(3)
    with pytest.raises(CompactedError):
        disk.store.pages(RangeQuery(b"k", revision=2))
    with pytest.raises(FutureRevisionError):
        disk.store.pages(RangeQuery(b"k", revision=4))
