"""A new log is small, and its segments become larger."""

import errno
import os
from collections.abc import Callable
from pathlib import Path

import pytest

from raftkv.raft.types import Entry
from raftkv.storage.wal import files
from raftkv.storage.wal.wal import Wal
from tests.unit.storage.wal.support import abandon, create, entry, read, reopen, save, segments

FIRST_BYTES = 1024
LARGEST_BYTES = 8192


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    monkeypatch.setattr(files, "FIRST_SEGMENT_BYTES", FIRST_BYTES)
    return tmp_path / "wal"


def _sizes(directory: Path) -> list[int]:
    return [path.stat().st_size for path in segments(directory)]


def _maintain(wal: Wal) -> None:
    while wal.maintenance_due:
        wal.maintain()


def _fill(wal: Wal, segment_count: int, first: int = 1) -> int:
    """Write until the log has this many segments. Returns the index of the next entry."""
    index = first
    while wal.segment_count < segment_count:
        save(wal, entry(index, data=bytes(100)))
        _maintain(wal)
        index += 1
    return index


def test_new_log_is_small(tmp_path: Path) -> None:
    """With the sizes that a member uses."""
    wal = Wal.create(tmp_path / "wal", b"")
    while wal.maintain():
        pass
    assert sum(path.stat().st_blocks * 512 for path in (tmp_path / "wal").glob("*.*")) <= 12 << 20
    wal.close()


@pytest.mark.parametrize("reopened", [False, True])
def test_each_segment_is_twice_as_large_up_to_the_usual_size(directory: Path, reopened: bool) -> None:
    wal, index = create(directory, segment_bytes=LARGEST_BYTES), 1
    for count in range(2, 7):
        index = _fill(wal, count, index)
        if reopened:
            abandon(wal)
            wal, _ = Wal.open(directory, segment_bytes=LARGEST_BYTES)
    wal.close()
    assert _sizes(directory) == [1024, 2048, 4096, 8192, 8192, 8192]
    contents = read(directory)
    assert [each.index for each in contents.entries] == list(range(1, index))


def test_next_segment_is_ready_before_it_is_needed(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """No sync has to wait for disk space, neither while segments grow nor later."""
    wal = create(directory, segment_bytes=LARGEST_BYTES)
    _maintain(wal)
    reserve = os.posix_fallocate
    for index in range(1, 600):
        wal.stage(None, [entry(index, data=bytes(100))])
        with monkeypatch.context() as patch:
            patch.setattr(os, "posix_fallocate", None)
            wal.sync()
        assert os.posix_fallocate is reserve
        wal.release_before(index - 100)
        _maintain(wal)
    wal.close()
    assert set(_sizes(directory)) == {LARGEST_BYTES}


def test_log_with_large_segments_keeps_their_size(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(files, "FIRST_SEGMENT_BYTES", LARGEST_BYTES)
        wal = create(directory, segment_bytes=LARGEST_BYTES)
        save(wal, entry(1))
        wal.close()
    wal, contents = Wal.open(directory, segment_bytes=LARGEST_BYTES)
    assert contents.entries == [entry(1)]
    index = _fill(wal, 3, 2)
    wal.close()
    assert _sizes(directory) == [LARGEST_BYTES] * 3
    assert read(directory).last.index == index - 1


@pytest.mark.parametrize(
    ("size", "expected"),
    [(3000, [1024, 4096, 8192]), (8500, [1024, 8704, 8192])],
    ids=["larger than the next segment", "larger than any segment"],
)
def test_unit_that_is_too_large_for_the_next_segment(directory: Path, size: int, expected: list[int]) -> None:
    """The segment size grows as far as needed, and the prepared file of the old size is deleted."""
    wal = create(directory, segment_bytes=LARGEST_BYTES)
    _maintain(wal)
    large = Entry(1, 1, data=bytes(size))
    save(wal, large)
    index = _fill(wal, 3, 2)
    wal.close()
    sizes = _sizes(directory)
    assert [sizes[0], -(-sizes[1] // 512) * 512, sizes[2]] == expected
    assert {path.name for path in directory.glob("*.tmp")} <= {"next.tmp"}
    contents = read(directory)
    assert (contents.entries[0], contents.last.index) == (large, index - 1)


def _nearly_full_disk(directory: Path, reserve: Callable[[int, int, int], None]) -> Callable[[int, int, int], None]:
    """A disk with space for the current segment and the next one, but not for the first one as well."""

    def reserve_if_first_is_gone(descriptor: int, offset: int, size_bytes: int) -> None:
        if size_bytes > 2 * FIRST_BYTES and len(segments(directory)) > 1:
            raise OSError(errno.ENOSPC, "No space left on device")
        reserve(descriptor, offset, size_bytes)

    return reserve_if_first_is_gone


def test_deleting_small_segments_makes_space_on_a_full_disk(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """They are too small to be recycled, but their space may be enough for the next segment."""
    wal = create(directory, segment_bytes=LARGEST_BYTES)
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", _nearly_full_disk(directory, reserve=os.posix_fallocate))
        index = _fill(wal, 2)
        assert wal.preallocate_failed
        wal.release_before(index)
        wal.maintain()
        assert not wal.preallocate_failed
    wal.close()
    assert reopen(directory)[1].last.index == index - 1


def test_spare_that_has_become_too_small_is_deleted(directory: Path) -> None:
    directory.mkdir()
    pool = files.SegmentPool(directory, LARGEST_BYTES)
    (directory / "released").write_bytes(bytes(FIRST_BYTES))
    pool.recycle(directory / "released")
    assert pool.has_next
    pool.follow(FIRST_BYTES)
    assert (pool.has_next, list(directory.iterdir())) == (False, [])
