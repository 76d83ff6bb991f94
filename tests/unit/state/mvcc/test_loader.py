"""A bulk-loaded store compared with one in which each change was written separately."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from pathlib import Path
from random import Random

import pytest
import zstandard

from raftkv.state.mvcc import compression, loader
from raftkv.state.mvcc.codec import DELETE_TYPE, encode_kv, key_value, parse_event, put_head_bytes
from raftkv.state.mvcc.compression import compress_event, decompress_event
from raftkv.state.mvcc.loader import HistoryItem, load_history, set_revisions
from raftkv.state.mvcc.store import Store
from raftkv.state.mvcc.userkeys import walk
from raftkv.steps import run_to_end
from raftkv.storage.backend.schema import unpack_revision
from raftkv.storage.backend.snapshot.new_store import NewStore
from raftkv.storage.backend.snapshot.saved_store import SavedStore
from tests.support.store_check import check
from tests.support.store_writes import delete_range
from tests.unit.state.mvcc.support import Disk

KEYS = [b"k%02d" % number for number in range(30)] + [b"long/" + b"x" * size for size in (475, 476, 900, 2000)]


def write_random_history(disk: Disk, random: Random) -> None:
    for _ in range(60):
        with disk.batch() as writer:
            writer.begin()
            for key in random.sample(KEYS, random.choice((1, 1, 5))):
                if random.random() < 0.3:
                    delete_range(writer, key)
                else:
                    writer.put(key, b"text " * random.choice((0, 1, 500)), random.choice((0, 0, 7, -7)))
            writer.end()


def history(disk: Disk) -> Iterator[HistoryItem]:
    for revision, stored in disk.events():
        event = decompress_event(stored)
        key, create, _, version, _, lease = parse_event(event)
        raw = b"" if event[0] == DELETE_TYPE else key_value(event)
        yield *unpack_revision(revision), key, create, version, lease, raw


@pytest.mark.parametrize("run_items", [3, 50, 10_000])
@pytest.mark.parametrize("compaction", ["none", "finished", "in progress"])
def test_a_loaded_store_equals_one_that_was_written(
    run_items: int, compaction: str, disk: Disk, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Sorted in memory, and in files."""
    monkeypatch.setattr(loader, "RUN_ITEMS", run_items)
    monkeypatch.setattr(loader, "_BATCH_ITEMS", 7)
    monkeypatch.setattr(loader, "_BATCH_BYTES", 3000)
    write_random_history(disk, Random(run_items))
    if compaction != "none":
        disk.compact(30, finish=compaction == "finished")
    leased: dict[bytes, int] = {}
    new = NewStore(tmp_path / "new", 1 << 24)
    hashed = load_history(new, history(disk), leased.__setitem__, compacted=disk.store.compacted_revision)
    set_revisions(new, disk.store.current_revision, disk.store.compacted_revision, disk.store.compaction.finished)
    new.finish()
    assert [path.name for path in tmp_path.iterdir()] == ["new"]
    with SavedStore(tmp_path / "new") as opened, disk.read() as txn:
        for name in ("events", "history"):
            loaded, written = getattr(opened.tables, name), getattr(disk.tables, name)
            assert list(loaded.items(opened.txn)) == list(written.items(txn)), name
        records = list(walk(txn, disk.tables, b"\0", None))
        assert list(walk(opened.txn, opened.tables, b"\0", None)) == records
        store = Store(opened.tables)
        store.load(opened.txn)
        assert (store.current_revision, store.compacted_revision) == (
            disk.store.current_revision,
            disk.store.compacted_revision,
        )
        assert store.compaction.pending == disk.store.compaction.pending
        assert check(opened.txn, store) == []
        assert hashed == run_to_end(disk.store.hash_kv(lambda: txn, 0)).hash
        assert leased == {state.key: state.lease for state in disk.store.states(txn, b"\0", b"\0") if state.lease}


def test_an_empty_history(disk: Disk, tmp_path: Path) -> None:
    new = NewStore(tmp_path / "new", 1 << 24)
    assert load_history(new, iter(()), {}.__setitem__) is None
    set_revisions(new, 1, -1, -1)
    new.finish()
    with SavedStore(tmp_path / "new") as opened:
        store = Store(opened.tables)
        store.load(opened.txn)
        assert (store.current_revision, store.live_keys) == (1, 0)


def test_an_unknown_field_of_a_large_value_is_kept(tmp_path: Path) -> None:
    raw = key_value(encode_kv(b"k", 2, 2, 1, b"text " * 500, 0)) + b"\x78\x01"
    new = NewStore(tmp_path / "new", 1 << 24)
    load_history(new, iter([(2, 0, b"k", 2, 1, 0, raw)]), {}.__setitem__)
    set_revisions(new, 2, -1, -1)
    new.finish()
    with SavedStore(tmp_path / "new") as opened:
        assert [key_value(event) for _, event in opened.tables.events.items(opened.txn)] == [raw]


@pytest.mark.slow
@pytest.mark.sources
@pytest.mark.parametrize("features", [zstandard.backend_features, set()])
def test_a_thread_compresses_values_as_a_put_does(
    features: set[str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    sizes = (1, 2_500, 12_000, 9_000, 40_000, 600_000)
    values = [b" ".join(b"%d" % (number % 77) for number in range(size))[:size] for size in sizes]
    events = [encode_kv(b"k", 2, 2 + number, 1 + number, value, 0) for number, value in enumerate(values)]
    stored = [
        compress_event(event, put_head_bytes(event, value, 0)) for event, value in zip(events, values, strict=True)
    ]
    threads = set()

    def compress_tails(tails: list[memoryview]) -> list[bytes]:
        threads.add(threading.current_thread())
        return compression.compress_tails(tails)

    monkeypatch.setattr(loader, "compress_tails", compress_tails)
    monkeypatch.setattr(zstandard, "backend_features", features)
    new = NewStore(tmp_path / "new", 1 << 24)
    items = [(2 + number, 0, b"k", 2, 1 + number, 0, key_value(event)) for number, event in enumerate(events)]
    load_history(new, items, {}.__setitem__)
    set_revisions(new, 1 + len(events), -1, -1)
    new.finish()
    with SavedStore(tmp_path / "new") as opened:
        assert [event for _, event in opened.tables.events.items(opened.txn)] == stored
    assert threads
    assert threading.current_thread() not in threads
