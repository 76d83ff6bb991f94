"""Full and broken disks: noticed early if possible, reported with the right error, and never retried."""

import errno
import os
import resource
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from types import SimpleNamespace
from typing import NoReturn

import pytest

from raftkv.raft.types import HardState
from raftkv.storage.wal import wal as wal_module
from raftkv.storage.wal.errors import WalFullError, WalIoError
from tests.unit.storage.wal.support import SEGMENT_BYTES, create, entry, flip, lose_mark, read, reopen, save, segments


@contextmanager
def file_size_limit(size_bytes: int) -> Iterator[None]:
    """Limit the size of files in this process. The kernel then rejects writes as on a full disk."""
    soft, hard = resource.getrlimit(resource.RLIMIT_FSIZE)
    resource.setrlimit(resource.RLIMIT_FSIZE, (size_bytes, hard))
    try:
        yield
    finally:
        resource.setrlimit(resource.RLIMIT_FSIZE, (soft, hard))


def failing(number: int) -> "object":
    def fail(*_: object) -> NoReturn:
        raise OSError(number, os.strerror(number))

    return fail


def test_full_disk_is_noticed_while_the_current_segment_has_space(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wal_module, "RESERVE_BYTES", 1000)
    wal = create(directory)
    with file_size_limit(SEGMENT_BYTES - 1):
        assert not wal.maintain()
        assert wal.preallocate_failed
        assert not (directory / "next.tmp").exists()  # a partial reservation is released
        index = 0
        while wal.available_bytes > 200:
            index += 1
            save(wal, entry(index, data=bytes(100)))
        assert index > 5
        # The reserve still has space for a term, a vote, and the entry that raises the alarm.
        save(wal, entry(index + 1, data=bytes(200)), state=HardState(1, 1, 0))
        # The log does not retry until it is notified that there may be space.
        assert not wal.maintain()
    assert not wal.maintain()
    assert wal.preallocate_failed
    assert wal.disk_has_space(), "the file system does not know about the rlimit"
    wal.retry_preallocation()
    assert wal.preallocate_failed, "until an attempt succeeds"
    wal.maintain()
    assert not wal.preallocate_failed
    assert wal.available_bytes > SEGMENT_BYTES - 1000
    wal.close()
    assert read(directory).last.index == index + 1


@pytest.mark.parametrize("call", ["pwritev", "fdatasync"])
def test_full_disk_after_the_reservation_does_not_stop_the_wal(
    directory: Path, monkeypatch: pytest.MonkeyPatch, call: str
) -> None:
    """ZFS grants a reservation without reserving anything."""
    wal = create(directory)
    wal.maintain()
    assert wal.available_bytes > SEGMENT_BYTES - wal_module.RESERVE_BYTES
    while 4 * wal._offset < SEGMENT_BYTES:
        save(wal, entry(wal._staged_last.index + 1, data=bytes(100)))
    assert wal.maintenance_due
    with monkeypatch.context() as patch:
        patch.setattr(os, call, failing(errno.ENOSPC))
        assert not wal.maintain()
    assert wal.preallocate_failed
    assert not (directory / "next.tmp").exists()
    wal.retry_preallocation()
    while wal.maintain():
        pass
    assert not wal.preallocate_failed
    save(wal, entry(wal._staged_last.index + 1, data=bytes(SEGMENT_BYTES // 2)))
    wal.close()


@pytest.mark.parametrize(("free_blocks", "has_space"), [(1, True), (0, False)])
def test_disk_has_space_needs_a_whole_segment(
    directory: Path, monkeypatch: pytest.MonkeyPatch, free_blocks: int, has_space: bool
) -> None:
    wal = create(directory)
    monkeypatch.setattr(os, "statvfs", lambda _: SimpleNamespace(f_bavail=free_blocks, f_frsize=SEGMENT_BYTES))
    assert wal.disk_has_space() is has_space
    wal.close()


def test_recycled_segment_is_used_on_a_full_disk(directory: Path) -> None:
    wal = create(directory)
    index = 0
    while wal.segment_count < 2:
        index += 1
        save(wal, entry(index, data=bytes(100)))
    with file_size_limit(SEGMENT_BYTES - 1):
        wal.maintain()
        assert wal.preallocate_failed
        wal.release_before(index)
        wal.maintain()
        assert not wal.preallocate_failed
        while wal.segment_count < 2:
            index += 1
            save(wal, entry(index, data=bytes(100)))
    wal.close()
    assert read(directory).last.index == index


def test_full_disk_at_a_new_segment_stops_the_log(directory: Path) -> None:
    """RF-73."""
    wal = create(directory)
    index = 0
    with file_size_limit(SEGMENT_BYTES - 1):
        while wal.available_bytes + wal_module.RESERVE_BYTES > 200:
            index += 1
            save(wal, entry(index, data=bytes(100)))
        wal.stage(None, [entry(index + 1, data=bytes(300))])
        with pytest.raises(WalFullError):
            wal.sync()
    wal.stage(None, [entry(index + 2)])
    with pytest.raises(WalIoError, match="after a failed write"):
        wal.sync()
    with pytest.raises(WalIoError, match="after a failed write"):
        wal.maintain()
    wal.close()
    contents = read(directory)
    assert contents.last.index == index
    assert contents.torn is None
    assert len(segments(directory)) == 1


def test_torn_tail_is_removed_on_a_full_disk(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """A full XFS rejects to reserve blocks even if the file has them. Writing to them works."""
    wal = create(directory)
    save(wal, entry(1))
    offset = wal._offset
    save(wal, entry(2))
    wal.close()
    lose_mark(directory)
    flip(segments(directory)[0], offset)
    os.truncate(segments(directory)[0], offset + 100)
    os.truncate(segments(directory)[0], SEGMENT_BYTES)
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", failing(errno.ENOSPC))
        wal, contents = reopen(directory)
        assert contents.torn is not None
        save(wal, entry(2, term=2))
        wal.close()
    assert read(directory).entries == [entry(1), entry(2, term=2)]


def test_full_disk_at_creation(directory: Path) -> None:
    with file_size_limit(SEGMENT_BYTES - 1), pytest.raises(WalFullError):
        create(directory)
    assert list(directory.iterdir()) == []
    create(directory).close()


@pytest.mark.parametrize("call", ["fdatasync", "pwritev"])
def test_failed_sync_is_never_retried(directory: Path, monkeypatch: pytest.MonkeyPatch, call: str) -> None:
    """RF-73. After a failed fdatasync, the kernel may report success although the data is lost."""
    wal = create(directory)
    save(wal, entry(1))
    wal.stage(None, [entry(2)])
    with monkeypatch.context() as patch:
        patch.setattr(os, call, failing(errno.EIO))
        with pytest.raises(WalIoError) as caught:
            wal.sync()
    assert not isinstance(caught.value, WalFullError)
    assert wal.staged_bytes > 0
    wal.stage(None, [entry(3)])
    with pytest.raises(WalIoError, match="after a failed write"):
        wal.sync()
    wal.close()
    contents = read(directory)
    assert contents.entries[0] == entry(1)
    assert entry(3) not in contents.entries


def test_short_write_is_continued(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wal = create(directory)
    whole = os.pwritev

    def short(descriptor: int, parts: list[bytes], offset: int) -> int:
        return whole(descriptor, [b"".join(parts)[:33]], offset)

    with monkeypatch.context() as patch:
        patch.setattr(os, "pwritev", short)
        save(wal, entry(1), entry(2))
    wal.close()
    assert read(directory).entries == [entry(1), entry(2)]


def test_failed_preparation_for_another_reason_stops_the_log(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wal = create(directory)
    with monkeypatch.context() as patch:
        patch.setattr(os, "posix_fallocate", failing(errno.EIO))
        with pytest.raises(WalIoError):
            wal.maintain()
    with pytest.raises(WalIoError):
        wal.maintain()
    wal.close()


def test_unreadable_segment_raises_wal_io_error(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    create(directory).close()
    with monkeypatch.context() as patch:
        patch.setattr(Path, "read_bytes", failing(errno.EIO))
        with pytest.raises(WalIoError, match="reading"):
            reopen(directory)


def test_failed_seal_still_closes_the_files(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wal = create(directory)
    save(wal, entry(1))
    with monkeypatch.context() as patch:
        patch.setattr(os, "fdatasync", failing(errno.EIO))
        with pytest.raises(WalIoError, match="closing"):
            wal.close()
    wal.close()
    assert read(directory).entries == [entry(1)]


def test_without_fsync_only_new_segments_sync(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    wal = create(directory, unsafe_no_fsync=True)
    synced: list[int] = []
    real = os.fdatasync

    def count(descriptor: int) -> None:
        synced.append(descriptor)
        real(descriptor)

    monkeypatch.setattr(os, "fdatasync", count)
    wal.stage(None, [entry(1)])
    assert wal.sync().sync_s == 0.0
    assert synced == []
    index = 1
    while wal.segment_count < 2:
        index += 1
        save(wal, entry(index, data=bytes(100)))
    assert len(synced) == 1
    wal.close()
    assert read(directory).last.index == index
