"""A defragmentation converts a store of format 1 or 2 to format 3 while it is in use."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random

import pytest

from raftkv.state.apply.store_hash import hash_store
from raftkv.state.mvcc import RangeQuery, Store
from raftkv.steps import run_to_end
from raftkv.storage.backend import Backend, Meta, NoSpaceError, install
from raftkv.storage.backend.header import VERSION_KEY
from raftkv.storage.backend.integrity import check_directory
from raftkv.storage.backend.schema import CURRENT_HEADER_BYTES, REVISION_BYTES, pack_revision, pack_u64
from raftkv.storage.backend.scrub import Scrub
from raftkv.storage.backend.snapshot import defragmentation
from tests.support.store_check import check
from tests.support.store_writes import delete_range, new_writer
from tests.support.tables import make_old_data_file
from tests.unit.storage.backend.support import CRASHED, CrashAt, Stores, checkpoint, content, fill, in_child
from tests.unit.storage.backend.test_defragmentation_rounds import copy_round

pytestmark = pytest.mark.usefixtures("no_waiting")

LONG_KEY = b"/registry/" + b"long/" * 300
KEYS = [*(b"/registry/pods/%03d" % number for number in range(60)), LONG_KEY, LONG_KEY + b"x", LONG_KEY[:600]]
TEXT = b'{"kind": "Pod", "status": "Running"}, '


def create_format_2(directory: Path) -> Path:
    (source := directory.with_name(f"{directory.name}-source")).mkdir()
    install(directory, make_old_data_file(source, 2))
    shutil.rmtree(source)
    return directory


class Replica:
    """Replicas get the same requests if they get the same calls."""

    def __init__(self, stores: Stores, directory: Path) -> None:
        self.stores, self.directory, self.rng = stores, directory, Random(1)
        self.open()

    def open(self) -> None:
        self.backend = self.stores.open(self.directory, map_size_bytes=64 << 20)
        self.store = Store(self.backend.tables, block_entries=8)
        self.store.load(self.backend.read())
        self.backend.before_commit = self.store.flush

    def restart(self) -> None:
        self.stores.close(self.backend)
        self.open()

    def write(self, requests: int) -> None:
        self.backend.reserve(4 << 20)
        rng, txn, tables = self.rng, self.backend.begin_write(), self.backend.tables
        writer = new_writer(self.store, txn)
        for _ in range(requests):
            writer.begin()
            for key in rng.sample(KEYS, rng.choice((1, 1, 3))):
                if rng.random() < 0.2:
                    delete_range(writer, key, rng.choice((b"", b"", key[:-1] + b"\xff")))
                else:
                    writer.put(key, rng.choice((b"", TEXT, TEXT * 200, rng.randbytes(5000))), rng.choice((0, 7)))
            writer.end()
            table, key = rng.choice((tables.leases, tables.members_removed, tables.times)), pack_u64(rng.randrange(9))
            if not table.delete(txn, key):
                table.put(txn, key, rng.randbytes(8))
        writer.finish()
        self.backend.commit()

    def compact(self, max_events: int) -> None:
        txn = self.backend.begin_write()
        self.store.schedule_compaction(txn, max(self.store.compacted_revision + 1, self.store.current_revision - 60))
        self.store.compaction.remove_batch(txn, max_events)
        self.backend.commit()

    def rewrite_as_format_1(self, *, partly_converted: bool) -> None:
        """The first release kept values in `current` too. The second one removed them there in the background."""
        txn, tables = self.backend.begin_write(), self.backend.tables
        for table in (tables.current, tables.current_ext):
            for key, record in list(table.items(txn)):
                if len(record) > CURRENT_HEADER_BYTES and not (partly_converted and key < KEYS[30]):
                    event = tables.events.get(txn, record[:REVISION_BYTES])
                    table.put(txn, key, record[:CURRENT_HEADER_BYTES] + event)
        if partly_converted:
            tables.meta.put(txn, Meta.CONVERSION_POSITION, b"\x00" + KEYS[30])
        else:
            tables.meta.put(txn, VERSION_KEY, pack_u64(1))
        self.restart()

    def responses(self) -> Iterator[object]:
        """Ranges and HashKV at many revisions, the events for a watcher, and Maintenance.Hash."""
        store, txn = self.store, self.backend.read()
        compacted, newest = store.compacted_revision, store.current_revision
        assert check(txn, store) == []
        for revision in (*range(compacted, newest, 9), newest):
            yield store.range(txn, RangeQuery(b"\0", b"\0", revision=revision)).body
            yield run_to_end(store.hash_kv(lambda: txn, revision))[:3]
        yield list(store.tables.events.since(txn, pack_revision(compacted + 1, 0), compacted, newest))
        yield run_to_end(hash_store(txn, store.tables))

    def records(self) -> dict[str, list[tuple[bytes, bytes]]]:
        """Without the block counters, whose boundaries may differ."""
        txn = self.backend.read()
        return {table.name: list(table.items(txn)) for table in self.backend.tables if table.name != "blocks"}


@pytest.mark.slow
@pytest.mark.parametrize("origin", ["format 1", "format 2", "format 2, partly converted from 1"])
def test_converted_store_equals_one_that_always_had_checksums(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, origin: str
) -> None:
    monkeypatch.setattr(defragmentation, "LOOP_COMMIT_BYTES", 128 << 10)
    old, new = both = Replica(stores, create_format_2(tmp_path / "old")), Replica(stores, tmp_path / "new")

    def use_both(requests: int, compacted_events: int) -> None:
        for each in both:
            each.write(requests)
            each.compact(compacted_events)

    old.store.compress = new.store.compress = origin == "format 2"
    use_both(200, 50)
    if origin != "format 2":
        old.rewrite_as_format_1(partly_converted=origin != "format 1")
    old.store.compress = new.store.compress = True
    assert old.backend.version == 2
    assert list(old.responses()) == list(new.responses())

    job = old.backend.begin_defragment(converts=True)
    for compacted_events in (20, 1000, 20):
        for _ in job.steps():
            use_both(1, 1)
        job.sync()
        use_both(25, compacted_events)
        old.backend.advance_defragment(job)
    copy_round(old.backend, job)
    old.backend.finish_defragment(job)
    old.store.rebind(old.backend.tables)

    assert old.backend.version == 3
    assert list(old.responses()) == list(new.responses())
    assert old.records() == new.records()
    use_both(40, 1000)  # now some events know their predecessor, and some do not
    old.restart()
    assert list(old.responses()) == list(new.responses())
    scrub = Scrub(old.backend)
    while not scrub.is_done:
        scrub.step(1 << 20)
    stores.close(old.backend)
    assert check_directory(old.directory).has_checksums


def test_child_process_converts_and_the_event_loop_catches_up(tmp_path: Path, stores: Stores) -> None:
    old = Replica(stores, create_format_2(tmp_path / "old"))
    old.write(100)
    job = old.backend.begin_defragment(converts=True)
    job.run()
    old.write(20)
    copy_round(old.backend, job)
    before = old.records()
    del before["meta"][[key for key, _ in before["meta"]].index(VERSION_KEY)]
    old.backend.finish_defragment(job)
    assert old.records() == before
    stores.close(old.backend)
    assert check_directory(old.directory).has_checksums


def test_ordinary_defragmentation_keeps_the_format(tmp_path: Path, stores: Stores) -> None:
    """Members of the previous release may still need a snapshot."""
    backend = stores.open(create_format_2(tmp_path / "old"))
    fill(backend, {b"k": b"v"})
    job = backend.begin_defragment()
    copy_round(backend, job)
    backend.finish_defragment(job)
    assert (backend.version, content(backend)) == (2, {b"k": b"v"})


def convert(backend: Backend) -> None:
    job = backend.begin_defragment(converts=True)
    try:
        copy_round(backend, job)
    except NoSpaceError:
        backend.abandon_defragment(job)
        raise
    backend.finish_defragment(job)


def test_full_disk_leaves_the_old_store_until_there_is_space(small_disk: Path, stores: Stores) -> None:
    directory = create_format_2(small_disk / "old")
    backend, items = stores.open(directory), {b"%0100d" % number: b"v" for number in range(10_000)}
    fill(backend, items)
    names, filler = set(directory.iterdir()), small_disk / "filler"
    filler.write_bytes(bytes(backend.disk_free_bytes - backend.in_use_bytes // 2))
    with pytest.raises(NoSpaceError, match="not enough disk space"):
        convert(backend)
    assert (backend.version, content(backend), set(directory.iterdir())) == (2, items, names)
    filler.unlink()
    convert(backend)
    assert (backend.version, content(backend)) == (3, items)


def _convert_under_writes(directory: Path, step: int) -> None:
    backend = Stores().open(directory)
    fill(backend, {b"a": b"1"})
    job = backend.begin_defragment(converts=True)
    fill(backend, {b"b": b"2"})
    checkpoint(backend)
    fill(backend, {b"c": b"3"})
    CrashAt(step)
    copy_round(backend, job)
    copy_round(backend, job)
    backend.finish_defragment(job)


@pytest.mark.slow
def test_crash_at_any_step_leaves_the_old_store_or_the_converted_one(tmp_path: Path, stores: Stores) -> None:
    """The WAL has the entries after the old store's checkpoint. The next attempt succeeds."""
    found: list[tuple[int, bytes]] = []
    directory = tmp_path / "snap"
    while (status := in_child(partial(_convert_under_writes, create_format_2(directory), len(found)))) == CRASHED:
        version = check_directory(directory).version
        backend = stores.open(directory)
        assert backend.version == version
        recovered = content(backend)
        found.append((version, b"".join(recovered)))
        convert(backend)
        assert (backend.version, content(backend)) == (3, recovered)
        stores.drop(backend)
        shutil.rmtree(directory)
    assert status == 0
    assert found == sorted(found)
    assert set(found) == {(2, b"ab"), (3, b"abc")}
