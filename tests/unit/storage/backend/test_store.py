"""Basic operations of the backend: open, commit, read, pin, snapshot, defragment."""

from __future__ import annotations

import errno
import os
import random
import struct
import threading
from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.errors import (
    CorruptionError,
    LockedError,
    NoSpaceError,
    OldFormatError,
    PinsOpenError,
    TooManyPinsError,
)
from raftkv.storage.backend.lmdb_file import count_free_pages, free_pages, read_metas
from raftkv.storage.backend.pins import MAX_PINS
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from tests.support.tables import make_old_data_file
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill


def test_new_store_is_empty_and_reported_as_created(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path / "member" / "snap")
    assert backend.recovered == (True, False, False, False, 0, 0)
    assert content(backend) == {}
    assert backend.durable_index == 0


def test_clean_close_is_reported_and_keeps_everything(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    txn = backend.begin_write()
    backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(42, 3))
    backend.tables.current.put(txn, b"k", b"v")
    backend.commit()
    stores.close(backend)
    again = stores.open(tmp_path)
    assert again.recovered == (False, False, False, False, 42, 3)
    assert again.durable_index == 42
    assert content(again) == {b"k": b"v"}


def test_the_path_may_have_any_bytes(tmp_path: Path, stores: Stores) -> None:
    directory = tmp_path / "not UTF-8: \udcff"
    backend = stores.open(directory)
    fill(backend, {b"k": b"v"})
    stores.close(backend)
    assert content(stores.open(directory)) == {b"k": b"v"}


def test_second_open_is_rejected(tmp_path: Path, stores: Stores) -> None:
    """F-75, PY-36."""
    backend = stores.open(tmp_path)
    with pytest.raises(LockedError):
        Backend.open(tmp_path)
    with pytest.raises(LockedError):
        install(tmp_path, tmp_path / "copy")
    stores.close(backend)
    stores.open(tmp_path)


def test_failed_open_releases_the_lock(tmp_path: Path, stores: Stores) -> None:
    (tmp_path / "data.mdb").write_bytes(b"not a store")
    for _ in range(2):
        with pytest.raises(CorruptionError):
            stores.open(tmp_path)


def test_shared_read_follows_commits(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"a": b"1"})
    before = backend.read()
    assert backend.read() is before
    txn = backend.begin_write()
    backend.tables.current.put(txn, b"a", b"2")
    assert backend.tables.current.get(before, b"a") == b"1"
    backend.commit()
    assert backend.tables.current.get(backend.read(), b"a") == b"2"


def test_pin_keeps_its_snapshot(tmp_path: Path, stores: Stores) -> None:
    """PY-32: what a pin sees does not change, however much is written and reused meanwhile."""
    backend = stores.open(tmp_path)
    old = {b"%03d" % n: b"old" * 200 for n in range(100)}
    fill(backend, old)
    pin = backend.pin()
    assert backend.pin_count == 1
    for iteration in range(20):
        fill(backend, dict.fromkeys(old, b"%d" % iteration * 600))
    assert dict(backend.tables.current.items(pin.txn)) == old
    pin.close()
    pin.close()
    assert backend.pin_count == 0


def test_pins_are_bounded(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    backend._pins.limit = 2
    first, copy = backend.pin(), backend.begin_snapshot()
    for call in (backend.pin, backend.begin_snapshot):
        with pytest.raises(TooManyPinsError):
            call()
    first.close()
    copy.close()
    assert backend.pin_count == 0


def test_maximum_number_of_pins_can_be_open(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"a": b"1"})
    pins = [backend.pin() for _ in range(MAX_PINS)]
    backend.read()
    fill(backend, {b"a": b"2"})
    checkpoint(backend)
    for pin in pins:
        pin.close()


def test_pins_and_snapshots_may_be_closed_after_the_store(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    pin, copy = backend.pin(), backend.begin_snapshot()
    stores.close(backend)
    pin.close()
    copy.close()


@pytest.mark.slow
def test_sizes_add_up(tmp_path: Path, stores: Stores) -> None:
    """PY-31: every page is in a tree, on the free list, or one of the two meta pages."""
    backend = stores.open(tmp_path)
    values = {b"%04d" % n: bytes(n % 9000) for n in range(600)}
    for iteration in range(40):
        fill(backend, values)
        txn = backend.begin_write()
        for key in sorted(values)[iteration::2]:
            backend.tables.current.delete(txn, key)
        backend.commit()
        if iteration % 10 == 0:
            checkpoint(backend)
    fd = os.open(tmp_path / "data.mdb", os.O_RDONLY)
    meta = read_metas(fd, tmp_path).newest
    free = count_free_pages(fd, meta, tmp_path)
    raw = os.pread(fd, 2 * meta.page_size, 0)
    os.close(fd)
    newest_at = meta.page_size if raw[meta.page_size + 144 :][:8] == meta.txn_id.to_bytes(8, "little") else 0
    tree = raw[newest_at + 40 + 8 :][:24]
    free_tree_pages = sum(int.from_bytes(tree[at : at + 8], "little") for at in (0, 8, 16))
    dbs = [backend._open._header, *(table.db for table in backend.tables)]
    stats = [backend._env.stat(), *map(backend.read().stat, dbs)]
    used = sum(s["branch_pages"] + s["leaf_pages"] + s["overflow_pages"] for s in stats)
    assert free > 100
    assert 2 + used + free_tree_pages + free == meta.last_page + 1
    assert backend.size_bytes == (meta.last_page + 1) * meta.page_size
    assert backend.in_use_bytes == backend.size_bytes - free * meta.page_size


@pytest.mark.parametrize("size", [16, 64, 4096])
def test_a_corrupt_list_of_free_pages_is_reported(tmp_path: Path, stores: Stores, size: int) -> None:
    """A disk that lost pages may leave anything there: the size in use was a negative number of twenty digits."""
    backend = stores.open(tmp_path)
    for iteration in range(20):
        fill(backend, {b"%04d" % n: bytes(100 * iteration) for n in range(200)})
    stores.close(backend)
    path = tmp_path / "data.mdb"
    fd = os.open(path, os.O_RDWR)
    meta = read_metas(fd, path).newest
    assert count_free_pages(fd, meta, path) > 0
    rng, corrupt = random.Random(size), 0
    at = meta.free_root * meta.page_size
    intact = os.pread(fd, meta.page_size, at)
    for _ in range(300):
        os.pwrite(fd, intact, at)
        os.pwrite(fd, rng.randbytes(size), at + rng.randrange(0, meta.page_size - size + 1))
        try:
            count = count_free_pages(fd, meta, path)
        except CorruptionError:
            corrupt += 1
        else:
            assert 0 <= count <= meta.last_page
    os.close(fd)
    assert corrupt


def test_free_list_beyond_the_end_of_the_file_is_reported(tmp_path: Path, stores: Stores) -> None:
    stores.close(stores.open(tmp_path))
    path = tmp_path / "data.mdb"
    fd = os.open(path, os.O_RDWR)
    meta = read_metas(fd, path).newest
    at = meta.page_size - 95
    leaf = struct.pack("<10xHH2xH", 0, 18, at).ljust(at, b"\0") + struct.pack("<4xHHQQ", 0, 8, 1, 20)
    os.pwrite(fd, leaf.ljust(meta.page_size, b"\0"), meta.last_page * meta.page_size)
    os.ftruncate(fd, (meta.last_page + 1) * meta.page_size)
    with pytest.raises(CorruptionError):
        list(free_pages(fd, meta._replace(free_root=meta.last_page, last_page=meta.last_page + 30), path))
    os.close(fd)


def test_checkpoint_moves_the_durable_index(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    checkpoint_after_tables = backend.begin_checkpoint()
    assert checkpoint_after_tables is None, "nothing was committed since opening"
    for index in (5, 9):
        txn = backend.begin_write()
        backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(index, 1))
        backend.commit()
        point = backend.begin_checkpoint()
        assert point is not None
        assert point.consistent_index == index
        before = backend.durable_index
        point.sync()
        assert backend.durable_index == before, "only the loop moves it"
        backend.end_checkpoint(point)
        assert backend.durable_index == index


def test_checkpoint_syncs_in_a_thread_during_commits(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    fill(backend, {b"a": b"1"})
    point = backend.begin_checkpoint()
    assert point is not None
    thread = threading.Thread(target=point.sync)
    thread.start()
    for n in range(50):
        fill(backend, {b"%d" % n: b"x" * 500})
    thread.join()
    backend.end_checkpoint(point)
    assert backend.begin_checkpoint() is not None
    backend._durability.in_flight = None


def test_snapshot_is_consistent_during_writes(tmp_path: Path, stores: Stores) -> None:
    """MT-10, MT-11, PY-34: the size is known ahead, a multiple of 512, and the bytes are a store."""
    backend = stores.open(tmp_path / "a", map_size_bytes=64 << 20)
    old = {b"%03d" % n: b"old" * 500 for n in range(200)}
    fill(backend, old)
    copy = backend.begin_snapshot()
    assert copy.size_bytes % 512 == 0
    received = bytearray()
    while chunk := copy.read(len(received), 32 << 10):
        received += chunk
        fill(backend, dict.fromkeys(old, b"new%d" % len(received) * 100))
    assert len(received) == copy.size_bytes
    copy.close()
    copy.close()
    (tmp_path / "received").write_bytes(received)
    install(tmp_path / "b", tmp_path / "received")
    other = stores.open(tmp_path / "b")
    assert content(other) == old
    assert not other.recovered.rolled_back


def test_install_rejects_a_truncated_snapshot(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path / "a")
    fill(backend, {b"%d" % n: b"v" * 2000 for n in range(20)})
    copy = backend.begin_snapshot()
    for size in (0, 100, copy.size_bytes - 1):
        (tmp_path / "half").write_bytes((copy.read(0, 8192) + copy.read(8192, copy.size_bytes))[:size])
        with pytest.raises(CorruptionError):
            install(tmp_path / "b", tmp_path / "half")
    copy.close()
    assert stores.open(tmp_path / "b").recovered.created


def grown(backend: Backend) -> dict[bytes, bytes]:
    """A store with mostly free pages."""
    fill(backend, {b"%04d" % n: b"x" * 1000 for n in range(1000)})
    txn = backend.begin_write()
    for n in range(10, 1000):
        backend.tables.current.delete(txn, b"%04d" % n)
    backend.commit()
    return content(backend)


def test_defragment_shrinks_and_loses_nothing(tmp_path: Path, stores: Stores) -> None:
    """MT-30, MT-31, PY-31: afterwards size is about what is in use; reads continue meanwhile."""
    backend = stores.open(tmp_path)
    rest = grown(backend)
    before = backend.size_bytes
    job = backend.begin_defragment()
    thread = threading.Thread(target=job.run)
    thread.start()
    assert backend.tables.current.get(backend.read(), b"0001") == b"x" * 1000
    thread.join()
    old_tables = backend.tables
    backend.finish_defragment(job)
    assert backend.size_bytes < before / 10
    assert backend.size_bytes - backend.in_use_bytes < 8192
    assert backend.tables is not old_tables
    assert backend.tables == old_tables
    assert content(backend) == rest
    fill(backend, {b"after": b"1"})
    stores.close(backend)
    assert content(stores.open(tmp_path)) == rest | {b"after": b"1"}


def test_defragment_waits_for_pins(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    rest = grown(backend)
    pin = backend.pin()
    job = backend.begin_defragment()
    job.run()
    with pytest.raises(PinsOpenError):
        backend.finish_defragment(job)
    pin.close()
    backend.finish_defragment(job)
    assert content(backend) == rest


def test_defragment_may_be_abandoned(tmp_path: Path, stores: Stores) -> None:
    backend = stores.open(tmp_path)
    rest = grown(backend)
    job = backend.begin_defragment()
    job.run()
    backend.abandon_defragment(job)
    assert not (tmp_path / "data.mdb.tmp").exists()
    fill(backend, {b"after": b"1"})
    assert content(backend) == rest | {b"after": b"1"}
    backend.begin_defragment()
    stores.close(backend)


def test_no_space_is_rejected_and_changes_nothing(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = stores.open(tmp_path)
    reserved = backend._reservation.reserved_bytes

    def full(_fd: int, _offset: int, _size: int) -> None:
        raise OSError(errno.ENOSPC, "full")

    monkeypatch.setattr(os, "posix_fallocate", full)
    with pytest.raises(NoSpaceError):
        backend.reserve(reserved)
    backend.reserve(0)
    fill(backend, {b"still": b"works"})
    assert backend._reservation.reserved_bytes == reserved
    monkeypatch.undo()
    backend.reserve(reserved)


def test_nearly_full_disk_reserves_less_than_a_full_step(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    backend = stores.open(tmp_path)
    real, left = os.posix_fallocate, 16 << 10

    def nearly_full(fd: int, offset: int, size: int) -> None:
        if size > left:
            raise OSError(errno.ENOSPC, "full")
        real(fd, offset, size)

    monkeypatch.setattr(os, "posix_fallocate", nearly_full)
    ahead = backend._reservation.reserved_bytes - backend.size_bytes
    backend.reserve(ahead + left)
    with pytest.raises(NoSpaceError):
        backend.reserve(ahead + 3 * left)


def test_a_store_of_an_earlier_format_is_not_opened(tmp_path: Path, stores: Stores) -> None:
    install(tmp_path / "snap", make_old_data_file(tmp_path, 1))
    with pytest.raises(OldFormatError, match="has format 1"):
        stores.open(tmp_path / "snap")


@pytest.mark.parametrize("deletes", [False, True])
def test_space_is_reserved_for_a_large_record_whose_link_changes(tmp_path: Path, stores: Stores, deletes: bool) -> None:
    """Such as a long key of a lease. Writing past the end of the file would kill the process."""
    backend = stores.open(tmp_path, map_size_bytes=64 << 20)
    small = {b"%02d" % number: b"" for number in range(12)}
    fill(backend, {key + b"large": bytes(500_000) for key in small} | (small if deletes else {}))
    backend.reserve_batch(0, len(small))
    for key in small:
        if deletes:
            backend.tables.current.delete(backend.begin_write(), key)
        else:
            backend.tables.current.put(backend.begin_write(), key, b"")
    backend.commit()
    assert 12_000_000 < backend.size_bytes <= backend._reservation.reserved_bytes
