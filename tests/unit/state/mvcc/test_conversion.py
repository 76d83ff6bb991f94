"""A store of format 1 is converted to the present format while it is in use, with interruptions at any step."""

import random
from collections.abc import Iterator

import pytest

from raftkv.state.apply.store_hash import hash_store
from raftkv.state.mvcc import Store, compression, conversion
from raftkv.steps import run_to_end
from raftkv.storage.backend.schema import CURRENT_HEADER_BYTES, REVISION_BYTES, Meta
from tests.unit.state.mvcc.support import Disk

LONG_KEY = b"/registry/" + b"long/" * 300
TEXT = b'{"kind": "Pod", "status": "Running"}, '


def write_some(disk: Disk, seed: int, requests: int = 200) -> None:
    rng = random.Random(seed)
    keys = [b"/registry/pods/%03d" % number for number in range(60)] + [LONG_KEY, LONG_KEY + b"x", LONG_KEY[:600]]
    for _ in range(requests):
        key = rng.choice(keys)
        if rng.random() < 0.15:
            disk.delete(key)
        elif rng.random() < 0.2:
            disk.put(key, rng.randbytes(rng.choice((0, 10, 1600, 5000))))
        else:
            disk.put(key, TEXT * rng.choice((0, 1, 40, 200)), lease=rng.choice((0, 7)))


def make_format_1(disk: Disk) -> None:
    """Rewrites the store as the first release wrote it: values in `current` too, nothing compressed."""
    tables = disk.tables
    with disk.write() as txn:
        for key, stored in list(txn.cursor(tables.events)):
            txn.put(key, compression.decompress_event(stored), db=tables.events)
        for table in (tables.current, tables.current_ext):
            for key, record in list(txn.cursor(table)):
                if len(record) > CURRENT_HEADER_BYTES:
                    encoded_kv = txn.get(record[:REVISION_BYTES], db=tables.events)
                    txn.put(key, record[:CURRENT_HEADER_BYTES] + encoded_kv, db=table)
        txn.put(Meta.CONVERSION_POSITION, b"\x00", db=tables.meta)
    disk.load()


def tables_of(disk: Disk) -> dict[str, list[tuple[bytes, bytes]]]:
    with disk.read() as txn:
        return {name: list(txn.cursor(table)) for name, table in zip(disk.tables._fields, disk.tables, strict=True)}


def convert_step(disk: Disk) -> bool:
    with disk.write() as txn:
        disk.store.conversion.convert_batch(txn)
        return not disk.store.conversion.pending


@pytest.fixture
def small_steps(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(conversion, "RECORDS_PER_STEP", 7)


@pytest.fixture
def other() -> Iterator[Disk]:
    disk = Disk()
    yield disk
    disk.close()


@pytest.mark.usefixtures("small_steps")
def test_converted_store_equals_one_written_in_the_new_format(disk: Disk, other: Disk) -> None:
    """With writes and restarts between the steps."""
    for each in (disk, other):
        write_some(each, 1)
    make_format_1(disk)
    steps = 0
    while disk.store.conversion.pending:
        assert disk.hash() == other.hash()
        assert disk.range(b"\x00", b"\x00") == other.range(b"\x00", b"\x00")
        convert_step(disk)
        steps += 1
        if steps % 5 == 0:
            disk.load()
            for each in (disk, other):
                write_some(each, steps, requests=10)
    assert steps > 20
    assert tables_of(disk) == tables_of(other)
    assert not disk.problems()


def test_the_checksum_of_the_whole_store_stays_that_of_the_first_release(disk: Disk) -> None:
    """Maintenance.Hash. Members of both releases, and those that still convert their stores, return the same hash."""
    write_some(disk, 5)
    converted = checksum(disk)
    make_format_1(disk)
    assert checksum(disk) == converted


def checksum(disk: Disk) -> int:
    with disk.read() as txn:
        return run_to_end(hash_store(txn, disk.tables))


@pytest.mark.usefixtures("small_steps")
def test_an_aborted_step_is_done_again(disk: Disk) -> None:
    write_some(disk, 2)
    expected = tables_of(disk)
    make_format_1(disk)
    while disk.store.conversion.pending:
        txn = disk.write()
        disk.store.conversion.convert_batch(txn)
        txn.abort()
        disk.load()
        convert_step(disk)
    assert tables_of(disk) == expected


def test_a_store_that_compresses_nothing_keeps_its_events(disk: Disk) -> None:
    write_some(disk, 3)
    make_format_1(disk)
    before = disk.events()
    disk.store = Store(disk.tables, compress=False)
    with disk.read() as txn:
        disk.store.load(txn)
    while not convert_step(disk):
        pass
    assert disk.events() == before
    assert not disk.problems()


def test_compaction_and_conversion_can_interleave(disk: Disk, other: Disk) -> None:
    for each in (disk, other):
        write_some(each, 4)
        each.compact(100, finish=False)
    make_format_1(disk)
    while disk.store.conversion.pending:
        convert_step(disk)
        disk.compact_step(10)
    for each in (disk, other):
        while not each.compact_step():
            pass
    assert tables_of(disk) == tables_of(other)
