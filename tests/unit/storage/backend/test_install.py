"""A received snapshot replaces the open store, and snapshot readers of the old one can finish (RF-45)."""

from __future__ import annotations

import errno
import os
import threading
from pathlib import Path

import pytest

from raftkv.storage.backend.backend import Backend
from raftkv.storage.backend.durability import datadir
from raftkv.storage.backend.errors import BackendError, PinsOpenError, TooManyPinsError
from raftkv.storage.backend.schema import Meta, pack_consistent_index, pack_u64
from raftkv.storage.backend.snapshot.received import ReceivedSnapshot, resolve_received
from tests.support.patience import PATIENCE_S
from tests.support.waiting import wait_until
from tests.unit.storage.backend.received_support import (
    AFTER,
    NEW,
    OLD,
    OLD_POSITION,
    OPEN,
    OUR_ID,
    POSITION,
    read_all_chunks,
    receive,
    receiver,
    sender,
    snapshot_bytes,
    store_info,
)
from tests.unit.storage.backend.support import Stores, checkpoint, content, fill


class Transfer:
    """This member's store, and a snapshot received from a peer."""

    def __init__(self, directory: Path, stores: Stores) -> None:
        self.directory = directory / "ours"
        self.data = snapshot_bytes(sender(stores, directory / "sender"))
        self.backend = receiver(stores, self.directory)
        self.received = receive(self.directory, self.data)


@pytest.fixture
def transfer(tmp_path: Path, stores: Stores) -> Transfer:
    return Transfer(tmp_path, stores)


def test_received_snapshot_replaces_the_store(transfer: Transfer, stores: Stores) -> None:
    """It has the new content, this member's id and the right durable index: immediately, after a restart, and after a
    reboot."""
    backend, old_tables = transfer.backend, transfer.backend.tables
    assert old_tables.current.get(backend.read(), b"000") == OLD[b"000"]
    backend.install(transfer.received)
    assert backend.tables is not old_tables
    assert backend.tables == old_tables
    assert content(backend) == NEW
    assert backend.tables.meta.get(backend.read(), Meta.MEMBER_ID) == pack_u64(OUR_ID)
    assert backend.tables.meta.get(backend.read(), Meta.CONSISTENT_INDEX) == pack_consistent_index(*POSITION)
    assert backend.durable_index == POSITION[0]
    assert {path.name for path in transfer.directory.iterdir()} == {
        "data.mdb", "checkpoint", "checkpoint.tmp", "backend.lock",
    }  # fmt: skip
    fill(backend, AFTER)
    checkpoint(backend)
    stores.drop(backend)
    again = stores.open(transfer.directory)
    assert (again.recovered.swapped, again.recovered[-2:]) == (False, POSITION)
    assert content(again) == NEW | AFTER


def test_power_cut_after_install_recovers_the_new_store(transfer: Transfer, stores: Stores) -> None:
    """Writing the old file's checkpoint into the new file would destroy it."""
    checkpoint(transfer.backend)
    transfer.backend.install(transfer.received)
    fill(transfer.backend, AFTER)
    stores.drop(transfer.backend)
    again = stores.open(transfer.directory)
    assert (again.recovered.rolled_back, again.recovered[-2:]) == (True, POSITION)
    assert content(again) == NEW


def test_open_transaction_is_discarded(transfer: Transfer) -> None:
    """The received store is newer, and the old consistent index must not get into it."""
    reported: list[object] = []
    transfer.backend.before_commit = reported.append
    fill_open(transfer.backend)
    transfer.backend.reserve_batch(1000, 3)
    transfer.backend.install(transfer.received)
    assert (reported, transfer.backend.open_bytes) == ([], 0)
    assert content(transfer.backend) == NEW
    fill_open(transfer.backend)
    transfer.backend.commit()
    assert len(reported) == 1
    assert content(transfer.backend) == NEW | OPEN


def fill_open(backend: Backend) -> None:
    for key, value in OPEN.items():
        backend.tables.current.put(backend.begin_write(), key, value)


def test_snapshots_can_be_installed_repeatedly(tmp_path: Path, stores: Stores, transfer: Transfer) -> None:
    """With reads and writes in between."""
    backend = transfer.backend
    backend.install(transfer.received)
    fill(backend, AFTER)
    for iteration in range(3):
        received = receive(transfer.directory, transfer.data)
        assert backend.tables.current.get(backend.read(), b"after") == AFTER[b"after"]
        backend.install(received)
        assert content(backend) == NEW
        fill(backend, AFTER | {b"turn": b"%d" % iteration})
    stores.close(backend)
    assert not stores.open(transfer.directory).recovered.rolled_back


# --- readers of the old store -----------------------------------------------------------------------------------


def test_open_pins_block_the_install(transfer: Transfer) -> None:
    backend = transfer.backend
    pin = backend.pin()
    assert (backend.pin_count, backend.blocking_pin_count) == (1, 1)
    with pytest.raises(PinsOpenError, match="1 snapshots"):
        backend.install(transfer.received)
    assert dict(backend.tables.current.items(pin.txn)) == OLD
    fill(backend, AFTER)
    pin.close()
    backend.install(transfer.received)
    assert content(backend) == NEW


def test_new_pins_can_be_rejected(transfer: Transfer) -> None:
    """Otherwise the wait for the open ones might never end. Everything else still works."""
    backend = transfer.backend
    pin = backend.pin()
    backend.reject_pins = True
    for call in (backend.pin, backend.begin_snapshot):
        with pytest.raises(TooManyPinsError, match="about to be replaced"):
            call()
    assert backend.tables.current.get(backend.read(), b"000") == OLD[b"000"]
    fill(backend, AFTER)
    checkpoint(backend)
    pin.close()
    backend.install(transfer.received)
    with pytest.raises(TooManyPinsError):
        backend.pin()
    backend.reject_pins = False
    backend.pin().close()


def test_snapshot_reader_survives_an_install(tmp_path: Path, stores: Stores, transfer: Transfer) -> None:
    """It reads the old file, which is unlinked and no longer changes, so the snapshot is complete."""
    backend = transfer.backend
    copy = backend.begin_snapshot()
    first = copy.read(0, 64 << 10)
    fill(backend, dict.fromkeys(OLD, b"later" * 200))
    assert (backend.pin_count, backend.blocking_pin_count) == (1, 0)
    backend.install(transfer.received)
    assert backend.pin_count == 0
    for iteration in range(20):
        fill(backend, dict.fromkeys(NEW, b"%d" % iteration * 400))
        checkpoint(backend)
    rest = bytearray(first)
    while chunk := copy.read(len(rest), 32 << 10):
        rest += chunk
    assert (len(rest), copy.consistent_index, copy.term) == (copy.size_bytes, *OLD_POSITION)
    copy.close()
    copy.close()
    (tmp_path / "received").write_bytes(rest)
    datadir.install(tmp_path / "other", tmp_path / "received")
    assert content(stores.open(tmp_path / "other")) == OLD


def test_snapshot_readers_in_threads_survive_an_install(transfer: Transfer) -> None:
    copies = [transfer.backend.begin_snapshot() for _ in range(3)]
    expected, results = read_all_chunks(copies[0]), [b""] * 3
    started = threading.Barrier(4)

    def read_all(number: int) -> None:
        started.wait(PATIENCE_S)
        for _ in range(20):
            results[number] = read_all_chunks(copies[number])

    threads = [threading.Thread(target=read_all, args=(number,)) for number in range(3)]
    for thread in threads:
        thread.start()
    started.wait(PATIENCE_S)
    transfer.backend.install(transfer.received)
    fill(transfer.backend, dict.fromkeys(NEW, b"later" * 200))
    for thread in threads:
        thread.join()
    assert results == [expected] * 3
    for copy in copies:
        copy.close()


def test_snapshot_reader_survives_a_defragmentation(transfer: Transfer) -> None:
    copy = transfer.backend.begin_snapshot()
    expected = read_all_chunks(copy)
    job = transfer.backend.begin_defragment()
    job.run()
    transfer.backend.finish_defragment(job)
    fill(transfer.backend, dict.fromkeys(OLD, b"later" * 200))
    assert read_all_chunks(copy) == expected
    copy.close()


def test_old_file_is_closed_with_its_last_reader(transfer: Transfer) -> None:
    """Otherwise its blocks would stay in use."""
    copy = transfer.backend.begin_snapshot()
    transfer.backend.install(transfer.received)
    wait_until("the old file is unlinked but open", lambda: len(unnamed_files(transfer.directory)) == 1)
    copy.close()
    wait_until("the old file is closed", lambda: not unnamed_files(transfer.directory))


def unnamed_files(directory: Path) -> list[str]:
    """Descriptors of this process for unlinked files of `directory`."""
    found = []
    for entry in os.listdir("/proc/self/fd"):
        try:
            target = os.readlink(f"/proc/self/fd/{entry}")
        except FileNotFoundError:
            continue  # that of the listing itself, or one that a thread has just closed
        if target.startswith(str(directory)) and target.endswith(" (deleted)"):
            found.append(target)
    return found


# --- sizes ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(("our_map_bytes", "their_map_bytes"), [(16 << 20, 64 << 20), (64 << 20, 16 << 20)])
def test_larger_snapshot_from_a_peer_with_another_map_size(
    tmp_path: Path, stores: Stores, our_map_bytes: int, their_map_bytes: int
) -> None:
    """The map size in the received file does not matter. Sizes and reserved blocks are those of the new file."""
    big = {b"%05d" % n: b"v" * 3000 for n in range(2000)}
    source = sender(stores, tmp_path / "sender", big, their_map_bytes)
    backend = receiver(stores, tmp_path / "ours", our_map_bytes)
    received = receive(tmp_path / "ours", snapshot_bytes(source))
    info = store_info(received.path)
    backend.install(received)
    assert backend._env.info()["map_size"] == our_map_bytes
    assert backend.size_bytes >= info.size_bytes > 6 << 20
    free_bytes = backend.size_bytes - backend.in_use_bytes
    assert free_bytes == pytest.approx(source.size_bytes - source.in_use_bytes, abs=10 * 4096)
    blocks_bytes = os.stat(tmp_path / "ours" / "data.mdb").st_blocks * 512
    assert backend.size_bytes + (64 << 10) <= backend._reservation.reserved_bytes <= blocks_bytes
    backend.reserve_batch(1 << 20, 100)
    assert os.stat(tmp_path / "ours" / "data.mdb").st_blocks * 512 >= backend.size_bytes + (1 << 20)
    fill(backend, AFTER | {b"large": bytes(1 << 20)})
    checkpoint(backend)
    stores.close(backend)
    again = stores.open(tmp_path / "ours", our_map_bytes)
    assert again._env.info()["map_size"] == our_map_bytes
    assert content(again) == big | AFTER | {b"large": bytes(1 << 20)}


def test_a_store_that_fills_our_map_can_be_read(tmp_path: Path, stores: Stores) -> None:
    """Writes are rejected as on a full disk (PY-30), not in the middle of a transaction."""
    big = {b"%05d" % n: b"v" * 3000 for n in range(500)}
    backend = receiver(stores, tmp_path / "ours", 1 << 20)
    backend.install(receive(tmp_path / "ours", snapshot_bytes(sender(stores, tmp_path / "sender", big))))
    assert content(backend) == big
    with pytest.raises(Exception, match="its memory map has only"):
        backend.reserve_batch(100_000, 10)
    stores.close(backend)
    assert content(stores.open(tmp_path / "ours", map_size_bytes=16 << 20)) == big


# --- errors -----------------------------------------------------------------------------------------------------


def test_install_checks_its_preconditions(tmp_path: Path, stores: Stores, transfer: Transfer) -> None:
    half = ReceivedSnapshot(tmp_path / "elsewhere", len(transfer.data))
    with pytest.raises(AssertionError, match="incomplete"):
        transfer.backend.install(half)
    half.discard()
    with pytest.raises(AssertionError, match="another directory"):
        transfer.backend.install(receive(tmp_path / "elsewhere", transfer.data))
    fill(transfer.backend, AFTER)
    point = transfer.backend.begin_checkpoint()
    assert point is not None
    with pytest.raises(AssertionError, match="in flight"):
        transfer.backend.install(transfer.received)
    point.sync()
    transfer.backend.end_checkpoint(point)
    job = transfer.backend.begin_defragment()
    with pytest.raises(AssertionError, match="in progress"):
        transfer.backend.install(transfer.received)
    transfer.backend.abandon_defragment(job)
    transfer.backend.install(transfer.received)


def next_start(transfer: Transfer, stores: Stores) -> dict[bytes, bytes]:
    """Starts the next process after the WAL has recorded the snapshot."""
    resolve_received(transfer.directory, POSITION)
    return content(stores.open(transfer.directory))


def test_poisoned_backend_defers_the_install_to_the_next_start(transfer: Transfer, stores: Stores) -> None:
    """The state in memory may still contain what was dropped, so the member must restart."""
    transfer.backend.poison(RuntimeError("a bug"))
    with pytest.raises(BackendError, match="restart this member"):
        transfer.backend.install(transfer.received)
    stores.close(transfer.backend)
    assert next_start(transfer, stores) == NEW


def test_store_is_not_replaced_after_a_failed_sync(
    transfer: Transfer, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    fill(transfer.backend, AFTER)
    point = transfer.backend.begin_checkpoint()
    assert point is not None
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", broken)
        with pytest.raises(OSError, match="input/output"):
            point.sync()
    transfer.backend.end_checkpoint(point)
    with pytest.raises(BackendError, match="restart this member"):
        transfer.backend.install(transfer.received)
    job = transfer.backend.begin_defragment()
    job.run()
    with pytest.raises(BackendError, match="restart this member"):
        transfer.backend.finish_defragment(job)
    stores.close(transfer.backend)
    assert next_start(transfer, stores) == NEW


def broken(*_: object, **__: object) -> None:
    raise OSError(errno.EIO, "input/output error")


class FailAt:
    """Every call that changes files or names works, except the nth."""

    CALLS = ("rename", "fsync", "fdatasync", "link", "ftruncate", "unlink")

    def __init__(self, patch: pytest.MonkeyPatch, number: int) -> None:
        self.left = number
        for name in self.CALLS:
            patch.setattr(os, name, self._wrap(getattr(os, name)))

    def _wrap(self, call):
        def counted(*args, **kwargs):
            self.left -= 1
            if self.left == -1:
                broken()
            return call(*args, **kwargs)

        return counted


@pytest.mark.slow
def test_an_error_at_any_step_closes_the_backend_and_the_next_start_finishes(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It stays closed: no write, no checkpoint, and it closes no other file's descriptor."""
    number = failures = 0
    while True:
        transfer = Transfer(tmp_path / str(number), stores)
        with monkeypatch.context() as patch:
            steps = FailAt(patch, number)
            try:
                transfer.backend.install(transfer.received)
            except OSError:
                failures += 1
            else:
                break
        assert steps.left < 0
        for call in (
            transfer.backend.begin_write,
            transfer.backend.commit,
            transfer.backend.pin,
            transfer.backend.begin_snapshot,
        ):
            with pytest.raises(BackendError, match="restart this member"):
                call()
        taken = os.open(tmp_path, os.O_RDONLY)  # would be the victim of a second close
        stores.close(transfer.backend)
        os.fstat(taken)
        os.close(taken)
        assert next_start(transfer, stores) == NEW
        number += 1
    assert steps.left >= 0
    assert failures == number > 12
    assert content(transfer.backend) == NEW


@pytest.mark.slow
def test_a_failed_defragmentation_closes_the_backend_too(
    tmp_path: Path, stores: Stores, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Commits after the copy was staged would be lost by the swap at the next open."""
    number = 0
    while True:
        backend = receiver(stores, tmp_path / str(number))
        checkpoint(backend)
        job = backend.begin_defragment()
        job.run()
        with monkeypatch.context() as patch:
            FailAt(patch, number)
            try:
                backend.finish_defragment(job)
            except OSError:
                pass
            else:
                break
        with pytest.raises(BackendError, match="restart this member"):
            backend.begin_write()
        stores.close(backend)
        assert content(stores.open(tmp_path / str(number))) == OLD
        number += 1
    assert number > 12


def test_old_file_is_freed_off_the_event_loop(transfer: Transfer) -> None:
    """The last descriptor of the old file is not closed on the loop: freeing its blocks takes long."""
    closed_on = []
    real = os.close

    def recording(fd: int) -> None:
        if os.fstat(fd).st_ino == inode:
            closed_on.append(threading.current_thread().name)
        real(fd)

    inode = os.stat(transfer.directory / "data.mdb").st_ino
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "close", recording)
        transfer.backend.install(transfer.received)
        wait_until("both descriptors are closed", lambda: len(closed_on) == 2)
    assert closed_on == ["MainThread", "free-blocks"]
