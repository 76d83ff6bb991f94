"""Stores of formats 1 and 2 are converted, and read in place."""

from __future__ import annotations

import shutil
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from random import Random

import lmdb
import pytest

from raftkv.state.apply.store_hash import hash_store
from raftkv.state.mvcc.query import RangeQuery
from raftkv.state.mvcc.store import Store
from raftkv.steps import run_to_end
from raftkv.storage.backend.durability.datadir import install, stage_next
from raftkv.storage.backend.environment import open_db
from raftkv.storage.backend.errors import BackendError, CorruptionError
from raftkv.storage.backend.handles import ReadTxn
from raftkv.storage.backend.integrity.check import check_directory
from raftkv.storage.backend.schema import (
    CURRENT_HEADER_BYTES,
    DUP_TABLES,
    REVISION_BYTES,
    Tables,
    pack_revision,
    pack_u64,
)
from raftkv.storage.backend.scrub import Scrub
from raftkv.storage.backend.snapshot.new_store import NewStore
from raftkv.storage.upgrade import conversion
from raftkv.storage.upgrade.conversion import convert_directory, has_old_store
from raftkv.storage.upgrade.old_store import open_saved
from tests.support.store_check import check
from tests.support.store_writes import delete_range, new_writer
from tests.support.tables import make_old_data_file
from tests.unit.storage.backend.support import CRASHED, CrashAt, Stores, in_child

pytestmark = pytest.mark.usefixtures("no_waiting")

LONG_KEY = b"/registry/" + b"long/" * 300
KEYS = [*(b"/registry/pods/%03d" % number for number in range(60)), LONG_KEY, LONG_KEY + b"x", LONG_KEY[:600]]
TEXT = b'{"kind": "Pod", "status": "Running"}, '


Records = dict[str, list[tuple[bytes, bytes]]]


def old_file(directory: Path, records: Records, version: int = 2) -> Path:
    directory.mkdir(exist_ok=True)
    path = make_old_data_file(directory, version)
    with lmdb.open(str(directory), max_dbs=64, lib_version=0) as env, env.begin(write=True) as txn:
        for name, items in records.items():
            txn.cursor(open_db(env, name.encode(), txn, has_duplicates=name in DUP_TABLES)).putmulti(items)
    return path


def old_store(directory: Path, records: Records, version: int = 2) -> Path:
    install(directory, old_file(directory.with_name("source"), records, version))
    return directory


def files(directory: Path) -> dict[str, bytes]:
    return {path.name: path.read_bytes() for path in directory.iterdir()}


def responses(txn: ReadTxn, tables: Tables) -> Iterator[object]:
    """Ranges and HashKV at many revisions, the events for a watcher, and Maintenance.Hash."""
    store = Store(tables)
    store.load(txn)
    compacted, newest = store.compacted_revision, store.current_revision
    for revision in (*range(compacted, newest, 9), newest):
        yield store.range(txn, RangeQuery(b"\0", b"\0", revision=revision)).body
        yield run_to_end(store.hash_kv(lambda: txn, revision))[:3]
    yield list(tables.events.since(txn, pack_revision(compacted + 1, 0), compacted, newest))
    yield run_to_end(hash_store(txn, tables))


class Replica:
    """Replicas get the same requests if they get the same calls."""

    def __init__(self, stores: Stores, directory: Path) -> None:
        self.rng = Random(1)
        self.backend = stores.open(directory, map_size_bytes=64 << 20)
        self.store = Store(self.backend.tables, block_entries=8)
        self.store.load(self.backend.read())
        self.backend.before_commit = self.store.flush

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

    def responses(self) -> list[object]:
        assert check(self.backend.read(), self.store) == []
        return list(responses(self.backend.read(), self.backend.tables))

    def records(self) -> Records:
        return {table.name: list(table.items(self.backend.read())) for table in self.backend.tables}


def with_values(records: Records, start: bytes) -> Records:
    """The first release kept values in `current` too. The second one removed them there in the background."""
    events = dict(records["events"])

    def with_value(key: bytes, record: bytes) -> tuple[bytes, bytes]:
        has_value = len(record) > CURRENT_HEADER_BYTES and key >= start
        return key, record[:CURRENT_HEADER_BYTES] + events[record[:REVISION_BYTES]] if has_value else record

    return records | {name: [with_value(*each) for each in records[name]] for name in ("current", "current_ext")}


@pytest.mark.parametrize("origin", ["format 1", "format 2", "format 2, partly converted from 1"])
def test_converted_store_equals_one_that_always_had_checksums(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, origin: str
) -> None:
    monkeypatch.setattr(conversion, "_BATCH_BYTES", 10_000)
    new = Replica(stores, tmp_path / "new")
    new.store.compress = origin == "format 2"
    new.write(100)
    new.compact(20)
    records = new.records()
    if origin == "format 1":
        records = with_values(records, b"")
    elif origin != "format 2":
        records = with_values(records, KEYS[30]) | {"meta": [*records["meta"], (b"conversion_position", KEYS[30])]}
    directory = old_store(tmp_path / "old", records, 1 if origin == "format 1" else 2)
    with open_saved(directory / "data.mdb") as saved:
        assert list(responses(saved.txn, saved.tables)) == new.responses()

    convert_directory(directory, directory)
    old = Replica(stores, directory)
    assert old.records() == new.records()
    old.rng.setstate(new.rng.getstate())
    new.store.compress = True
    for each in (old, new):  # now some events know their predecessor, and some do not
        each.write(40)
        each.compact(1000)
    assert old.responses() == new.responses()
    scrub = Scrub(old.backend)
    while not scrub.is_done:
        scrub.step(1 << 20)


MEMBERS: Records = {"members": [(b"a", b"first"), (b"b", b"second")]}


def members_in(stores: Stores, directory: Path) -> Records:
    backend = stores.open(directory)
    members = list(backend.tables.members.all_items(backend.read()))
    stores.drop(backend)
    return {"members": members}


@pytest.mark.slow
@pytest.mark.parametrize("is_staged", [False, True], ids=["in place", "staged by the old release"])
def test_crash_at_any_step_leaves_the_old_store_or_the_converted_one(
    tmp_path: Path, stores: Stores, is_staged: bool
) -> None:
    directory, versions = tmp_path / "snap", []

    def convert(step: int) -> None:
        CrashAt(step)
        convert_directory(directory, directory)

    while True:
        old_store(directory, {} if is_staged else MEMBERS)
        if is_staged:
            stage_next(directory, old_file(tmp_path / "source", MEMBERS))
        if (status := in_child(partial(convert, len(versions)))) != CRASHED:
            break
        versions.append(check_directory(directory).version)
        convert_directory(directory, directory)
        assert members_in(stores, directory) == MEMBERS
        shutil.rmtree(directory)
    assert (status, set(versions), versions) == (0, {2, 3}, sorted(versions))


def test_conversion_into_another_directory_only_reads_the_source(tmp_path: Path, stores: Stores) -> None:
    directory = old_store(tmp_path / "old", MEMBERS, 1)
    before = files(directory)
    (tmp_path / "new").mkdir()
    convert_directory(directory, tmp_path / "new")
    assert (files(directory), members_in(stores, tmp_path / "new")) == (before, MEMBERS)
    assert (has_old_store(directory), has_old_store(tmp_path / "new")) == (True, False)


def test_corrupt_store_is_not_converted(tmp_path: Path) -> None:
    data = old_store(tmp_path / "old", MEMBERS) / "data.mdb"
    data.write_bytes(data.read_bytes().replace(b"afirst", b"zfirst"))
    before = files(data.parent)
    with pytest.raises(CorruptionError, match=r"table members: .* out of order"):
        convert_directory(data.parent, data.parent)
    assert files(data.parent) == before


def test_unknown_table_is_not_dropped(tmp_path: Path) -> None:
    directory = old_store(tmp_path / "old", {"other": [(b"k", b"v")]})
    with pytest.raises(BackendError, match="unknown table b'other'"):
        convert_directory(directory, directory)


def test_corrupt_copy_does_not_replace_the_store(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    directory, finish = old_store(tmp_path / "old", MEMBERS), NewStore.finish
    before = files(directory)

    def finish_and_rot(store: NewStore) -> None:
        finish(store)
        store.path.write_bytes(store.path.read_bytes().replace(b"second", b"SECOND"))

    monkeypatch.setattr(NewStore, "finish", finish_and_rot)
    with pytest.raises(BackendError, match="The old store is unchanged") as raised:
        convert_directory(directory, directory)
    assert not isinstance(raised.value, CorruptionError), "the member would replace its intact store"
    assert files(directory) == before
