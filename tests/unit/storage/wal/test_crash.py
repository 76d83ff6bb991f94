"""Power failures, failed writes, interrupted writes and flipped bits: acknowledged data is still there, and nothing is
invented."""

import os
import random
from collections.abc import Callable, Iterator
from copy import deepcopy
from pathlib import Path

import pytest

from raftkv.raft.types import HardState
from raftkv.storage.wal import files
from raftkv.storage.wal.deleter import Deleter
from raftkv.storage.wal.errors import WalCorruptError, WalIoError, WalMissingError
from raftkv.storage.wal.reader import LogReader, WalContents, verify
from raftkv.storage.wal.records import LogPosition
from raftkv.storage.wal.synced_mark import MARK_NAME
from raftkv.storage.wal.wal import Wal
from tests.unit.storage.wal.simulated_disk import SECTOR, PowerCut, SimulatedDisk
from tests.unit.storage.wal.support import (
    SEGMENT_BYTES,
    Deletions,
    LogModel,
    abandon,
    copy,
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


class Workload:
    """Uses the WAL at random, and tracks the states that a crash may leave."""

    def __init__(self, wal: Wal, model: LogModel, rng: random.Random) -> None:
        self._wal = wal
        self._rng = rng
        self.states = [deepcopy(model)]
        """The model after each unit staged since the last sync, starting with the last synced one."""

    def work(self) -> None:
        action = self._rng.choices(
            [self._append, self._sync, self._commit, self._replace, self._maintain, self._snapshot],
            [8, 8, 3, 1, 6, 0.3],
        )[0]
        action()

    def _stage(self, change: Callable[[LogModel], None]) -> None:
        model = deepcopy(self.states[-1])
        change(model)
        self.states.append(model)

    @property
    def _committed(self) -> int:
        return self.states[0].hard_state.commit

    def _append_from(self, first: int) -> None:
        term = self.states[-1].hard_state.term + 1
        last = first + self._rng.randrange(4)
        new = entries(first, last, term=term, size=self._rng.choice([0, 30, 700]))
        state = HardState(term, self._rng.randrange(5), self.states[-1].hard_state.commit)

        def change(model: LogModel) -> None:
            model.append(new)
            model.hard_state = state

        self._stage(change)
        self._wal.stage(state, new)

    def _append(self) -> None:
        self._append_from(self.states[-1].last.index + 1)

    def _replace(self) -> None:
        lowest = max(self.states[-1].hard_state.commit, self.states[-1].base.index) + 1
        self._append_from(self._rng.randint(lowest, self.states[-1].last.index + 1))

    def _commit(self) -> None:
        newest = self.states[-1]
        state = newest.hard_state._replace(commit=self._rng.randint(newest.hard_state.commit, newest.last.index))
        self._stage(lambda model: setattr(model, "hard_state", state))
        self._wal.stage(state, [])

    def _snapshot(self) -> None:
        position = LogPosition(self.states[-1].last.index + 5, self.states[-1].hard_state.term)
        state = self.states[-1].hard_state._replace(commit=position.index)

        def change(model: LogModel) -> None:
            model.restart_after(position)
            model.hard_state = state

        self._stage(change)
        self._wal.stage(state, [], position)

    def _sync(self) -> None:
        if self._wal.sync().sync_s:
            del self.states[:-1]

    def _maintain(self) -> None:
        self._wal.release_before(self._rng.randint(0, self._committed + 1))
        self._wal.maintain()


def survivor(states: list[LogModel], contents: WalContents) -> LogModel:
    """The state that the log has after a restart. It must be the last synced one or a later one, and complete."""
    for model in reversed(states):
        try:
            model.check(contents)
        except AssertionError:
            continue
        assert contents.base.index <= max(states[0].hard_state.commit, model.base.index), "released too much"
        return model
    pytest.fail(f"the log came back as none of the possible states: {contents}")


def _run_until_failure(workload: Workload, wal: Wal) -> None:
    try:
        while True:
            workload.work()
    except (PowerCut, WalIoError):
        wal._pool._deleter = Deleter()  # its threads end with the process
        abandon(wal)


@pytest.mark.parametrize("seed", range(40))
def test_every_acknowledged_state_survives(
    directory: Path, monkeypatch: pytest.MonkeyPatch, deletions: Deletions, seed: int
) -> None:
    """RF-40, RF-47, RF-73. Several processes use the log one after the other. Each ends with a power failure or a
    failed sync, even while it opens the log."""
    rng = random.Random(seed)
    directory.mkdir(parents=True)
    disk = SimulatedDisk(directory, rng)
    deletions.is_slow = lambda: rng.random() < 0.5
    if seed % 4 >= 2:
        monkeypatch.setattr(files, "FIRST_SEGMENT_BYTES", SEGMENT_BYTES // 4)
    create(directory).close()
    disk.synced_all()
    disk.install(monkeypatch)
    states = [LogModel()]
    disk.failure_rate = seed % 2 * 0.1
    for _ in range(8):
        disk.cut_after(rng.choice([rng.randrange(8), rng.randrange(150)]))
        try:
            wal, contents = reopen(directory)
        except (PowerCut, WalIoError):
            disk.restart()
            continue
        workload = Workload(wal, survivor(states, contents), rng)
        _run_until_failure(workload, wal)
        disk.restart()
        states = workload.states
    disk.failure_rate = 0.0
    wal, contents = reopen(directory)
    wal.close()
    disk.close()
    survivor(states, contents)


@pytest.mark.parametrize("calls", range(12))
def test_power_failure_in_create_leaves_a_log_or_none(directory: Path, calls: int) -> None:
    for seed in range(6):
        home = directory / str(seed)
        home.mkdir(parents=True)
        disk = SimulatedDisk(home, random.Random(seed))
        with pytest.MonkeyPatch.context() as inner:
            disk.install(inner)
            disk.cut_after(calls)
            try:
                abandon(create(home))
            except PowerCut:
                pass
            disk.restart()
        try:
            assert read(home).entries == []
        except WalMissingError:
            create(home).close()
            assert read(home).entries == []
        disk.close()


# -- the last write, sector by sector ------------------------------------------------------------------------


def test_any_sectors_of_the_last_write_may_be_lost(directory: Path, tmp_path: Path) -> None:
    wal = create(directory)
    save(wal, *entries(1, 3, size=150), state=HardState(1, 1, 2))
    before = segments(directory)[0].read_bytes()
    save(wal, *entries(3, 9, term=2, size=150), state=HardState(2, 1, 2))
    after = segments(directory)[0].read_bytes()
    abandon(wal)
    lose_mark(directory)
    sectors = [at for at in range(0, SEGMENT_BYTES, SECTOR) if before[at : at + SECTOR] != after[at : at + SECTOR]]
    assert 3 <= len(sectors) <= 6
    for subset in range(1 << len(sectors)):
        disk = bytearray(before)
        for bit, at in enumerate(sectors):
            if subset >> bit & 1:
                disk[at : at + SECTOR] = after[at : at + SECTOR]
        home = copy(directory, tmp_path / "crashed")
        segments(home)[0].write_bytes(disk)
        whole = subset == (1 << len(sectors)) - 1
        expected = entries(1, 2, size=150) + entries(3, 9, term=2, size=150) if whole else entries(1, 3, size=150)
        wal, contents = reopen(home)
        assert contents.entries == expected
        # The log continues at its new end, and is valid again.
        following = contents.last.index + 1
        save(wal, entry(following, term=3))
        abandon(wal)
        contents = read(home)
        assert contents.torn is None
        assert contents.entries == [*expected, entry(following, term=3)]


@pytest.mark.parametrize("kept", range(0, 260, 13))
def test_file_may_end_within_the_last_record(directory: Path, kept: int) -> None:
    wal = create(directory)
    save(wal, entry(1))
    end = wal._offset
    save(wal, entry(2, data=bytes(range(1, 256))))
    abandon(wal)
    lose_mark(directory)
    os.truncate(segments(directory)[0], end + kept)
    contents = read(directory)
    assert contents.entries == [entry(1)]
    assert contents.torn is not None
    assert (contents.torn.file, contents.torn.offset) == (segments(directory)[0], end)
    assert contents.torn.size_bytes <= kept
    assert segments(directory)[0].stat().st_size == SEGMENT_BYTES
    assert read(directory).torn is None


@pytest.mark.parametrize("place", ["after the last record", "after the end of the file"])
def test_garbage_after_the_log_is_removed_and_reported(directory: Path, place: str) -> None:
    wal = create(directory)
    save(wal, entry(1))
    end = wal._offset
    abandon(wal)
    with segments(directory)[0].open("r+b") as file:
        file.seek(end if place == "after the last record" else SEGMENT_BYTES)
        file.write(b"garbage")
    contents = read(directory)
    assert contents.entries == [entry(1)]
    assert contents.torn is not None
    assert contents.torn.offset == end
    assert read(directory).torn is None
    assert segments(directory)[0].stat().st_size == SEGMENT_BYTES


# -- one flipped bit anywhere --------------------------------------------------------------------------------


def _flip_each(directory: Path, file: Path, stop: int) -> Iterator[tuple[int, WalContents | WalCorruptError]]:
    """The results of reading the log with one flipped bit in each byte of [0, stop)."""
    for offset in range(stop):
        mask = 1 << offset % 8
        flip(file, offset, mask)
        reader = LogReader(directory)
        try:
            for _ in reader.run():
                pass
            yield offset, reader.contents
        except WalCorruptError as error:
            yield offset, error
        flip(file, offset, mask)


def test_flipped_bit_after_a_crash_is_rejected_or_torn(directory: Path) -> None:
    """RF-47. Before the last record, it is rejected with file and offset. In the last record, it is a torn tail."""
    wal = create(directory)
    save(wal, *entries(1, 2), state=HardState(1, 1, 1))
    save(wal, *entries(3, 4), state=HardState(1, 1, 3))
    last_record = wal._offset
    save(wal, *entries(5, 6), state=HardState(1, 1, 5))
    end = wal._offset
    abandon(wal)
    lose_mark(directory)
    file = segments(directory)[0]
    for offset, outcome in _flip_each(directory, file, end):
        if offset < last_record:
            assert isinstance(outcome, WalCorruptError), offset
            assert outcome.file == file
            assert outcome.offset <= offset
        else:
            assert isinstance(outcome, WalContents), offset
            assert outcome.torn is not None
            assert outcome.torn.offset == last_record
            assert outcome.entries == entries(1, 4)
            assert outcome.hard_state == HardState(1, 1, 3)


@pytest.mark.parametrize("loss", ["flipped bit", "zeroed tail", "truncated file", "deleted segment", "zeroed segment"])
@pytest.mark.parametrize("in_kernel", [False, True])
def test_loss_of_the_last_synced_write_is_rejected(directory: Path, loss: str, in_kernel: bool) -> None:
    """No later frame covers it, but the mark does. It holds a vote, whose loss the store cannot reveal."""
    wal = create(directory)
    while wal.segment_count < 2:
        save(wal, entry(wal._last.index + 1, data=bytes(700)))
    start = wal._offset
    wal.stage(HardState(2, 3, 0), [])
    if in_kernel:
        assert wal.begin_sync() is not None
        wal.end_sync(0.001, None)
    else:
        wal.sync()
    abandon(wal)
    last = segments(directory)[-1]
    changes: dict[str, Callable[[], object]] = {
        "flipped bit": lambda: flip(last, start + 40),
        "zeroed tail": lambda: last.write_bytes(last.read_bytes()[:start].ljust(SEGMENT_BYTES, b"\0")),
        "truncated file": lambda: os.truncate(last, start),
        "deleted segment": last.unlink,
        "zeroed segment": lambda: last.write_bytes(bytes(SEGMENT_BYTES)),
    }
    changes[loss]()
    with pytest.raises(WalCorruptError, match="but it was synced up to offset"):
        reopen(directory)


@pytest.mark.parametrize("mark", ["corrupt", "empty", "of another WAL", "unsafe_no_fsync"])
def test_a_mark_that_proves_nothing_leaves_a_torn_tail(directory: Path, tmp_path: Path, mark: str) -> None:
    wal = create(directory, unsafe_no_fsync=mark == "unsafe_no_fsync")
    save(wal, entry(1))
    start = wal._offset
    save(wal, entry(2))
    abandon(wal)
    if mark == "corrupt":
        flip(directory / MARK_NAME, 8)
    elif mark == "empty":
        os.truncate(directory / MARK_NAME, 0)
    elif mark == "of another WAL":
        other = create(tmp_path / "other")
        save(other, *entries(1, 20))
        other.close()
        (tmp_path / "other" / MARK_NAME).replace(directory / MARK_NAME)
    flip(segments(directory)[0], start + 5)
    assert read(directory).entries == [entry(1)]


def test_the_mark_does_not_cover_a_sync_in_flight(directory: Path) -> None:
    wal = create(directory)
    save(wal, entry(1))
    start = wal._offset
    wal.stage(None, [entry(2)])
    assert wal.begin_sync() is not None
    abandon(wal)
    flip(segments(directory)[0], start + 5)
    assert read(directory).entries == [entry(1)]


def test_flipped_bit_after_a_clean_close_is_rejected(directory: Path) -> None:
    """The SEAL proves that all records were on disk. Only the SEAL itself can be torn."""
    wal = create(directory)
    save(wal, *entries(1, 2))
    save(wal, *entries(3, 4))
    records_end = wal._offset
    wal.close()
    end = [report.end_offset for report in verify(directory)][-1]
    for offset, outcome in _flip_each(directory, segments(directory)[0], end):
        if offset < records_end:
            assert isinstance(outcome, WalCorruptError), offset
        else:
            assert isinstance(outcome, WalContents)
            assert outcome.torn is not None
            assert outcome.entries == entries(1, 4)


def test_flipped_bit_in_an_earlier_segment_is_rejected(directory: Path) -> None:
    wal = create(directory)
    for index in range(1, 10):
        save(wal, entry(index, data=bytes(700)))
    abandon(wal)
    first = next(verify(directory))
    assert wal.segment_count == 2
    for offset, outcome in _flip_each(directory, first.file, first.end_offset):
        assert isinstance(outcome, WalCorruptError), offset
        assert outcome.file == first.file


def test_lost_sector_before_durable_records_is_rejected(directory: Path) -> None:
    """Zeros look like the end of the log, but the records after them prove that it is not."""
    wal = create(directory)
    save(wal, entry(1))
    start = wal._offset
    save(wal, entry(2, data=bytes(range(256)) * 2))
    save(wal, entry(3))
    abandon(wal)
    with segments(directory)[0].open("r+b") as file:
        file.seek(start)
        file.write(bytes(256))
    with pytest.raises(WalCorruptError) as caught:
        reopen(directory)
    assert caught.value.offset == start


def test_unsynced_record_lost_before_another_unsynced_one_is_torn(directory: Path) -> None:
    """RF-41: a commit index is written without a sync, so the next record proves nothing about it."""
    wal = create(directory)
    save(wal, entry(1), state=HardState(1, 1, 0))
    start = wal._offset
    save(wal, state=HardState(1, 1, 1))
    following = wal._offset
    save(wal, entry(2))
    abandon(wal)
    lose_mark(directory)
    with segments(directory)[0].open("r+b") as file:
        file.seek(start)
        file.write(bytes(following - start))
    contents = read(directory)
    assert contents.entries == [entry(1)]
    assert contents.torn is not None
    assert contents.torn.offset == start
    # The valid record after the gap is removed too: a later write could have ended exactly before it.
    assert not any(segments(directory)[0].read_bytes()[following:])


def test_value_that_looks_like_a_record_proves_nothing(directory: Path) -> None:
    """A client may store the bytes of a log as a value."""
    wal = create(directory)
    save(wal, entry(1))
    start = wal._offset
    save(wal, entry(2, data=segments(directory)[0].read_bytes()[:512] * 3))
    abandon(wal)
    lose_mark(directory)
    flip(segments(directory)[0], start + 5)
    contents = read(directory)
    assert contents.entries == [entry(1)]
    assert contents.torn is not None


def test_corruption_leaves_the_directory_untouched(directory: Path) -> None:
    wal = create(directory)
    save(wal, entry(1))
    end = wal._offset
    save(wal, entry(2))
    abandon(wal)
    flip(segments(directory)[0], end - 8)
    (directory / "next.tmp").write_bytes(b"evidence")
    before = {path: path.read_bytes() for path in directory.iterdir()}
    with pytest.raises(WalCorruptError):
        reopen(directory)
    assert {path: path.read_bytes() for path in directory.iterdir()} == before
