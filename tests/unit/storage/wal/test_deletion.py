"""Old segments are deleted in the background, and without fallocate new ones are reserved in steps."""

import errno
import os
from pathlib import Path
from unittest.mock import Mock

import pytest

from raftkv.storage.wal import deleter, files
from raftkv.storage.wal.wal import Wal
from tests.unit.storage.wal.support import SEGMENT_BYTES, Deletions, create, entry, read, save, segments

NO_SPACE = OSError(errno.ENOSPC, "No space left on device")


def fill(wal: Wal, segment_count: int) -> int:
    """Write until the log has this many segments. Returns the last index."""
    while wal.segment_count < segment_count:
        save(wal, entry(wal._staged_last.index + 1, data=bytes(100)))
    return wal._staged_last.index


def undeleted(directory: Path) -> list[Path]:
    return list(directory.glob("deleted-*"))


@pytest.fixture
def wal(directory: Path, monkeypatch: pytest.MonkeyPatch, deletions: Deletions) -> Wal:
    """Its first two segments are released, and too small to be recycled. Deletions end when they are waited for."""
    monkeypatch.setattr(files, "FIRST_SEGMENT_BYTES", SEGMENT_BYTES // 4)
    deletions.is_slow = lambda: True
    wal = create(directory)
    wal.release_before(fill(wal, 3))
    return wal


def test_only_closing_waits_for_deletions(wal: Wal, directory: Path) -> None:
    wal.maintain()
    assert len(segments(directory)) == 1
    last = fill(wal, 3)
    assert len(undeleted(directory)) == 2
    wal.close()
    assert not undeleted(directory)
    assert read(directory).last.index == last


@pytest.mark.parametrize("is_maintained", [True, False], ids=["prepared", "needed now"])
def test_full_disk_waits_for_the_space_of_old_segments(
    wal: Wal, directory: Path, monkeypatch: pytest.MonkeyPatch, is_maintained: bool
) -> None:
    allocate = os.posix_fallocate

    def nearly_full(descriptor: int, offset: int, size_bytes: int) -> None:
        if undeleted(directory):
            raise NO_SPACE
        allocate(descriptor, offset, size_bytes)

    monkeypatch.setattr(os, "posix_fallocate", nearly_full)
    if is_maintained:
        wal.maintain()
    else:
        save(wal, entry(wal._staged_last.index + 1, data=bytes(SEGMENT_BYTES - 300)))
    assert not wal.preallocate_failed
    assert not undeleted(directory)
    wal.close()


@pytest.mark.parametrize("lacking", ["space for a name", "threads"])
def test_segments_are_deleted_at_once_if_there_is_no_other_way(
    wal: Wal, directory: Path, monkeypatch: pytest.MonkeyPatch, lacking: str
) -> None:
    if lacking == "threads":
        monkeypatch.setattr(deleter.threading, "Thread", lambda **_: Mock(start=Mock(side_effect=RuntimeError)))
    else:
        monkeypatch.setattr(os, "rename", Mock(side_effect=NO_SPACE))
    wal.maintain()
    assert (len(segments(directory)), undeleted(directory)) == (1, [])
    wal.close()


def test_next_start_repeats_a_failed_deletion(wal: Wal, directory: Path, caplog: pytest.LogCaptureFixture) -> None:
    wal.maintain()
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(Path, "unlink", Mock(side_effect=OSError(errno.EIO, "Input/output error")))
        wal.close()
    assert "failed to delete an old WAL file" in caplog.text
    assert undeleted(directory)
    read(directory)
    assert not undeleted(directory)


@pytest.mark.sources
@pytest.mark.parametrize("steps", [2, 5], ids=["needed early", "complete"])
def test_without_fallocate_zeros_reserve_a_segment(
    directory: Path, monkeypatch: pytest.MonkeyPatch, steps: int
) -> None:
    wal = create(directory)
    allocate = Mock(wraps=os.posix_fallocate)
    monkeypatch.setattr(os, "posix_fallocate", allocate)
    monkeypatch.setattr(files, "has_fallocate", lambda _descriptor: False)
    monkeypatch.setattr(files, "ZERO_STEP_BYTES", SEGMENT_BYTES // 4)
    for _ in range(steps):
        assert wal.maintenance_due
        assert not wal._pool.has_next
        wal.maintain()
    is_complete = steps == 5
    assert (wal._pool.has_next, allocate.called) == (is_complete, False)
    last = fill(wal, 2)
    assert allocate.called != is_complete
    wal.close()
    assert read(directory).last.index == last
