"""Simulated power cuts: what was written after a checkpoint may be there, missing, or garbage."""

from __future__ import annotations

import errno
import os
import random
import shutil
from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability import checkpoint_file as checkpoint_module
from raftkv.storage.backend.durability import datadir as datadir_module
from raftkv.storage.backend.durability import store_checkpoint as durability_module
from raftkv.storage.backend.durability.checkpoint_file import (
    CHECKPOINT_NAME,
    read_checkpoint,
    write_checkpoint,
)
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.errors import BackendError, CorruptionError
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from tests.support.tables import pose_as_format
from tests.unit.storage.backend.power_disk import PowerDisk
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill

PAGE_BYTES = 4096
DATA = "data.mdb"
SAVED = {b"a": b"1", b"c": b"z" * 5000}


def churn(backend: Backend, rng: random.Random, index: int) -> None:
    """One commit of random puts and deletes, small values and big ones."""
    txn = backend.begin_write()
    for _ in range(rng.randrange(1, 40)):
        key = b"key%03d" % rng.randrange(150)
        if rng.random() < 0.3:
            backend.tables.current.delete(txn, key)
        else:
            size = rng.choice((10, 200, 1500, 9000))
            backend.tables.current.put(txn, key, rng.randbytes(size))
    backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(index, 1))
    backend.commit()


def pages(directory: Path, size_bytes: int) -> list[bytes]:
    with (directory / DATA).open("rb") as file:
        data = file.read(size_bytes)
    return [data[at : at + PAGE_BYTES] for at in range(0, size_bytes, PAGE_BYTES)]


def cut(rng: random.Random, images: list[list[bytes]]) -> bytes:
    """A disk after a power cut. `images[0]` was synced by the last checkpoint, the others are later."""
    disk = []
    for number in range(len(images[-1])):
        versions = [image[number] for image in images if number < len(image)]
        if len(versions) < len(images):
            versions.append(bytes(PAGE_BYTES))  # beyond the old end
        changed = any(version != versions[0] for version in versions)
        if changed and rng.random() < 0.2:
            versions = [rng.randbytes(PAGE_BYTES)]  # torn
        disk.append(rng.choice(versions))
    return b"".join(disk)


@pytest.mark.usefixtures("no_waiting")
@pytest.mark.parametrize("seed", range(100))
def test_power_cut_leaves_exactly_the_checkpoint(tmp_path: Path, stores: Stores, seed: int) -> None:
    rng = random.Random(seed)
    disk = tmp_path / "disk"
    backend = stores.open(disk)
    index = 0
    for _ in range(3):
        for _ in range(rng.randrange(1, 25)):
            if index and rng.random() < 0.1 and index != backend.durable_index:
                checkpoint(backend)
            index += 1
            churn(backend, rng, index)
        checkpoint(backend)
        saved, saved_index = content(backend), backend.durable_index
        saved_file = (disk / CHECKPOINT_NAME).read_bytes()
        images = [pages(disk, backend.size_bytes)]
        unfinished = None
        for _ in range(rng.randrange(1, 12)):
            index += 1
            churn(backend, rng, index)
            if unfinished is None and rng.random() < 0.2:
                # A second checkpoint is in progress, but its file does not reach the disk.
                unfinished = backend.begin_checkpoint()
            images.append(pages(disk, backend.size_bytes))
        if unfinished is not None:
            unfinished.sync()
        stores.drop(backend)

        with (disk / DATA).open("r+b") as file:
            file.write(cut(rng, images))
        (disk / CHECKPOINT_NAME).write_bytes(saved_file)
        # The store must work after the power cut, and survive the next one.
        backend = stores.open(disk)
        assert backend.recovered.rolled_back
        assert (backend.recovered.consistent_index, backend.durable_index) == (saved_index, saved_index)
        assert content(backend) == saved
        index = saved_index


@pytest.mark.usefixtures("no_waiting")
def test_crash_after_crash_before_the_first_checkpoint(tmp_path: Path, stores: Stores) -> None:
    """Each process rolls back to the checkpoint, overwrites what the one before wrote, and may lose any of it."""
    backend = stores.open(tmp_path)
    fill(backend, SAVED)
    checkpoint(backend)
    rng = random.Random(1)
    for restart_count in range(20):
        images = [pages(tmp_path, backend.size_bytes)]
        for n in range(restart_count):
            fill(backend, {b"a": b"%d" % n, b"b%d" % n: b"x" * 3000})
            images.append(pages(tmp_path, backend.size_bytes))
        stores.drop(backend)
        if restart_count % 3:
            with (tmp_path / DATA).open("r+b") as file:
                file.write(cut(rng, images))
        backend = stores.open(tmp_path)
        assert backend.recovered.rolled_back
        assert content(backend) == SAVED


def test_crash_during_rollback(tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    backend = stores.open(tmp_path)
    fill(backend, SAVED)
    checkpoint(backend)
    fill(backend, {b"a": b"2"})
    stores.drop(backend)

    def dies_in_the_middle(fd: int, data: bytes) -> None:
        os.write(fd, data[: PAGE_BYTES + 100])
        raise KeyboardInterrupt

    monkeypatch.setattr(datadir_module, "write_all", dies_in_the_middle)
    with pytest.raises(KeyboardInterrupt):
        stores.open(tmp_path)
    monkeypatch.undo()
    assert content(stores.open(tmp_path)) == SAVED


def test_the_page_cache_is_not_trusted_without_a_reboot(tmp_path: Path, stores: Stores) -> None:
    """A volume that was detached and attached again has lost pages without a reboot, but the newest meta page may be
    there."""
    backend = stores.open(tmp_path)
    fill(backend, SAVED)
    checkpoint(backend)
    durable = pages(tmp_path, backend.size_bytes)
    fill(backend, {b"%03d" % n: b"y" * 900 for n in range(100)})
    newest = pages(tmp_path, backend.size_bytes)
    stores.drop(backend)
    with (tmp_path / DATA).open("r+b") as file:
        file.write(b"".join([*newest[:2], *durable[2:], bytes(PAGE_BYTES * (len(newest) - len(durable)))]))
    again = stores.open(tmp_path)
    assert again.recovered.rolled_back
    assert content(again) == SAVED


@pytest.mark.parametrize(("owner", "step"), [(os, "fdatasync"), (durability_module, "write_back")], ids=str)
def test_pages_the_kernel_lost_are_not_trusted_again(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, owner: object, step: str
) -> None:
    """After a failed write the kernel marks the lost pages clean, and reports no further error. Only rolling back to
    the checkpoint and replaying the log repairs them."""
    backend = stores.open(tmp_path)
    fill(backend, {b"a": b"1"})
    checkpoint(backend)
    fill(backend, {b"a": b"2"})
    point = backend.begin_checkpoint()
    assert point is not None

    def broken(*_: int) -> None:
        raise OSError(errno.EIO, "input/output error")

    monkeypatch.setattr(owner, step, broken)
    with pytest.raises(OSError, match="input/output"):
        point.sync()
    backend.end_checkpoint(point)
    monkeypatch.undo()
    with pytest.raises(BackendError):
        backend.begin_checkpoint()
    stores.close(backend)
    again = stores.open(tmp_path)
    assert again.recovered.rolled_back
    assert content(again) == {b"a": b"1"}


def test_failed_checkpoint_file_keeps_the_older_one(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = stores.open(tmp_path)
    older = (tmp_path / CHECKPOINT_NAME).read_bytes()
    fill(backend, {b"a": b"1"})
    point = backend.begin_checkpoint()
    assert point is not None

    def full(_fd: int, _data: bytes) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(checkpoint_module, "write_all", full)
    with pytest.raises(OSError, match="full"):
        point.sync()
    backend.end_checkpoint(point)
    monkeypatch.undo()
    assert (tmp_path / CHECKPOINT_NAME).read_bytes() == older
    checkpoint(backend)
    assert (tmp_path / CHECKPOINT_NAME).read_bytes() != older


def test_replaced_checkpoint_is_not_overwritten_before_the_rename_is_durable(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = stores.open(tmp_path)
    older = os.stat(tmp_path / CHECKPOINT_NAME).st_ino
    fill(backend, {b"a": b"1"})

    def broken(_directory: Path) -> None:
        raise OSError(errno.EIO, "input/output error")

    with (tmp_path / CHECKPOINT_NAME).open("rb") as kept:
        before = kept.read()
        point = backend.begin_checkpoint()
        assert point is not None
        monkeypatch.setattr(checkpoint_module, "sync_directory", broken)
        with pytest.raises(OSError, match="input/output"):
            point.sync()
        backend.end_checkpoint(point)
        monkeypatch.undo()
        checkpoint(backend)
        kept.seek(0)
        assert (os.fstat(kept.fileno()).st_ino, kept.read()) == (older, before)


@pytest.mark.slow
@pytest.mark.usefixtures("no_waiting")
def test_a_power_cut_soon_after_a_process_was_killed_in_a_checkpoint(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The killed process has renamed the files, but that is not durable. On the disk the replaced checkpoint may still
    be the current one, so the next process must not overwrite it."""
    store = tmp_path / "store"
    backend = stores.open(store)
    fill(backend, SAVED)
    checkpoint(backend)
    found = set()
    restarted = False

    def killed(_directory: Path) -> None:
        raise KeyboardInterrupt

    def cut_power(disk: PowerDisk) -> None:
        for seed in range(10 if restarted else 0):
            disk.image(tmp_path / "cut", random.Random(seed))
            again = stores.open(tmp_path / "cut")
            found.add(content(again)[b"a"])
            stores.drop(again)
            shutil.rmtree(tmp_path / "cut")

    with monkeypatch.context() as patch:
        disk = PowerDisk(store, patch, cut_power)
        fill(backend, {b"a": b"2"})
        with monkeypatch.context() as dying:
            dying.setattr(checkpoint_module, "sync_directory", killed)
            with pytest.raises(KeyboardInterrupt):
                checkpoint(backend)
        stores.drop(backend)
        backend = stores.open(store)
        fill(backend, {b"a": b"3"})
        restarted = True
        checkpoint(backend)
    disk.close()
    assert {b"2", b"3"} <= found <= {b"1", b"2", b"3"}


def test_replaced_checkpoint_file_is_reused(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    seen = set()
    for n in range(6):
        fill(backend, {b"a": b"%d" % n})
        checkpoint(backend)
        seen.add(frozenset(os.stat(tmp_path / name).st_ino for name in ("checkpoint", "checkpoint.tmp")))
        assert not (tmp_path / "checkpoint.old").exists()
    assert len(seen) == 1


# --- corruption -------------------------------------------------------------------------------------------------


@pytest.fixture
def closed(tmp_path: Path, stores: Stores) -> Path:
    """The directory of a store with a few hundred pages, cleanly closed."""
    backend = stores.open(tmp_path)
    fill(backend, {b"%d" % n: b"v" * 3000 for n in range(300)})
    stores.close(backend)
    return tmp_path


def open_error(stores: Stores, directory: Path, name: str) -> str:
    with pytest.raises(CorruptionError) as caught:
        stores.open(directory)
    assert caught.value.path == directory / name
    assert caught.value.remedy
    return caught.value.found


def test_every_corrupt_byte_of_the_checkpoint_is_detected(closed: Path, stores: Stores) -> None:
    path = closed / CHECKPOINT_NAME
    whole = path.read_bytes()
    for at in [*range(90), *range(90, len(whole), 97), len(whole) - 1]:
        path.write_bytes(whole[:at] + bytes([whole[at] ^ 0x40]) + whole[at + 1 :])
        with pytest.raises(CorruptionError):
            read_checkpoint(path)
    for size in (0, 10, len(whole) - 1):
        path.write_bytes(whole[:size])
        open_error(stores, closed, CHECKPOINT_NAME)
    path.write_bytes(whole)
    stores.open(closed)


def test_missing_data_or_checkpoint_file_is_rejected(
    closed: Path, stores: Stores, tmp_path_factory: pytest.TempPathFactory
) -> None:
    for name in (CHECKPOINT_NAME, DATA):
        half = tmp_path_factory.mktemp("half")
        shutil.copytree(closed, half, dirs_exist_ok=True)
        (half / name).unlink()
        assert "missing" in open_error(stores, half, name)


def test_truncated_data_file_is_rejected(closed: Path, stores: Stores) -> None:
    os.truncate(closed / DATA, 100 * PAGE_BYTES)
    assert "truncated to" in open_error(stores, closed, DATA)


def test_data_file_truncated_after_its_checkpoint_is_valid(tmp_path: Path, stores: Stores) -> None:
    """A crash may lose the new length of the file, together with the pages that made it longer."""
    backend = stores.open(tmp_path)
    size = backend.size_bytes
    fill(backend, {b"%d" % n: b"v" * 3000 for n in range(300)})
    stores.drop(backend)
    os.truncate(tmp_path / DATA, size)
    assert content(stores.open(tmp_path)) == {}


@pytest.mark.parametrize("at", [16, 20, PAGE_BYTES + 16, 10])
def test_a_foreign_data_file_is_rejected(closed: Path, stores: Stores, at: int) -> None:
    """Wrong magic, wrong version, wrong kind of page."""
    with (closed / DATA).open("r+b") as file:
        file.seek(at)
        file.write(b"\x00\x00\x00\x00")
    assert "not an LMDB" in open_error(stores, closed, DATA)


def test_files_of_different_stores_are_rejected(closed: Path, stores: Stores, tmp_path: Path) -> None:
    other = stores.open(tmp_path / "other")
    for n in range(5):
        fill(other, {b"a": b"%d" % n})
    stores.close(other)
    shutil.copy(tmp_path / "other" / DATA, closed / DATA)
    shutil.copy(tmp_path / "other" / CHECKPOINT_NAME, tmp_path / "kept")
    found = open_error(stores, closed, DATA)
    assert "checkpoint" in found


def test_another_schema_version_is_rejected(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    pose_as_format(backend, 99)
    stores.close(backend)
    assert "schema version 99" in open_error(stores, tmp_path, DATA)


def test_an_unreadable_consistent_index_is_rejected(tmp_path: Path, stores: Stores) -> None:
    """RF-50: without it, it is unknown which entries are applied already."""
    backend = stores.open(tmp_path)
    txn = backend.begin_write()
    backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, b"nonsense")
    backend.commit()
    stores.drop(backend)
    install(tmp_path / "other", tmp_path / DATA)
    with pytest.raises(CorruptionError, match="consistent index"):
        stores.open(tmp_path / "other")


def test_another_checkpoint_format_is_rejected(closed: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    record = read_checkpoint(closed / CHECKPOINT_NAME)
    assert record is not None
    monkeypatch.setattr(checkpoint_module, "_FORMAT", 2)
    write_checkpoint(closed, record)
    monkeypatch.undo()
    assert "format 2" in open_error(stores, closed, CHECKPOINT_NAME)


def test_recovery_distinguishes_a_reboot_from_a_killed_process(tmp_path: Path) -> None:
    """Both roll back to the checkpoint."""
    for boot_id, rebooted in (("1" * 36, False), ("1" * 36, False), ("2" * 36, True)):
        backend = Backend.open(tmp_path, map_size_bytes=1 << 20, reserve_step_bytes=1 << 16, boot_id=boot_id)
        assert backend.recovered.rebooted == rebooted
        backend.poison(OSError("killed"))
        backend.close()
    assert backend.recovered.rolled_back
