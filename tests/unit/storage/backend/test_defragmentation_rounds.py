"""The copy catches up with whatever is committed while it is written, and survives crashes and full disks."""

from __future__ import annotations

import os
from functools import partial
from pathlib import Path
from random import Random
from unittest.mock import Mock

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError, CorruptionError, NoSpaceError
from raftkv.storage.backend.schema import pack_revision
from raftkv.storage.backend.snapshot import changes, defragmentation, verification
from raftkv.storage.backend.snapshot.defragmentation import Defragmentation
from tests.unit.storage.backend.support import CRASHED, CrashAt, Stores, checkpoint, content, fill, in_child
from tests.unit.storage.backend.test_defragmentation import everything, revisions

pytestmark = pytest.mark.usefixtures("no_waiting")


def copy_round(backend: Backend, job: Defragmentation) -> int:
    """Brings the copy up to date. Returns the number of steps."""
    if job.done:
        backend.advance_defragment(job)
    steps = len(list(job.steps()))
    job.sync()
    return steps


def change_randomly(backend: Backend, rng: Random, count: int) -> None:
    """Long keys make trees deep, and runs of puts and deletes split, merge and empty their pages."""
    backend.reserve(16 << 20)
    txn, tables = backend.begin_write(), backend.tables
    for _ in range(count):
        table = rng.choice((tables.current, tables.events, tables.history, tables.history, tables.times))
        first, length, deletes = rng.randrange(1500), rng.choice((1, 1, 3, 40, 600)), rng.random() < 0.45
        hot_key = b"%d" % rng.randrange(12)
        if rng.random() < 0.01:
            for record in list(table.items(txn)):
                table.delete(txn, *record)
        for number in range(first, first + length):
            key = b"%04d" % number * (1 + number % 5 * 25)
            if table is tables.history:
                key, value = (hot_key, pack_revision(number, 0)) if first % 3 else (key, pack_revision(first % 4, 0))
            else:
                sizes = (0, 1, 7, 90, 2100, 9000)[: 6 if length < 9 else 4]
                value = b"" if deletes else rng.randbytes(rng.choice(sizes))
            if deletes:
                table.delete(txn, key, value)
            else:
                table.put(txn, key, value)
    backend.commit()


@pytest.mark.parametrize("seed", range(12))
def test_copy_equals_store_after_random_changes(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, seed: int
) -> None:
    """Commits and checkpoints happen during the rounds too, so LMDB reuses every page that is not pinned."""
    monkeypatch.setattr(defragmentation, "LOOP_COMMIT_BYTES", 256 << 10)
    rng, backend = Random(seed), stores.open(tmp_path, map_size_bytes=512 << 20)
    change_randomly(backend, rng, rng.choice((1, 60)))
    job = backend.begin_defragment()
    for _ in range(5):
        for _ in job.steps():
            if rng.random() < 0.1:
                change_randomly(backend, rng, 1)
        job.sync()
        for count in (1, rng.choice((1, 20))):
            change_randomly(backend, rng, count)
            fill(backend, {b"always": rng.randbytes(4)})
            checkpoint(backend)
        backend.advance_defragment(job)
    copy_round(backend, job)
    before = everything(backend)
    backend.finish_defragment(job)
    assert everything(backend) == before


def test_child_process_catches_up(tmp_path: Path, stores: Stores) -> None:
    rng, backend = Random(0), stores.open(tmp_path, map_size_bytes=128 << 20)
    change_randomly(backend, rng, 30)
    job = backend.begin_defragment()
    change_randomly(backend, rng, 30)
    copy_round(backend, job)
    backend.advance_defragment(job)
    job.run()
    before = everything(backend)
    backend.finish_defragment(job)
    assert everything(backend) == before


@pytest.mark.slow
def test_work_depends_on_the_changes_not_on_the_store(tmp_path: Path, stores: Stores) -> None:
    """Also for one more revision of a key that has many."""
    backend = stores.open(tmp_path)
    fill(backend, {b"%05d" % n: b"x" * 100 for n in range(10_000)})
    revisions(backend, {b"hot": 20_000})
    job = backend.begin_defragment()
    assert copy_round(backend, job) > 200
    fill(backend, {b"05000": b"new"})
    backend.tables.history.put(backend.begin_write(), b"hot", pack_revision(20_001, 0))
    assert copy_round(backend, job) == 0
    backend.finish_defragment(job)
    assert content(backend)[b"05000"] == b"new"


def test_missed_entry_is_detected(tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    backend = stores.open(tmp_path)
    job = backend.begin_defragment()
    copy_round(backend, job)
    fill(backend, {b"k": b"v"})
    nodes = changes._nodes
    monkeypatch.setattr(changes, "_nodes", lambda leaf: {node for node in nodes(leaf) if changes._key(node) != b"k"})
    with pytest.raises(BackendError, match="has 1 entries instead of 2"):
        copy_round(backend, job)


def test_entries_out_of_order_are_not_copied(tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"a": b"1", b"b": b"2"})
    in_order = changes.Pages.changes
    monkeypatch.setattr(changes.Pages, "changes", lambda *trees: reversed(list(in_order(*trees))))
    job = backend.begin_defragment()
    with pytest.raises(BackendError, match="not in key order"):
        copy_round(backend, job)


def test_deleted_entry_must_be_in_the_copy(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"the key": b"v"})
    job = backend.begin_defragment()
    copy_round(backend, job)
    job.path.write_bytes(job.path.read_bytes().replace(b"the key", b"another"))
    assert backend.tables.current.delete(backend.begin_write(), b"the key")
    with pytest.raises(BackendError, match="not in key order"):
        copy_round(backend, job)


@pytest.mark.parametrize("is_cancelled", [False, True])
def test_cancellation_reaches_a_verification_that_starts_later(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, is_cancelled: bool
) -> None:
    job, child = stores.open(tmp_path).begin_defragment(), Mock()
    monkeypatch.setattr(verification, "SMALL_BYTES", 0)
    monkeypatch.setattr(verification, "run_in_child", lambda *_, on_start, **_options: on_start(child))
    if is_cancelled:
        job.cancel()
    job.verify()
    assert child.kill.called == is_cancelled


def test_write_after_the_last_round_prevents_the_swap(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    job = backend.begin_defragment()
    copy_round(backend, job)
    backend.tables.current.put(backend.begin_write(), b"k", b"v")
    for _ in ("open", "committed"):
        with pytest.raises(AssertionError, match="would be lost"):
            backend.finish_defragment(job)
        backend.commit()


@pytest.mark.parametrize("garbage", [bytes(4096), b"\xff" * 4096], ids=["zeros", "ones"])
def test_corrupt_page_is_not_copied(tmp_path: Path, stores: Stores, garbage: bytes) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"k": b"the value"})
    job = backend.begin_defragment()
    offset = os.pread(backend._fd, backend.size_bytes, 0).index(b"the value")
    os.pwrite(backend._fd, garbage, offset - offset % 4096)
    with pytest.raises(CorruptionError):
        copy_round(backend, job)


def test_disk_fills_up_while_catching_up(small_disk: Path, stores: Stores) -> None:
    backend = stores.open(small_disk)
    names = set(small_disk.iterdir())
    job = backend.begin_defragment()
    copy_round(backend, job)
    fill(backend, {b"%04d" % n: b"x" * 1000 for n in range(6000)})
    with pytest.raises(NoSpaceError, match="not enough disk space for a defragmented copy"):
        copy_round(backend, job)
    backend.abandon_defragment(job)
    assert set(small_disk.iterdir()) == names
    assert len(content(backend)) == 6000


def _defragment_under_writes(directory: Path, step: int) -> None:
    backend = Stores().open(directory)
    fill(backend, {b"a": b"1"})
    job = backend.begin_defragment()
    fill(backend, {b"b": b"2"})
    checkpoint(backend)
    fill(backend, {b"c": b"3"})
    CrashAt(step)
    copy_round(backend, job)
    copy_round(backend, job)
    backend.finish_defragment(job)


@pytest.mark.slow
def test_crash_leaves_the_last_checkpoint_or_the_complete_copy(tmp_path: Path, stores: Stores) -> None:
    """Never the first round, which is older than the checkpoint: the WAL may not reach back to it."""
    found: list[bytes] = []
    while (status := in_child(partial(_defragment_under_writes, tmp_path / str(len(found)), len(found)))) == CRASHED:
        backend = stores.open(tmp_path / str(len(found)))
        found.append(b"".join(content(backend)))
        stores.drop(backend)
    assert status == 0
    assert found == sorted(found)
    assert set(found) == {b"ab", b"abc"}
