"""Crash tests: a killed process, a crash at every step of a file swap, and a full disk."""

from __future__ import annotations

import os
import resource
import shutil
import signal
import subprocess
import sys
from functools import partial
from pathlib import Path
from typing import NamedTuple

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability.datadir import install
from raftkv.storage.backend.errors import NoSpaceError
from raftkv.storage.backend.schema import Meta, pack_consistent_index
from raftkv.storage.backend.snapshot.new_store import NewStore
from tests.unit.storage.backend.support import CRASHED, CrashAt, Stores, checkpoint, content, fill, in_child


def test_a_kill_leaves_the_last_checkpoint(tmp_path: Path, stores: Stores) -> None:
    """It is complete, with the index from which the log continues (RF-50)."""
    reader, writer = os.pipe()
    pid = os.fork()
    if pid == 0:
        os.close(reader)
        _commit_forever(tmp_path, writer)
    os.close(writer)
    reported = b""
    while len(reported) < 8 * 300:
        reported += os.read(reader, 8)
    os.kill(pid, signal.SIGKILL)
    os.waitpid(pid, 0)
    while rest := os.read(reader, 1 << 16):
        reported += rest
    os.close(reader)
    last = int.from_bytes(reported[len(reported) // 8 * 8 - 8 : len(reported) // 8 * 8], "big")

    backend = stores.open(tmp_path)
    assert backend.recovered[:4] == (False, True, False, False)
    index = backend.recovered.consistent_index
    assert index % CHECKPOINT_EVERY == 0
    assert index >= last - CHECKPOINT_EVERY >= 200
    assert content(backend) == {b"%05d" % n: b"v%d" % index * 50 for n in range(20)}


CHECKPOINT_EVERY = 50


def _commit_forever(directory: Path, writer: int) -> None:
    try:
        stores = Stores()
        backend = stores.open(directory)
        index = 0
        while True:
            index += 1
            txn = backend.begin_write()
            for n in range(20):
                backend.tables.current.put(txn, b"%05d" % n, b"v%d" % index * 50)
            backend.tables.meta.put(txn, Meta.CONSISTENT_INDEX, pack_consistent_index(index, 1))
            backend.commit()
            os.write(writer, index.to_bytes(8, "big"))
            if index % CHECKPOINT_EVERY == 0:
                checkpoint(backend)
    finally:
        os._exit(99)


OLD = {b"%03d" % n: b"x" * 1000 for n in range(200)}
NEW = {b"%03d" % n: b"x" * 1000 for n in range(190, 200)}


def _shrunk(directory: Path) -> Backend:
    """A store whose checkpoint holds OLD, and whose later commits leave NEW."""
    backend = Stores().open(directory, map_size_bytes=4 << 20)
    fill(backend, OLD)
    checkpoint(backend)
    txn = backend.begin_write()
    for key in sorted(OLD.keys() - NEW.keys()):
        backend.tables.current.delete(txn, key)
    backend.commit()
    return backend


def _defragment(directory: Path, step: int) -> None:
    backend = _shrunk(directory)
    CrashAt(step)
    job = backend.begin_defragment()
    job.run()
    backend.finish_defragment(job)


def _create(directory: Path, step: int) -> None:
    CrashAt(step)
    Stores().open(directory)


def _install(directory: Path, step: int) -> None:
    CrashAt(step)
    install(directory, directory / "received")


class AfterCrash(NamedTuple):
    swapped: bool
    """A staged file was swapped in during the open."""
    content: dict[bytes, bytes]


def _reopen(directory: Path, stores: Stores) -> AfterCrash:
    """Opens the directory after a crash. The store must be intact and accept writes."""
    directory.mkdir(exist_ok=True)
    backend = stores.open(directory)
    found = AfterCrash(backend.recovered.swapped, content(backend))
    fill(backend, {b"after": b"1"})
    checkpoint(backend)
    names = {path.name for path in directory.iterdir()}
    assert names == {"data.mdb", "checkpoint", "checkpoint.tmp", "backend.lock"}
    stores.drop(backend)
    return found


@pytest.mark.slow
def test_defragment_survives_a_crash_at_each_step(tmp_path: Path, stores: Stores) -> None:
    step, found = 0, []
    while (status := in_child(partial(_defragment, tmp_path / str(step), step))) == CRASHED:
        found.append(_reopen(tmp_path / str(step), stores))
        step += 1
    assert status == 0
    # Not staged yet, staged, in place: the crashes hit all three phases. The old checkpoint is used before the copy is
    # staged, and never again afterwards.
    swapped = [each.swapped for each in found]
    first = swapped.index(True)
    assert 0 < first < first + sum(swapped) < len(found)
    assert all(swapped[first : first + sum(swapped)])
    assert [each.content for each in found] == [OLD] * first + [NEW] * (len(found) - first)


@pytest.mark.slow
def test_creating_survives_a_crash_at_each_step(tmp_path: Path, stores: Stores) -> None:
    step = 0
    while (status := in_child(partial(_create, tmp_path / str(step), step))) == CRASHED:
        found = _reopen(tmp_path / str(step), stores)
        assert found.content == {}
        step += 1
    assert status == 0
    assert step > 15


def test_install_survives_a_crash_at_each_step(tmp_path: Path, stores: Stores) -> None:
    source = stores.open(tmp_path / "source")
    fill(source, NEW)
    copy = source.begin_snapshot()
    with (tmp_path / "received").open("wb") as out:
        copy.write_to(out.write)
    copy.close()

    step, seen = 0, set()
    while True:
        directory = tmp_path / str(step)
        target = stores.open(directory, map_size_bytes=4 << 20)
        fill(target, OLD)
        checkpoint(target)
        stores.drop(target)
        shutil.copy(tmp_path / "received", directory / "received")

        status = in_child(partial(_install, directory, step))
        (directory / "received").unlink(missing_ok=True)
        now = content(stores.open(directory))
        assert now in (OLD, NEW)
        seen.add(len(now))
        if status != CRASHED:
            break
        step += 1
    assert status == 0
    assert now == NEW
    assert seen == {len(OLD), len(NEW)}


# --- a full disk --------------------------------------------------------------------------------------------


FILL_THE_DISK = """
import sys
from pathlib import Path
from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.errors import NoSpaceError
backend = Backend.open(Path(sys.argv[1]), reserve_step_bytes=1 << 20)
done = 0
try:
    while True:
        if sys.argv[2] == "reserve":
            backend.reserve_batch(30 * 1000, 3 * 30)
        txn = backend.begin_write()
        for n in range(30):
            backend.tables.current.put(txn, b"%08d" % (done + n), b"v" * 1000)
        backend.commit()
        done += 30
except NoSpaceError:
    pass
# The disk is really full for all other processes.
try:
    with open(sys.argv[1] + "/../filler", "wb", buffering=0) as file:
        while file.write(bytes(4096)):
            pass
except OSError:
    pass
# Reads, a commit inside the reservation, and checkpoints still work.
assert backend.tables.current.count(backend.read()) == done
for turn in range(5):
    backend.reserve(64 << 10)
    txn = backend.begin_write()
    backend.tables.current.put(txn, b"turn", b"%d" % turn)
    backend.commit()
    point = backend.begin_checkpoint()
    point.sync()
    backend.end_checkpoint(point)
try:
    backend.reserve(64 << 20)
except NoSpaceError:
    backend.close()
    # Opening again finds all of it, and still rejects the reservation.
    backend = Backend.open(Path(sys.argv[1]))
    assert not backend.recovered.rolled_back
    assert backend.tables.current.count(backend.read()) == done + 1
    try:
        backend.reserve(64 << 20)
    except NoSpaceError:
        backend.close()
        print(done)
"""


def _fill_the_disk(mount: Path, mode: str) -> subprocess.CompletedProcess[str]:
    def no_core() -> None:
        resource.setrlimit(resource.RLIMIT_CORE, (0, 0))

    return subprocess.run(
        [sys.executable, "-c", FILL_THE_DISK, str(mount / "snap"), mode],
        capture_output=True,
        text=True,
        timeout=60,
        preexec_fn=no_core,
    )


def test_full_disk_rejects_writes_and_keeps_existing_data(small_disk: Path) -> None:
    """PY-30: no SIGBUS, everything reserved works, everything written is readable."""
    done = _fill_the_disk(small_disk, "reserve")
    assert (done.returncode, done.stderr) == (0, "")
    assert int(done.stdout) > 3000


@pytest.mark.slow
def test_full_disk_causes_sigbus_without_a_reservation(small_disk: Path) -> None:
    """The danger is real: this is why `reserve` exists."""
    assert _fill_the_disk(small_disk, "careless").returncode == -signal.SIGBUS


def _leave_free(disk: Path, left_bytes: int) -> None:
    """Fills the disk until `left_bytes` are free."""
    counts = os.statvfs(disk)
    (disk / "others").write_bytes(bytes(counts.f_bavail * counts.f_frsize - left_bytes))


@pytest.mark.slow
def test_opening_a_new_store_fails_cleanly_on_a_full_disk(small_disk: Path) -> None:
    """At whichever step the disk fills up."""
    for pages in range(0, 40, 2):
        snap = small_disk / str(pages)
        snap.mkdir()
        _leave_free(small_disk, pages * 4096)

        def work(directory: Path = snap) -> None:
            with pytest.raises((NoSpaceError, OSError), match=r"the disk is full|No space left"):
                Backend.open(directory)

        assert in_child(work) == 0
        shutil.rmtree(snap)
        (small_disk / "others").unlink()


@pytest.mark.parametrize("pages", range(4))
def test_bulk_load_fails_cleanly_on_a_full_disk(small_disk: Path, pages: int) -> None:
    _leave_free(small_disk, pages * 4096)
    with pytest.raises(NoSpaceError):
        NewStore(small_disk / "new", 1 << 20)
    assert not (small_disk / "new").exists()
