"""The length of the store's files, and the disk blocks that they need."""

from __future__ import annotations

import errno
import os
import subprocess
import sys
import threading
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.server.maintenance.disk_space import AHEAD_BYTES
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.pins import MAX_PINS
from raftkv.storage.backend.space import copy_on_write, reader_table, volume
from raftkv.storage.backend.space.extents import blocks_end, has_shared_blocks
from raftkv.storage.backend.space.reservation import Reservation, SpaceTracker
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill

MIB = 1 << 20


def used_bytes(directory: Path) -> int:
    return sum(path.stat().st_blocks * 512 for path in directory.iterdir())


def length_bytes(directory: Path) -> int:
    return (directory / "data.mdb").stat().st_size


def test_a_new_store_is_small(tmp_path: Path) -> None:
    """In length and in blocks, including the reservation."""
    backend = Backend.open(tmp_path)
    backend.ensure_headroom(AHEAD_BYTES)
    assert length_bytes(tmp_path) <= 16 * MIB
    assert used_bytes(tmp_path) <= 16 * MIB
    backend.close()
    assert length_bytes(tmp_path) <= 16 * MIB


def test_files_are_readable_only_by_their_owner(tmp_path: Path) -> None:
    """Even if the directory is world-readable."""
    umask = os.umask(0o022)
    try:
        Backend.open(tmp_path).close()
    finally:
        os.umask(umask)
    assert [path.name for path in tmp_path.iterdir() if path.stat().st_mode & 0o077] == []


@pytest.mark.slow
def test_the_file_grows_with_its_content(tmp_path: Path) -> None:
    backend = Backend.open(tmp_path)
    for n in range(40):
        backend.reserve_batch(4 * MIB, 100)
        txn = backend.begin_write()
        for part in range(3):
            backend.tables.current.put(txn, b"%03d %d" % (n, part), os.urandom(MIB))
        backend.commit()
        backend.ensure_headroom(AHEAD_BYTES)
        assert backend.size_bytes < length_bytes(tmp_path) < 2 * backend.size_bytes + 160 * MIB
    assert backend.size_bytes > 120 * MIB
    backend.close()


def test_a_file_as_long_as_the_map_shrinks_when_it_is_opened(tmp_path: Path, stores: Stores) -> None:
    """The first version made all files that long, and a crash during the open can leave one."""
    backend = stores.open(tmp_path)
    fill(backend, {b"a": b"1"})
    stores.close(backend)
    os.truncate(tmp_path / "data.mdb", 64 << 30)
    backend = stores.open(tmp_path)
    assert length_bytes(tmp_path) <= 16 * MIB
    assert content(backend) == {b"a": b"1"}


def test_installed_and_defragmented_files_are_small(tmp_path: Path) -> None:
    source = Backend.open(tmp_path / "a")
    copy = source.begin_snapshot()
    with (tmp_path / "copy").open("wb") as file:
        copy.write_to(file.write)
    copy.close()
    job = source.begin_defragment()
    job.run()
    source.finish_defragment(job)
    install(tmp_path / "b", tmp_path / "copy")
    other = Backend.open(tmp_path / "b")
    for backend, name in ((source, "a"), (other, "b")):
        assert length_bytes(tmp_path / name) <= 16 * MIB
        fill(backend, {b"a": bytes(MIB)})
        backend.close()


def skip_without_extents(directory: Path) -> None:
    with (directory / "data.mdb").open("rb") as file:
        if not blocks_end(file.fileno()):
            pytest.skip("this file system does not report the extents of a file")


@pytest.mark.disk
def test_reserved_blocks_survive_a_restart(tmp_path: Path) -> None:
    """The disk may be full by now, but replaying the log needs the space that was reserved for it."""
    backend = Backend.open(tmp_path)
    backend.reserve(40 * MIB)
    before_bytes = (tmp_path / "data.mdb").stat().st_blocks
    backend.close()
    skip_without_extents(tmp_path)
    backend = Backend.open(tmp_path)
    assert (tmp_path / "data.mdb").stat().st_blocks >= before_bytes
    backend.close()


@pytest.fixture
def no_shared_memory(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader_table, "MEMORY_DIRECTORY", "/nonexistent")


def test_the_reader_table_leaves_no_file(tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "shm").mkdir()
    monkeypatch.setattr(reader_table, "MEMORY_DIRECTORY", str(tmp_path / "shm"))
    stores.open(tmp_path / "store").pin().close()
    assert not [*(tmp_path / "shm").iterdir(), *tmp_path.rglob("lock.mdb")]


@pytest.mark.usefixtures("no_shared_memory")
def test_every_slot_of_the_reader_table_has_a_block(tmp_path: Path, stores: Stores) -> None:
    """On a full disk, a slot without a block kills the process as soon as a reader uses it."""
    backend = stores.open(tmp_path)
    table = (tmp_path / "lock.mdb").stat()
    assert table.st_blocks * 512 >= table.st_size >= (MAX_PINS + 24) * 64
    job = backend.begin_defragment()
    job.run()
    backend.finish_defragment(job)
    table = (tmp_path / "lock.mdb").stat()
    assert table.st_blocks * 512 >= table.st_size


_READ_ON_A_FULL_DISK = """
import sys
from pathlib import Path
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import TooManyPinsError
from raftkv.storage.backend.space import reader_table
reader_table.MEMORY_DIRECTORY = "/nonexistent"
disk = Path(sys.argv[1])
def eat():
    with open(disk / "others", "ab", buffering=0) as file:
        try:
            while file.write(bytes(4096)): pass
        except OSError: pass
if sys.argv[2] == "before":
    eat()
backend = Backend.open(disk / "store", map_size_bytes=1 << 20, reserve_step_bytes=1 << 12)
eat()
pins = 0
try:
    while pins < 2000:
        backend.pin()
        pins += 1
except TooManyPinsError:
    pass
print(pins)
backend.close()
"""


@pytest.mark.usefixtures("no_shared_memory")
@pytest.mark.parametrize(("when", "pins"), [("after", MAX_PINS), ("before", 38)])
def test_read_transactions_work_on_a_full_disk(small_disk: Path, when: str, pins: int) -> None:
    """In an old directory the reader table has only one block, so fewer read transactions can be open concurrently."""
    store = small_disk / "store"
    Backend.open(store, map_size_bytes=1 << 20, reserve_step_bytes=1 << 12).close()
    if when == "before":
        first = (store / "lock.mdb").read_bytes()[:4096]
        (store / "lock.mdb").write_bytes(first)
        os.truncate(store / "lock.mdb", 65_664)
    done = subprocess.run(
        [sys.executable, "-c", _READ_ON_A_FULL_DISK, str(small_disk), when], capture_output=True, text=True
    )
    assert (done.returncode, done.stdout.strip()) == (0, str(pins)), done.stderr


def test_headroom_needs_free_disk_space(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A small store has not reserved blocks for its growth yet."""
    backend = Backend.open(tmp_path)
    free_bytes = AHEAD_BYTES
    monkeypatch.setattr(backend._space, "_free_bytes", lambda: free_bytes)
    backend.ensure_headroom(AHEAD_BYTES)
    free_bytes = AHEAD_BYTES // 2
    with pytest.raises(NoSpaceError):
        backend.ensure_headroom(AHEAD_BYTES)
    backend.close()


def test_the_reader_table_needs_at_least_one_block(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(reader_table, "MEMORY_DIRECTORY", str(tmp_path))
    monkeypatch.setattr(os, "posix_fallocate", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with pytest.raises(NoSpaceError, match="the disk is full"), reader_table.placed(tmp_path, 100):
        pass


def test_a_full_disk_prevents_writes_but_not_the_start(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr(os, "posix_fallocate", Mock(side_effect=OSError(errno.ENOSPC, "full")))
    with (tmp_path / "data.mdb").open("wb") as file:
        reservation = Reservation(file.fileno(), MIB, 16 * MIB, kept_bytes=0, size_bytes=MIB)
        space = SpaceTracker(reservation, 4096, lambda: 0, lambda: False)
        space.note_end(MIB)
        space.reserve_if_possible()
        assert "no free disk space for the store to grow" in caplog.text
        with pytest.raises(NoSpaceError):
            space.check(1, 1)


@pytest.mark.parametrize(
    ("filesystem", "expected"), [("btrfs", [True] * 3), ("ext4", [False] * 3), ("xfs", [True, True, False])]
)
def test_rewriting_takes_blocks_if_they_are_copied_or_shared(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, filesystem: str, expected: list[bool]
) -> None:
    """The blocks are shared only at the first check, whose result is cached."""
    times = [0.0, copy_on_write.RECHECK_S / 2, copy_on_write.RECHECK_S]
    monkeypatch.setattr(copy_on_write, "time", Mock(monotonic=Mock(side_effect=times)))
    monkeypatch.setattr(copy_on_write, "mount_of", lambda path: volume.Mount(path, filesystem, "", (), ""))
    monkeypatch.setattr(copy_on_write, "has_shared_blocks", Mock(side_effect=[True, False]))
    takes_blocks = copy_on_write.CopyOnWrite(-1, tmp_path)
    assert [takes_blocks() for _ in times] == expected


@pytest.mark.slow
def test_copy_on_write_file_system_needs_space_for_rewrites(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    backend = Backend.open(tmp_path)
    fill(backend, {b"%d" % n: bytes(MIB) for n in range(100)})
    free_bytes, copies = AHEAD_BYTES + 90 * MIB, False
    monkeypatch.setattr(backend._space, "_free_bytes", lambda: free_bytes)
    monkeypatch.setattr(backend._space, "_rewriting_takes_blocks", lambda: copies)
    backend.ensure_headroom(AHEAD_BYTES)
    copies = True
    with pytest.raises(NoSpaceError):
        backend.ensure_headroom(AHEAD_BYTES)
    backend.check_batch(MIB, 100)  # already accepted writes still fit
    free_bytes, before_bytes = 2 * MIB, free_bytes
    with pytest.raises(NoSpaceError):
        backend.check_batch(MIB, 100)
    free_bytes = before_bytes + 12 * MIB
    with pytest.raises(NoSpaceError):
        backend.ensure_headroom(AHEAD_BYTES)  # hysteresis: the result must not flap with every small file
    free_bytes += 40 * MIB
    backend.ensure_headroom(AHEAD_BYTES)
    backend.close()


@pytest.mark.disk
@pytest.mark.usefixtures("no_shared_memory")
def test_existing_blocks_are_not_allocated_again(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A full XFS would reject them, although they exist, and the log must be replayed."""
    backend = Backend.open(tmp_path)
    backend.reserve(20 * MIB)
    backend.close()
    skip_without_extents(tmp_path)

    def no_space(_fd: int, _offset: int, _size: int) -> None:
        raise OSError(errno.ENOSPC, "No space left on device")

    monkeypatch.setattr(os, "posix_fallocate", no_space)
    backend = Backend.open(tmp_path)
    backend.reserve_batch(20 * MIB, 0)
    txn = backend.begin_write()
    for n in range(18):
        backend.tables.current.put(txn, b"%d" % n, bytes(MIB))
    backend.close()


def test_blocks_end_stops_at_the_first_hole(tmp_path: Path) -> None:
    with (tmp_path / "file").open("w+b") as file:
        os.posix_fallocate(file.fileno(), 0, MIB)
        os.posix_fallocate(file.fileno(), 3 * MIB, MIB)
        os.truncate(tmp_path / "file", 9 * MIB)
        assert blocks_end(file.fileno()) in (MIB, 0)  # 0: this file system does not report extents
        assert not has_shared_blocks(file.fileno())


def test_page_cache_is_dropped_after_an_unclean_shutdown(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The kernel may have failed to write a page, and still cache it."""
    backend = stores.open(tmp_path)
    fill(backend, {b"key": b"value"})
    checkpoint(backend)
    stores.drop(backend)
    dropped = []
    monkeypatch.setattr(
        os, "posix_fadvise", lambda fd, *range_and_advice: dropped.append((os.fstat(fd).st_ino, *range_and_advice))
    )
    data = (tmp_path / "data.mdb").stat().st_ino
    assert content(stores.open(tmp_path))[b"key"] == b"value"
    assert dropped == [(data, 0, 0, os.POSIX_FADV_DONTNEED), (data, 0, 0, os.POSIX_FADV_RANDOM)]


def test_store_opens_despite_unusual_mount_names(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Any other volume of the machine may have one: in Latin-1, or with a character that ends a line elsewhere."""
    mounts = tmp_path / "mountinfo"
    mounts.write_bytes(
        b"21 1 8:1 / / rw,relatime shared:1 - ext4 /dev/sda1 rw\n"
        b"22 21 8:2 / /media/Fotos_\xe4 rw,relatime shared:2 - ext4 /dev/sdb1 rw\n"
        b"23 21 8:3 / /media/a\x0cb rw,relatime shared:3 - ext4 /dev/sdc1 rw\n"
    )
    monkeypatch.setattr(volume, "_MOUNTS", mounts)
    Backend.open(tmp_path / "store").close()
    mount = volume.mount_of(Path("/media/a\x0cb/store"))
    assert mount is not None
    assert mount.source == "/dev/sdc1"


@pytest.mark.parametrize("code", [errno.EPERM, errno.EOPNOTSUPP])
def test_a_file_system_without_hard_links(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch, code: int
) -> None:
    def fail(*_: object) -> None:
        raise OSError(code, os.strerror(code))

    monkeypatch.setattr(os, "link", fail)
    backend = stores.open(tmp_path)
    for value in (b"1", b"2"):
        fill(backend, {b"k": value})
        checkpoint(backend)
    stores.drop(backend)
    assert content(stores.open(tmp_path)) == {b"k": b"2"}


def test_store_is_replaced_even_if_no_thread_can_be_started(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Snapshot readers of the old file can still be closed."""
    backend = stores.open(tmp_path)
    fill(backend, {b"k": b"v"})
    copy = backend.begin_snapshot()
    job = backend.begin_defragment()
    job.run()

    def fail(_thread: threading.Thread) -> None:
        raise RuntimeError("can't start new thread")

    with monkeypatch.context() as patch:
        patch.setattr(threading.Thread, "start", fail)
        backend.finish_defragment(job)
        copy.close()
    assert backend.pin_count == 0
    assert content(backend) == {b"k": b"v"}


def test_abandoned_copy_is_deleted_off_the_event_loop(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The event loop would block while the kernel frees its blocks."""
    backend = stores.open(tmp_path)
    job = backend.begin_defragment()
    job.run()
    last_closed_by = []
    real = os.close
    inode = job.path.stat().st_ino

    def recording(fd: int) -> None:
        if os.fstat(fd).st_ino == inode:
            last_closed_by.append(threading.current_thread().name)
        real(fd)

    monkeypatch.setattr(os, "close", recording)
    backend.abandon_defragment(job)
    assert not job.path.exists()
    for thread in threading.enumerate():
        if thread.name == "free-blocks":
            thread.join()
    assert last_closed_by == ["free-blocks"]
