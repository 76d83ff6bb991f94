"""The public methods of the WAL: entries survive a restart, and invalid logs are rejected."""

import errno
import os
import threading
from contextlib import ExitStack
from pathlib import Path

import pytest

from raftkv.raft.types import EntryType, HardState
from raftkv.storage.wal import wal as wal_module
from raftkv.storage.wal.errors import WalCorruptError, WalExistsError, WalIoError, WalMissingError
from raftkv.storage.wal.reader import verify
from raftkv.storage.wal.records import LogPosition
from tests.unit.storage.wal.support import (
    METADATA,
    SEGMENT_BYTES,
    abandon,
    create,
    entries,
    entry,
    flip,
    lose_mark,
    read,
    reopen,
    save,
    segments,
)


def test_new_log_is_empty(directory: Path) -> None:
    create(directory).close()
    contents = read(directory)
    assert contents.metadata == METADATA
    assert contents.hard_state == HardState(0, 0, 0)
    assert (contents.first_index, contents.entries, contents.torn) == (1, [], None)


def test_synced_entries_survive_a_restart(directory: Path) -> None:
    """RF-40."""
    wal = create(directory)
    written = entries(1, 5)
    written[2].type = EntryType.CONF_CHANGE
    written[3].data = b""
    wal.stage(HardState(1, 2**64 - 1, 0), written[:2])
    wal.stage(None, written[2:])
    result = wal.sync()
    assert result.bytes_written > 0
    save(wal, state=HardState(1, 2**64 - 1, 5))
    abandon(wal)
    contents = read(directory)
    assert contents.entries == written
    assert contents.entries[2].type is EntryType.CONF_CHANGE
    assert contents.hard_state == HardState(1, 2**64 - 1, 5)


def test_staged_entries_are_not_in_the_log(directory: Path) -> None:
    wal = create(directory)
    save(wal, entry(1))
    wal.stage(None, [entry(2)])
    assert wal.staged_bytes > 0
    abandon(wal)
    assert read(directory).entries == [entry(1)]


def test_close_syncs_and_is_idempotent(directory: Path) -> None:
    wal = create(directory)
    wal.stage(None, [entry(1)])
    wal.close()
    wal.close()
    assert read(directory).entries == [entry(1)]


def test_new_entry_replaces_the_end_of_the_log(directory: Path) -> None:
    wal = create(directory)
    save(wal, *entries(1, 9))
    save(wal, *entries(4, 5, term=2))
    wal.close()
    assert read(directory).entries == entries(1, 3) + entries(4, 5, term=2)


def test_gap_between_entries_is_an_assertion_error(directory: Path) -> None:
    wal = create(directory)
    with pytest.raises(AssertionError):
        wal.stage(None, [entry(2)])
    with pytest.raises(AssertionError):
        wal.stage(None, [entry(1), entry(3)])
    wal.close()


@pytest.mark.parametrize(
    ("state", "syncs"),
    [(HardState(1, 1, 1), False), (HardState(2, 1, 1), True), (HardState(1, 3, 1), True)],
    ids=["commit only", "term", "vote"],
)
def test_commit_index_alone_needs_no_sync(directory: Path, state: HardState, syncs: bool) -> None:
    """RF-41."""
    wal = create(directory)
    save(wal, entry(1), state=HardState(1, 1, 0))
    wal.stage(state, [])
    assert (wal.sync().sync_s > 0) is syncs
    wal.stage(state, [], must_sync=True)
    assert wal.sync().sync_s > 0
    wal.close()
    assert read(directory).hard_state == state


def test_log_with_several_segments(directory: Path) -> None:
    """RF-47."""
    wal = create(directory)
    for first in range(1, 100, 3):
        save(wal, *entries(first, first + 2, size=100), state=HardState(1, 1, first))
    wal.close()
    assert len(segments(directory)) > 2
    assert {path.stat().st_size for path in segments(directory)} == {SEGMENT_BYTES}
    contents = read(directory)
    assert contents.entries == entries(1, 99, size=100)
    assert contents.hard_state == HardState(1, 1, 97)


def test_one_sync_may_fill_several_segments(directory: Path) -> None:
    wal = create(directory)
    for first in range(1, 100, 3):
        wal.stage(None, entries(first, first + 2, size=100))
    wal.sync()
    wal.close()
    assert len(segments(directory)) > 2
    assert read(directory).entries == entries(1, 99, size=100)


def test_large_unit_gets_a_segment_of_its_size(directory: Path) -> None:
    wal = create(directory)
    save(wal, entry(1))
    save(wal, entry(2, data=bytes(3 * SEGMENT_BYTES)))
    save(wal, entry(3))
    wal.close()
    assert read(directory).entries == [entry(1), entry(2, data=bytes(3 * SEGMENT_BYTES)), entry(3)]
    # It is deleted when released, not recycled: the next segment has the usual size again.
    wal, _ = reopen(directory)
    save(wal, *entries(4, 40, size=100))
    wal.release_before(40)
    wal.maintain()
    wal.close()
    assert max(path.stat().st_size for path in directory.iterdir()) <= 2 * SEGMENT_BYTES


def test_large_stage_is_split_and_never_commits_missing_entries(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(wal_module, "MAX_UNIT_BYTES", 1000)
    wal = create(directory)
    wal.stage(HardState(3, 1, 50), entries(1, 50, term=3, size=100))
    pending = wal._pending
    assert all(unit.hard_state.commit <= unit.last.index for unit in pending)
    assert len(pending) > 4
    wal.sync()
    wal.close()
    assert read(directory).entries == entries(1, 50, term=3, size=100)


def test_single_entry_above_the_unit_limit_is_not_split(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wal_module, "MAX_UNIT_BYTES", 1000)
    wal = create(directory)
    large = entry(1, data=bytes(1500))
    save(wal, large)
    wal.close()
    assert read(directory).entries == [large]


def test_entries_that_belong_together_replace_all_or_nothing(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """The power fails before the last segment is on disk. A first half in another one would already count."""
    monkeypatch.setattr(wal_module, "MAX_UNIT_BYTES", 1000)
    wal = create(directory)
    save(wal, *entries(1, 20))
    wal.stage(None, entries(1, 20, term=2, size=200), whole=True)
    wal.sync()
    abandon(wal)
    lose_mark(directory)
    flip(segments(directory)[-1], [report.end_offset for report in verify(directory)][-1] - 1)
    contents = read(directory)
    assert contents.torn is not None
    assert contents.entries == entries(1, 20)


def test_released_segments_are_removed(directory: Path) -> None:
    """RF-48."""
    wal = create(directory)
    for index in range(1, 100):
        save(wal, entry(index, term=index, data=bytes(100)), state=HardState(index, 1, index - 1))
    before = len(segments(directory))
    wal.release_before(60)
    wal.maintain()
    assert wal.segment_count == len(segments(directory)) < before
    wal.release_before(10)  # going back changes nothing
    wal.maintain()
    wal.close()
    contents = read(directory)
    assert 40 < contents.first_index <= 60
    assert contents.base == LogPosition(contents.first_index - 1, contents.first_index - 1)
    assert [e.index for e in contents.entries] == list(range(contents.first_index, 100))
    assert contents.hard_state == HardState(99, 1, 98)


def test_last_segment_is_never_removed(directory: Path) -> None:
    wal = create(directory)
    save(wal, entry(1))
    wal.release_before(1000)
    wal.maintain()
    wal.close()
    assert read(directory).entries == [entry(1)]


def test_segment_created_while_earlier_entries_are_replaced(directory: Path) -> None:
    """A new leader replaces entries of the segment before. Later, that segment is removed."""
    wal = create(directory)
    save(wal, *entries(1, 30, size=100))
    while wal.segment_count == 1:
        save(wal, *entries(wal._last.index + 1, wal._last.index + 1, size=100))
    cut = wal._segments[-1].first_index
    save(wal, *entries(cut - 5, cut + 5, term=2))
    wal.release_before(cut)
    wal.maintain()
    assert wal.segment_count == 1
    wal.close()
    contents = read(directory)
    assert contents.base == LogPosition(cut - 1, 2)
    assert contents.entries == entries(cut, cut + 5, term=2)


def test_snapshot_restarts_the_log(directory: Path) -> None:
    wal = create(directory)
    save(wal, *entries(1, 5))
    wal.stage(HardState(7, 0, 100), entries(101, 102, term=7), LogPosition(100, 7))
    wal.sync()
    wal.close()
    contents = read(directory)
    assert contents.base == LogPosition(100, 7)
    assert contents.entries == entries(101, 102, term=7)


def test_log_may_begin_after_a_snapshot(directory: Path) -> None:
    wal = create(directory, base=LogPosition(41, 3))
    save(wal, entry(42, term=4))
    wal.close()
    contents = read(directory)
    assert (contents.base, contents.first_index) == (LogPosition(41, 3), 42)


def test_commit_index_after_the_end_of_the_log_is_corruption(directory: Path) -> None:
    wal = create(directory)
    save(wal, entry(1), state=HardState(1, 1, 9))
    wal.close()
    with pytest.raises(WalCorruptError, match="entry 9 was committed"):
        read(directory)


def test_old_data_of_a_recycled_segment_never_reappears(directory: Path) -> None:
    """The recycled files are full of frames that were valid once, at the same offsets as the new ones."""
    wal = create(directory)
    recycled = False
    for index in range(1, 300):
        inodes = {path.stat().st_ino for path in directory.iterdir()}
        names = set(segments(directory))
        save(wal, entry(index, data=bytes(100)))
        recycled |= any(path.stat().st_ino in inodes for path in set(segments(directory)) - names)
        wal.release_before(index - 5)
        wal.maintain()
        if index % 10 == 0:
            abandon(wal)
            wal, contents = reopen(directory)
            assert contents.torn is None
            assert contents.last.index == index
            assert [e.index for e in contents.entries] == list(range(contents.first_index, index + 1))
    wal.close()
    assert recycled


@pytest.mark.parametrize("is_reserved", [False, True], ids=["no next file", "next file without zeros"])
def test_two_segments_released_together_are_both_recycled(directory: Path, is_reserved: bool) -> None:
    def write_until(segment_count: int) -> None:
        while wal.segment_count < segment_count:
            save(wal, entry(wal._last.index + 1, data=bytes(100)))

    wal = create(directory)
    write_until(4)
    if is_reserved:
        wal.maintain()
        assert (directory / "next.tmp").exists()
    with ExitStack() as files:  # while a file is open, no other gets its number
        released = [os.fstat(files.enter_context(path.open()).fileno()).st_ino for path in segments(directory)[:3]]
        wal.release_before(wal._last.index)
        assert not wal.maintain()
        assert len(list(directory.glob("*.*"))) == 3, "the third is deleted"
        write_until(3)
        assert [path.stat().st_ino for path in segments(directory)[1:]] == released[:2]
    last = wal._last.index
    abandon(wal)
    wal, contents = reopen(directory)
    wal.close()
    assert contents.torn is None
    assert contents.entries == [entry(index, data=bytes(100)) for index in range(contents.first_index, last + 1)]


def test_stage_and_sync_from_two_threads_lose_nothing(directory: Path) -> None:
    wal = create(directory, segment_bytes=1 << 20, unsafe_no_fsync=True)
    total = 5000
    done = threading.Event()

    def write() -> None:
        while not done.is_set():
            wal.sync()
            wal.maintain()

    thread = threading.Thread(target=write)
    thread.start()
    for index in range(1, total + 1):
        wal.stage(None, [entry(index)])
    done.set()
    thread.join()
    wal.close()
    assert [e.index for e in read(directory).entries] == list(range(1, total + 1))
    assert wal.staged_bytes == 0


def test_backlog_is_reported(directory: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(wal_module, "MAX_STAGED_BYTES", 100)
    wal = create(directory)
    assert not wal.backlogged
    wal.stage(None, [entry(1, data=bytes(100))])
    assert wal.backlogged
    wal.sync()
    assert not wal.backlogged
    wal.close()


def test_next_segment_is_prepared_in_steps_and_then_used(directory: Path) -> None:
    wal = create(directory, segment_bytes=1 << 20)
    steps = 0
    while wal.maintain():
        steps += 1
    assert steps == 4
    prepared = (directory / "next.tmp").stat()
    assert prepared.st_blocks * 512 >= 1 << 20
    save(wal, entry(1, data=bytes(600_000)))
    save(wal, entry(2, data=bytes(600_000)))
    assert segments(directory)[1].stat().st_ino == prepared.st_ino
    wal.close()
    assert read(directory).last.index == 2


# -- invalid logs --------------------------------------------------------------------------------------------


def test_missing_log_is_an_error(directory: Path) -> None:
    with pytest.raises(WalMissingError):
        reopen(directory)
    directory.mkdir(parents=True)
    with pytest.raises(WalMissingError):
        reopen(directory)
    (directory / "next.tmp").write_bytes(bytes(10))  # a crash inside `create`
    with pytest.raises(WalMissingError):
        reopen(directory)
    create(directory).close()
    with pytest.raises(WalExistsError):
        create(directory)


def test_a_log_whose_directory_cannot_be_listed_is_not_missing(
    directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A second WAL would be created in it."""
    create(directory).close()

    def fail(*_: object) -> list[str]:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        for function in ("listdir", "scandir"):
            patch.setattr(os, function, fail)
        with pytest.raises((OSError, WalIoError), match="Input/output error"):
            create(directory)
        with pytest.raises((OSError, WalIoError), match="Input/output error"):
            reopen(directory)
    assert len(segments(directory)) == 1


def _three_segments(directory: Path) -> list[Path]:
    wal = create(directory)
    index = 1
    while wal.segment_count < 3:
        save(wal, entry(index, data=bytes(100)))
        index += 1
    wal.close()
    return segments(directory)


def test_error_names_the_missing_segment(directory: Path) -> None:
    files = _three_segments(directory)
    files[1].unlink()
    with pytest.raises(WalCorruptError, match="segment 0000000000000001 is missing") as caught:
        reopen(directory)
    assert caught.value.file == files[2]


def test_renamed_segment_is_rejected(directory: Path) -> None:
    files = _three_segments(directory)
    wrong = files[2].with_name("0000000000000002-00000000000000ff.wal")
    files[2].rename(wrong)
    with pytest.raises(WalCorruptError, match="names another segment") as caught:
        reopen(directory)
    assert caught.value.file == wrong


def test_invalid_segment_name_is_rejected_and_other_files_are_ignored(directory: Path) -> None:
    _three_segments(directory)
    (directory / "notes.txt").write_text("mine")
    read(directory)
    assert (directory / "notes.txt").exists()
    (directory / "backup.wal").write_bytes(b"")
    with pytest.raises(WalCorruptError, match="file name"):
        reopen(directory)


def test_segment_of_another_log_is_rejected(directory: Path, tmp_path: Path) -> None:
    files = _three_segments(directory)
    other = _three_segments(tmp_path / "other")
    files[1].write_bytes(other[1].read_bytes())
    with pytest.raises(WalCorruptError, match="missing or corrupt"):
        reopen(directory)


@pytest.mark.parametrize("content", [b"", bytes(SEGMENT_BYTES)], ids=["zero length", "only zeros"])
def test_empty_last_segment_is_removed(directory: Path, content: bytes) -> None:
    files = _three_segments(directory)
    expected = read(directory).entries
    blank = files[2].with_name("0000000000000003-%016x.wal" % (expected[-1].index + 1))
    blank.write_bytes(content)
    wal, contents = reopen(directory)
    assert contents.entries == expected
    assert not blank.exists()
    following = expected[-1].index + 1
    for index in range(following, following + 50):
        save(wal, entry(index, data=bytes(100)))
    wal.close()
    assert read(directory).last.index == following + 49


def test_empty_last_segment_proves_that_the_one_before_was_synced(directory: Path) -> None:
    files = _three_segments(directory)
    end = [report.end_offset for report in verify(directory)][-1]
    files[2].with_name("0000000000000003-0000000000000fff.wal").write_bytes(b"")
    flip(files[2], end - 1)
    with pytest.raises(WalCorruptError):
        reopen(directory)


def test_unfinished_files_are_removed(directory: Path) -> None:
    create(directory).close()
    for name in ("next.tmp", "spare.tmp", "large.tmp"):
        (directory / name).write_bytes(bytes(100))
    read(directory)
    assert [path.suffix for path in directory.glob("*.*")] == [".wal"]


def test_verify_reports_each_segment_and_changes_nothing(directory: Path) -> None:
    files = _three_segments(directory)
    before = [path.read_bytes() for path in files]
    reports = list(verify(directory))
    assert [report.file for report in reports] == files
    assert [report.sequence for report in reports] == [0, 1, 2]
    assert reports[0].last_index + 1 == reports[1].first_index
    assert all(report.torn is None for report in reports)
    flip(files[0], reports[0].end_offset - 1)
    with pytest.raises(WalCorruptError):
        list(verify(directory))
    flip(files[0], reports[0].end_offset - 1)
    assert [path.read_bytes() for path in files] == before
