"""Corner cases of the store that test_model.py rarely or never reaches."""

from __future__ import annotations

import pytest

from raftkv.pb import rpc_pb2
from raftkv.state.mvcc.codec import parse_event
from raftkv.state.mvcc.errors import CompactedError, FutureRevisionError, KeyNotFoundError
from raftkv.state.mvcc.query import CREATE, DESCEND, KEY, MOD, NONE, VERSION, Filters, RangeQuery
from tests.support.store_writes import delete_range
from tests.unit.state.mvcc.support import Disk, response, run

A_TO_Z = (b"a", b"z")


def put_all(disk: Disk, keys: str) -> None:
    for key in keys:
        disk.put(key.encode())


# --- revisions ---


def test_kv10_the_revision_survives_a_restart_after_its_tombstone_was_compacted(disk: Disk) -> None:
    disk.put(b"k")
    disk.delete(b"k")
    disk.put(b"l")
    disk.delete(b"l")
    disk.compact(4)
    disk.compact(5)
    disk.put(b"m")
    disk.delete(b"m")
    disk.compact(7)
    assert disk.load().current_revision == 7
    assert [revision.hex()[:16] for revision, _ in disk.events()] == [f"{7:016x}"]


# --- Range ---


def test_rng04_readable_revisions(disk: Disk) -> None:
    put_all(disk, "abc")
    disk.compact(3)
    assert disk.keys(*A_TO_Z, revision=3) == [b"a", b"b"]
    assert disk.keys(*A_TO_Z, revision=-5) == [b"a", b"b", b"c"]
    with pytest.raises(CompactedError) as compacted:
        disk.range(*A_TO_Z, revision=2)
    assert "3 is the oldest" in str(compacted.value)
    with pytest.raises(FutureRevisionError) as future:
        disk.range(*A_TO_Z, revision=5)
    assert "4 is the newest" in str(future.value)


def test_rng07_and_rng08_count(disk: Disk) -> None:
    put_all(disk, "abcde")
    filtered = disk.range(*A_TO_Z, limit=1, filters=Filters(4, 0, 0, 0))
    assert (len(filtered.kvs), filtered.count, filtered.more) == (1, 5, True)
    assert disk.range(*A_TO_Z, count_only=True, limit=2) == rpc_pb2.RangeResponse(count=5)
    assert disk.range(b"c", count_only=True) == rpc_pb2.RangeResponse(count=1)


def test_rng15_implicit_order_applies_the_limit_before_sorting(disk: Disk) -> None:
    put_all(disk, "cba")
    implicit = disk.range(*A_TO_Z, sort_target=MOD, limit=1)
    assert ([kv.key for kv in implicit.kvs], implicit.more, implicit.count) == ([b"b"], True, 3)
    explicit = disk.keys(*A_TO_Z, sort_target=MOD, sort_order=1, limit=1)
    assert explicit == [b"c"]
    filtered = disk.keys(*A_TO_Z, sort_target=MOD, limit=1, filters=Filters(1, 0, 0, 0))
    assert filtered == [b"c"]


def test_sorting_with_a_limit(disk: Disk) -> None:
    put_all(disk, "bacdc")
    assert disk.keys(*A_TO_Z, sort_target=CREATE, sort_order=NONE, limit=10) == [b"b", b"a", b"c", b"d"]
    newest = disk.range(*A_TO_Z, sort_target=MOD, sort_order=DESCEND, limit=1)
    assert ([kv.key for kv in newest.kvs], newest.more, newest.count) == ([b"c"], True, 4)
    last = disk.range(*A_TO_Z, sort_target=KEY, sort_order=DESCEND, limit=1)
    assert ([kv.key for kv in last.kvs], last.more) == ([b"d"], True)
    assert disk.keys(*A_TO_Z, sort_target=VERSION, sort_order=DESCEND)[0] == b"c"


# --- Put and DeleteRange ---


def test_put03_and_put07_keeping_value_or_lease(disk: Disk) -> None:
    with disk.batch() as writer:
        writer.begin()
        with pytest.raises(KeyNotFoundError):
            writer.put_with(b"k", None, 0)
        assert writer.end() == 1
        for value, lease in ((b"one", 7), (b"two", None), (None, None), (None, 0)):
            writer.begin()
            writer.put_with(b"k", value, lease)
            writer.end()
    history = [parse_event(event) for _, event in disk.events()]
    assert [(s.value, s.lease, s.version) for s in history] == [
        (b"one", 7, 1),
        (b"two", 7, 2),
        (b"two", 7, 3),
        (b"two", 0, 4),
    ]
    assert writer.lease_moves == [(b"k", 0, 7), (b"k", 7, 0)]


# --- Txn ---


def test_txn41_and_txn51_a_request_reads_its_own_writes_at_its_own_revision(disk: Disk) -> None:
    disk.put(b"a", b"old")
    with disk.batch() as writer:
        writer.begin()
        before = run(writer.scan(RangeQuery(*A_TO_Z)))
        assert (before.revision, writer.revision) == (2, 2)
        writer.put(b"a", b"new")
        writer.put(b"b", b"new")
        during = run(writer.scan(RangeQuery(*A_TO_Z)))
        assert (during.revision, writer.revision) == (3, 3)
        assert [kv.value for kv in response(during).kvs] == [b"new", b"new"]
        in_the_past = run(writer.scan(RangeQuery(*A_TO_Z, revision=2)))
        assert [kv.value for kv in response(in_the_past).kvs] == [b"old"]
        assert response(run(writer.scan(RangeQuery(*A_TO_Z, revision=2, count_only=True)))).count == 1
        assert [state.key for state in writer.states(*A_TO_Z)] == [b"a", b"b"]
        assert writer.end() == 3


def test_txn44_uncommitted_revision_is_in_the_future(disk: Disk) -> None:
    with disk.batch() as writer:
        writer.begin()
        writer.put(b"a", b"")
        with pytest.raises(FutureRevisionError):
            run(writer.scan(RangeQuery(b"a", revision=2)))
        writer.end()


@pytest.mark.parametrize("shrink", ["delete", "put"])
def test_removed_large_value_frees_its_pages(disk: Disk, shrink: str) -> None:
    """PY-31: also when it was written and removed between two commits."""
    with disk.batch() as writer:
        for number in range(20):
            writer.begin()
            writer.put(b"%d" % number, bytes(100_000))
            writer.put(b"%d" % number, bytes(99_000))
            writer.end()
        writer.begin()
        if shrink == "delete":
            delete_range(writer, b"0", b"99")
        else:
            for number in range(20):
                writer.put(b"%d" % number, b"small")
        writer.end()
    disk.compact(disk.store.current_revision)
    with disk.read() as txn:
        pages = [txn.stat(table.db)["overflow_pages"] for table in (disk.tables.current, disk.tables.events)]
    assert pages == [0, 0]
    assert disk.problems() == []
