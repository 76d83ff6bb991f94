"""After a failed sync, the page cache shows data that is not on disk, and the kernel says that nothing is left to
write."""

import os
import random
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any

import pytest

from raftkv.raft.types import HardState
from raftkv.storage.wal.errors import WalIoError
from tests.unit.storage.wal.simulated_disk import SimulatedDisk
from tests.unit.storage.wal.support import abandon, create, entries, entry, read, reopen, save, segments

SEEDS = range(8)
"""Each loses other sectors of a failed sync."""


@pytest.fixture
def attach(directory: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[Callable[[int], SimulatedDisk]]:
    """Consider everything in the directory durable, and simulate the disk from now on."""
    disks: list[SimulatedDisk] = []

    def attach(seed: int) -> SimulatedDisk:
        disks.append(SimulatedDisk(directory, random.Random(seed)))
        disks[-1].install(monkeypatch)
        return disks[-1]

    yield attach
    for disk in disks:
        disk.close()


Attach = Callable[[int], SimulatedDisk]


@pytest.mark.parametrize("seed", SEEDS)
def test_data_of_a_failed_sync_is_written_again(directory: Path, attach: Attach, seed: int) -> None:
    """RF-73. The next start makes it part of the log, and later entries are acknowledged after it."""
    wal = create(directory)
    save(wal, *entries(1, 3))
    disk = attach(seed)
    disk.failure_rate = 1.0
    with pytest.raises(WalIoError):
        save(wal, entry(4, data=bytes(range(256)) * 8))
    abandon(wal)
    disk.failure_rate = 0.0
    wal, contents = reopen(directory)
    assert contents.last.index == 4
    save(wal, entry(5))
    abandon(wal)
    disk.cut_power()
    assert [each.index for each in read(directory).entries] == [1, 2, 3, 4, 5]


def test_earlier_write_error_does_not_prevent_a_start(directory: Path, attach: Attach) -> None:
    """The process was killed, and the kernel still has an error to report."""
    wal = create(directory)
    save(wal, entry(1), state=HardState(1, 1, 0))
    disk = attach(0)
    save(wal, state=HardState(1, 1, 1))  # a commit index is not synced
    abandon(wal)
    disk.fail_in_background()
    wal, contents = reopen(directory)
    assert contents.hard_state.commit == 1
    save(wal, entry(2))
    abandon(wal)
    disk.cut_power()
    contents = read(directory)
    assert (contents.last.index, contents.hard_state.commit) == (2, 1)


@pytest.mark.parametrize("seed", SEEDS)
def test_seal_of_a_failed_sync_is_written_again(directory: Path, attach: Attach, seed: int) -> None:
    wal = create(directory)
    save(wal, entry(1))
    disk = attach(seed)
    disk.failure_rate = 1.0
    with pytest.raises(WalIoError, match="closing"):
        wal.close()
    disk.failure_rate = 0.0
    wal, _ = reopen(directory)
    save(wal, entry(2))
    abandon(wal)
    disk.cut_power()
    contents = read(directory)
    assert (contents.last.index, contents.torn) == (2, None)


@pytest.mark.parametrize("seed", SEEDS)
def test_torn_tail_is_removed_again_if_the_zeros_were_not_synced(directory: Path, attach: Attach, seed: int) -> None:
    """Otherwise a valid record after it could reappear with the next power failure."""
    wal = create(directory)
    save(wal, entry(1), state=HardState(1, 1, 0))
    lost = wal._offset
    save(wal, state=HardState(1, 1, 1))  # a commit index is not synced
    found = wal._offset
    save(wal, state=HardState(1, 1, 1))
    abandon(wal)
    with segments(directory)[0].open("r+b") as file:
        file.seek(lost)
        file.write(bytes(found - lost))
    disk = attach(seed)
    disk.failure_rate = 1.0
    with pytest.raises(WalIoError):
        reopen(directory)
    disk.failure_rate = 0.0
    wal, contents = reopen(directory)
    assert contents.entries == [entry(1)]
    abandon(wal)
    disk.cut_power()
    assert read(directory).torn is None
    assert not any(segments(directory)[0].read_bytes()[found:])


@pytest.mark.parametrize("closed", [True, False], ids=["closed", "killed"])
def test_synced_data_is_not_written_again(directory: Path, monkeypatch: pytest.MonkeyPatch, closed: bool) -> None:
    """A start writes a block or two, however long the log is."""
    wal = create(directory, segment_bytes=1 << 20)
    for index in range(1, 100):
        save(wal, entry(index, data=bytes(5000)))
    (wal.close if closed else lambda: abandon(wal))()
    written = 0
    real = os.pwritev

    def count(descriptor: int, parts: list[bytes], offset: int) -> Any:
        nonlocal written
        written += sum(map(len, parts))
        return real(descriptor, parts, offset)

    monkeypatch.setattr(os, "pwritev", count)
    wal, contents = reopen(directory)
    abandon(wal)
    assert contents.last.index == 99
    assert 0 < written < 3 * 4096
