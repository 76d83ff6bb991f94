"""The defragmented copy has the same content for every kind of table, and a failure leaves the store unchanged."""

from __future__ import annotations

import os
from pathlib import Path
from types import SimpleNamespace

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import BackendError, NoSpaceError
from raftkv.storage.backend.schema import Tables, pack_revision
from raftkv.storage.backend.snapshot import defragmentation
from raftkv.storage.backend.snapshot.child_process import Cancellation
from raftkv.system.sparse import allocated_bytes
from tests.unit.storage.backend import child_support
from tests.unit.storage.backend.support import Stores, content, fill


def everything(backend: Backend) -> dict[str, tuple[dict[str, bool], list[tuple[bytes, bytes]]]]:
    """Flags and entries of each table, duplicates included."""
    with backend._env.begin() as txn:
        return {
            name: (dict(table.db.flags()), list(table.items(txn)))
            for name, table in zip(Tables._fields, backend.tables, strict=True)
        }


def revisions(backend: Backend, counts: dict[bytes, int]) -> None:
    """Writes this many superseded revisions of each key, interleaved."""
    txn = backend.begin_write()
    for n in range(max(counts.values())):
        for key, count in counts.items():
            if n < count:
                backend.tables.history.put(txn, key, pack_revision(n + 1, 0))
    backend.commit()


def defragment(backend: Backend) -> None:
    job = backend.begin_defragment()
    job.run()
    backend.finish_defragment(job)


@pytest.mark.slow
@pytest.mark.parametrize(
    "counts",
    [
        {b"k": 1},
        {b"k": 300},
        {b"k": 10_000},
        {b"a": 1, b"b": 10_000, b"c": 2, b"d" * 400: 300, b"e": 1},
        {b"%04d" % n: n % 7 + 1 for n in range(5000)},
    ],
    ids=["1", "300", "10000", "mixed", "many keys"],
)
def test_revisions_of_a_key_are_copied(tmp_path: Path, stores: Stores, counts: dict[bytes, int]) -> None:
    """LMDB's own compacting copy crashes with a few hundred of them."""
    backend = stores.open(tmp_path)
    revisions(backend, counts)
    before = everything(backend)
    defragment(backend)
    assert everything(backend) == before
    assert len(before["history"][1]) == sum(counts.values())
    revisions(backend, {b"k": 20_000})  # the new file accepts writes


def test_every_shape_of_entry_is_copied(tmp_path: Path, stores: Stores) -> None:
    """Long keys, empty, small and large values; most tables are empty."""
    backend = stores.open(tmp_path, map_size_bytes=128 << 20)
    long_keys = {bytes([n]) * 480: b"%d" % n for n in range(1, 200)}
    values = {b"v%03d" % n: b"x" * size for n, size in enumerate((0, 1, 2000, 2040, 4096, 100_000, 1_500_000))}
    large = {b"w%03d" % n: b"%03d" % n * 300_000 for n in range(30)}
    fill(backend, long_keys | values | large)
    before = everything(backend)
    defragment(backend)
    assert everything(backend) == before


@pytest.mark.slow
def test_pages_are_filled_completely(tmp_path: Path, stores: Stores) -> None:
    """Keys inserted out of order leave pages half empty."""
    backend = stores.open(tmp_path, map_size_bytes=128 << 20)
    for first in range(7):
        fill(backend, {b"%05d" % n: b"x" * 100 for n in range(first, 20_000, 7)})
    defragment(backend)
    with backend._env.begin() as txn:
        stat = txn.stat(backend.tables.current.db)
    entry_bytes = 2 + 8 + 5 + 1 + 100 + 8  # its pointer, its header, key, padding, value, checksum and link
    assert stat["leaf_pages"] <= 20_000 / ((4096 - 16) // entry_bytes) + 1


@pytest.mark.slow
def test_a_large_store_is_copied_in_several_transactions(tmp_path: Path, stores: Stores) -> None:
    """This limits the memory. The transactions free only a few pages."""
    backend = stores.open(tmp_path, map_size_bytes=256 << 20)
    for iteration in range(4):
        fill(backend, {b"%d-%04d" % (iteration, n): b"x" * 10_000 for n in range(1000)})
    assert backend.size_bytes > 2 * defragmentation.COMMIT_BYTES
    before = everything(backend)
    defragment(backend)
    assert everything(backend) == before
    assert backend.size_bytes - backend.in_use_bytes < 64 * 4096


@pytest.mark.slow
def test_killed_defragmentation_leaves_no_files(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))
    backend = stores.open(tmp_path)
    fill(backend, {b"k": b"v"})
    names = set(tmp_path.iterdir())
    job = backend.begin_defragment()
    with monkeypatch.context() as patch:
        patch.setattr(defragmentation, "copy_tables", child_support.die)
        with pytest.raises(BackendError, match="defragmentation was killed by signal 9"):
            job.run()
    backend.abandon_defragment(job)
    assert set(tmp_path.iterdir()) == names
    fill(backend, {b"k2": b"v2"})
    defragment(backend)
    assert content(backend) == {b"k": b"v", b"k2": b"v2"}


@pytest.mark.parametrize("early", [False, True])
def test_defragmentation_can_be_cancelled(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, early: bool
) -> None:
    monkeypatch.setenv("PYTHONPATH", str(Path(__file__).parents[4]))
    monkeypatch.setattr(defragmentation, "copy_tables", child_support.wait)
    backend = stores.open(tmp_path)
    job = backend.begin_defragment()
    on_start = Cancellation.on_start
    if early:
        job.cancel()
    else:
        monkeypatch.setattr(Cancellation, "on_start", lambda self, child: (on_start(self, child), job.cancel()))
    with pytest.raises(BackendError, match="killed by signal"):
        job.run()
    backend.abandon_defragment(job)


def test_defragmentation_fails_cleanly_on_a_full_disk(small_disk: Path, stores: Stores) -> None:
    backend = stores.open(small_disk)
    fill(backend, {b"%04d" % n: b"x" * 1000 for n in range(6000)})
    names = set(small_disk.iterdir())
    job = backend.begin_defragment()
    with pytest.raises(NoSpaceError, match="not enough disk space for a defragmented copy"):
        job.run()
    backend.abandon_defragment(job)
    assert set(small_disk.iterdir()) == names
    assert len(content(backend)) == 6000


@pytest.mark.parametrize(
    ("used_mib", "free_mib", "is_lent"),
    [(1, 0, True), (1, 1000, False), (6, 0, False)],
    ids=["the copy needs them", "the disk has space", "the copy would not fit either"],
)
def test_reserved_blocks_are_given_up_only_for_a_copy_that_needs_them(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, used_mib: int, free_mib: int, is_lent: bool
) -> None:
    backend = stores.open(tmp_path)
    backend._reservation._step_bytes = 0
    fill(backend, {b"k": bytes(used_mib << 20)})
    backend.reserve(4 << 20)
    monkeypatch.setattr(os, "fstatvfs", lambda _fd: SimpleNamespace(f_bavail=free_mib, f_frsize=1 << 20))

    def spare_bytes() -> int:
        return allocated_bytes(backend._fd) - backend.size_bytes

    job = backend.begin_defragment()
    backend.ensure_headroom(4 << 20)
    assert (spare_bytes() < 1 << 20) == is_lent
    backend.abandon_defragment(job)
    backend.ensure_headroom(4 << 20)
    assert spare_bytes() >= 4 << 20


def test_a_copy_that_cannot_fit_fails_before_the_store_is_verified(
    small_disk: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = stores.open(small_disk)
    for number in range(7):
        fill(backend, {b"%d" % number: bytes(1 << 20)})
    monkeypatch.delattr(defragmentation, "Verification")
    job = backend.begin_defragment()
    with pytest.raises(NoSpaceError, match="not enough disk space for a defragmented copy"):
        job.verify()
    backend.abandon_defragment(job)
    assert not job.path.exists()
