"""Keys of any length: their order, their longest length, and complete removal."""

from __future__ import annotations

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.state.mvcc.userkeys import delete_record, get_record, put_record, walk
from raftkv.storage.backend.errors import SchemaError
from raftkv.storage.backend.schema import KEY_CHUNK, LONGER
from tests.support.call_count import calls_during
from tests.support.examples import examples
from tests.unit.state.mvcc.support import Disk

RECORD = b"r" * 36

# Chunks chosen so that keys share whole chunks, end exactly at a chunk, and differ in the byte after one.
chunk = st.sampled_from([b"\x00", b"\xff", b"c" * 479, b"c" * 480, b"c" * 481, b"\x00" * 480, b"\xff" * 480])
some_key = st.lists(chunk, min_size=1, max_size=4).map(b"".join)


@settings(max_examples=examples(60))
@given(st.lists(some_key, max_size=12, unique=True), some_key, some_key, st.data())
def test_walk_yields_the_interval_in_order(keys: list[bytes], start: bytes, end: bytes, data: st.DataObject) -> None:
    disk = Disk()
    try:
        with disk.write() as txn:
            for key in keys:
                put_record(txn, disk.tables, key, RECORD)
            for low, high in ((start, end), (b"", end), (start, None), (b"", None)):
                expected = sorted(key for key in keys if key >= low and (high is None or key < high))
                assert [key for key, _ in walk(txn, disk.tables, low, high)] == expected
            gone = data.draw(st.sets(st.sampled_from(keys))) if keys else set()
            for key in gone:
                delete_record(txn, disk.tables, key)
            assert [key for key, _ in walk(txn, disk.tables, b"", None)] == sorted(set(keys) - gone)
            for key in keys:
                assert get_record(txn, disk.tables, key) == (None if key in gone else RECORD)
    finally:
        disk.close()


@pytest.mark.slow
def test_the_longest_key_a_request_can_carry(disk: Disk) -> None:
    """LIM-08: only the request size limits the length of a key."""
    longest = b"k" * 1_500_000
    disk.put(longest, b"1")
    disk.put(longest[:-1], b"2")
    disk.put(b"l", b"3")
    assert [kv.value for kv in disk.range(b"k", b"m").kvs] == [b"2", b"1", b"3"]
    assert disk.range(longest).kvs[0].version == 1
    assert disk.range(longest[:-1], longest).count == 1
    assert disk.keys(longest + b"\x00", b"m") == [b"l"]
    assert disk.problems() == []
    disk.delete(b"k", b"l")
    disk.put(b"l", b"4")
    disk.compact(6)
    with disk.read() as txn:
        assert disk.tables.current_ext.count(txn) == 0
        assert disk.tables.current.count(txn) == 1


def test_a_chunk_of_a_long_key_costs_about_as_much_as_a_short_key(disk: Disk) -> None:
    """The work budget counts them alike, and the longest key is never split over steps."""
    count = 1000

    def costs(keys: list[bytes], start: bytes, end: bytes) -> tuple[int, int]:
        with disk.write() as txn:
            writing = calls_during(lambda: [put_record(txn, disk.tables, key, RECORD) for key in keys])
            return writing, calls_during(lambda: list(walk(txn, disk.tables, start, end)))

    short_write, short_walk = costs([b"a%04d" % number for number in range(count)], b"a", b"b")
    long_write, long_walk = costs([b"k" * KEY_CHUNK * count], b"k", b"l")
    assert long_write < 1.2 * short_write
    assert long_walk < 2 * short_walk
    after = b"k" * KEY_CHUNK * count + b"\x00"
    assert costs([], after, b"l")[1] < 2.5 * short_walk


def test_branch_is_removed_only_with_its_last_key(disk: Disk) -> None:
    chunk = b"c" * KEY_CHUNK
    with disk.write() as txn:
        for key in (chunk, chunk + b"1", chunk + b"2", chunk * 2 + b"3"):
            put_record(txn, disk.tables, key, RECORD)
        delete_record(txn, disk.tables, chunk * 2 + b"3")
        delete_record(txn, disk.tables, chunk + b"2")
        assert disk.tables.current_ext.count(txn) == 1
        delete_record(txn, disk.tables, chunk + b"1")
        assert disk.tables.current_ext.count(txn) == 0
        assert [key for key, _ in disk.tables.current.items(txn)] == [chunk]


def test_deleting_a_missing_key_changes_nothing(disk: Disk) -> None:
    disk.put(b"c" * 500)
    with disk.write() as txn:
        for key in (b"x", b"x" * 500, b"c" * 499, b"c" * 1500):
            delete_record(txn, disk.tables, key)
            assert get_record(txn, disk.tables, key) is None
    assert disk.problems() == []


def test_a_corrupt_branch_is_rejected(disk: Disk) -> None:
    with disk.write() as txn:
        disk.tables.current.put(txn, b"c" * KEY_CHUNK + LONGER, b"not a node id")
        with pytest.raises(SchemaError):
            get_record(txn, disk.tables, b"c" * 500)
