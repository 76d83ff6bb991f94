"""MemoryStorage, the unstable part of the log, Progress and Inflights, compared with small models."""

from __future__ import annotations

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.raft.errors import Compacted, SnapshotUnavailable, Unavailable, WalCorrupt
from raftkv.raft.log import RaftLog, Unstable
from raftkv.raft.progress import Inflights, Progress, ProgressState
from raftkv.raft.storage import MemoryStorage
from raftkv.raft.types import ConfState, Entry, Snapshot


def entries(*positions: tuple[int, int]) -> list[Entry]:
    return [Entry(term, index, data=b"%d@%d" % (index, term)) for index, term in positions]


def stored(*positions: tuple[int, int]) -> MemoryStorage:
    storage = MemoryStorage(conf_state=ConfState((1,)))
    storage.append(entries(*positions))
    return storage


class TestMemoryStorage:
    def test_first_and_last_index(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 2))
        storage.compact(1)
        assert (storage.first_index(), storage.last_index()) == (2, 3)
        assert [storage.term(i) for i in (1, 2, 3)] == [1, 1, 2]
        with pytest.raises(Compacted):
            storage.term(0)
        with pytest.raises(Unavailable):
            storage.term(4)
        with pytest.raises(Compacted):
            storage.entries(1, 3, 100)
        with pytest.raises(Unavailable):
            storage.entries(2, 5, 100)

    def test_size_limit_gives_at_least_one(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 2))
        one = storage.entries(1, 2, 0)[0].size_bytes()
        assert len(storage.entries(1, 4, 0)) == 1
        assert len(storage.entries(1, 4, 2 * one)) == 2
        assert len(storage.entries(1, 4, 3 * one)) == 3

    def test_append_overwrites_from_its_first_index(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 1))
        storage.append(entries((2, 2)))
        assert storage.entries(1, 3, 1 << 20) == entries((1, 1), (2, 2))
        assert storage.last_index() == 2

    def test_append_skips_what_was_compacted(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 1))
        storage.compact(2)
        storage.append(entries((1, 1), (2, 1), (3, 1), (4, 1)))
        assert storage.entries(3, 5, 1 << 20) == entries((3, 1), (4, 1))

    def test_snapshot_replaces_the_log_and_older_ones_are_rejected(self) -> None:
        storage = stored((1, 1), (2, 1))
        storage.apply_snapshot(Snapshot(7, 3, ConfState((1, 2))))
        assert (storage.first_index(), storage.last_index(), storage.term(7)) == (8, 7, 3)
        assert storage.initial_state()[1] == ConfState((1, 2))
        with pytest.raises(Compacted):
            storage.apply_snapshot(Snapshot(6, 3, ConfState((1,))))

    def test_snapshot_older_than_the_log_is_unavailable(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 1))
        storage.create_snapshot(1, ConfState((1,)))
        storage.compact(2)
        with pytest.raises(SnapshotUnavailable):
            storage.snapshot()
        with pytest.raises(Unavailable):
            storage.create_snapshot(9, ConfState((1,)))


class TestUnstable:
    def test_each_entry_is_saved_once_and_removed_when_it_is_on_disk(self) -> None:
        u = Unstable(1)
        u.append(entries((1, 1), (2, 1)))
        assert u.begin_save() == (entries((1, 1), (2, 1)), None)
        u.append(entries((3, 1)))
        assert u.begin_save() == (entries((3, 1)), None)
        assert not u.has_new
        u.finish_save()
        assert u.offset == 3
        u.finish_save()
        assert u.offset == 4
        assert u.entries == []

    def test_saves_of_overwritten_entries_prove_nothing(self) -> None:
        """Entry 2 of term 1, then of term 2, then of term 1 again, all being saved. Only the third save proves that the
        last one is on disk."""
        u = Unstable(2)
        for term in (1, 2, 1):
            u.append(entries((2, term)))
            u.begin_save()
        u.finish_save()
        assert u.offset == 2
        u.finish_save()
        assert u.offset == 2
        u.finish_save()
        assert u.offset == 3

    def test_snapshot_invalidates_saves_in_flight(self) -> None:
        u = Unstable(1)
        u.append(entries((1, 1), (2, 1)))
        u.begin_save()
        snapshot = Snapshot(9, 4, ConfState((1,)))
        u.restore(snapshot)
        u.append(entries((10, 4)))
        assert u.begin_save() == (entries((10, 4)), snapshot)
        assert u.finish_save() is None
        assert u.offset == 10
        assert u.finish_save() is snapshot
        assert u.offset == 11

    @given(st.lists(st.tuples(st.integers(0, 4), st.integers(1, 3), st.integers(0, 3)), max_size=30))
    def test_durable_entries_survive_all_saves_in_flight(self, steps: list[tuple[int, int, int]]) -> None:
        """Compared with a disk that does the saves in order. Whatever the node considers durable must be on that disk
        now, and after all saves that are still in progress."""
        u = Unstable(1)
        log: list[Entry] = []
        disk: list[Entry] = []
        in_flight: list[list[Entry]] = []
        term = 1
        for back, count, finished in steps:
            term += back > 0
            begin = max(0, len(log) - back)
            fresh = entries(*((begin + 1 + k, term) for k in range(count)))
            log = log[:begin] + fresh
            u.append(fresh)
            in_flight.append(u.begin_save()[0])
            for _ in range(min(finished, len(in_flight))):
                written = in_flight.pop(0)
                if written:
                    disk = disk[: written[0].index - 1] + written
                u.finish_save()
            durable = u.offset - 1
            for crash_after in range(len(in_flight) + 1):
                later = disk
                for written in in_flight[:crash_after]:
                    if written:
                        later = later[: written[0].index - 1] + written
                assert later[:durable] == log[:durable]


class TestRaftLog:
    def test_applied_entries_count_as_committed_after_a_restart(self) -> None:
        """The commit index on disk may be older than the state machine (RF-41, RF-50)."""
        log = RaftLog(stored((1, 1), (2, 1), (3, 1)), committed=1, applied=2, max_applying_bytes=100)
        assert (log.committed, log.applied) == (2, 2)

    @pytest.mark.parametrize(("committed", "applied"), [(4, 0), (0, 4)])
    def test_log_that_ends_before_its_commit_is_corrupt(self, committed: int, applied: int) -> None:
        with pytest.raises(WalCorrupt):
            RaftLog(stored((1, 1), (2, 1), (3, 1)), committed, applied, 100)

    def test_log_that_begins_after_the_applied_index_is_corrupt(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 1))
        storage.compact(2)
        with pytest.raises(WalCorrupt):
            RaftLog(storage, 3, 1, 100)

    def test_conflict_with_a_committed_entry_is_corruption(self) -> None:
        log = RaftLog(stored((1, 1), (2, 1)), committed=2, applied=0, max_applying_bytes=100)
        with pytest.raises(WalCorrupt):
            log.maybe_append(1, 1, entries((2, 2)))

    @pytest.mark.parametrize(
        ("index", "term", "found"),
        [(5, 5, (5, 5)), (5, 4, (4, 3)), (5, 2, (3, 2)), (3, 1, (1, 1)), (3, 0, (0, 0)), (9, 3, (9, 0))],
    )
    def test_conflict_search_skips_whole_terms(self, index: int, term: int, found: tuple[int, int]) -> None:
        log = RaftLog(stored((1, 1), (2, 2), (3, 2), (4, 3), (5, 5)), 0, 0, 100)
        assert log.find_conflict_by_term(index, term) == found

    def test_entries_from_storage_and_memory(self) -> None:
        log = RaftLog(stored((1, 1), (2, 1)), 0, 0, 100)
        log.append(entries((3, 1), (4, 1)))
        size = log.entries(1, 0)[0].size_bytes()
        for count in range(1, 5):
            assert [e.index for e in log.entries(1, count * size)] == list(range(1, count + 1))
        assert log.entries(3, 1 << 20) == entries((3, 1), (4, 1))

    def test_entries_handed_out_for_applying_are_limited(self) -> None:
        storage = stored((1, 1), (2, 1), (3, 1))
        size = storage.entries(1, 2, 0)[0].size_bytes()
        log = RaftLog(storage, committed=3, applied=0, max_applying_bytes=2 * size)
        assert [e.index for e in log.next_committed()] == [1, 2]
        assert not log.has_committed
        log.applied_to(1)
        assert not log.has_committed
        log.applied_to(2)
        assert [e.index for e in log.next_committed()] == [3]


class TestInflights:
    def test_inflights_are_limited_by_count_and_bytes(self) -> None:
        window = Inflights(2, 100)
        window.add(1, 10)
        assert not window.full
        window.add(2, 10)
        assert window.full
        window.free_to(1)
        assert not window.full
        window.add(3, 500)
        assert window.full
        assert window.size_bytes == 510
        window.free_to(3)
        assert (len(window), window.size_bytes) == (0, 0)


class TestProgress:
    def make(self, match: int = 0, next_index: int = 1) -> Progress:
        progress = Progress(next_index, Inflights(2, 1000), is_learner=False)
        progress.match = match
        return progress

    def test_probe_sends_one_append_and_waits(self) -> None:
        progress = self.make()
        progress.sent_entries(1, 10)
        assert progress.paused
        assert progress.maybe_update(1)
        assert not progress.paused

    def test_replicate_streams_until_the_window_is_full(self) -> None:
        progress = self.make(match=1, next_index=2)
        progress.become_replicate()
        progress.sent_entries(3, 10)
        assert (progress.next, progress.paused) == (5, False)
        progress.sent_entries(1, 10)
        assert (progress.next, progress.paused) == (6, True)

    def test_old_rejections_are_ignored(self) -> None:
        progress = self.make(match=5, next_index=9)
        assert not progress.maybe_decrease(rejected=6, hint=5)  # probing: not the one that was sent
        assert progress.maybe_decrease(rejected=8, hint=2)
        assert progress.next == 6
        progress.become_replicate()
        assert not progress.maybe_decrease(rejected=5, hint=0)

    def test_peer_that_lost_acknowledged_entries_is_not_probed_again_immediately(self) -> None:
        """Each rejection would cause the next one."""
        progress = self.make(match=5, next_index=6)
        assert not progress.maybe_decrease(rejected=5, hint=3)
        assert progress.next == 6

    def test_probing_continues_after_the_snapshot(self) -> None:
        progress = self.make(match=2, next_index=3)
        progress.become_snapshot(7)
        assert progress.paused
        progress.become_probe()
        assert (progress.state, progress.next, progress.pending_snapshot) == (ProgressState.PROBE, 8, 0)


def test_an_unsaved_snapshot_hides_the_entries_that_it_replaces() -> None:
    log = RaftLog(stored((1, 1), (2, 1)), 0, 0, 100)
    log.restore(Snapshot(5, 2, ConfState((1,))))
    with pytest.raises(Compacted):
        log.term(2)
    with pytest.raises(Compacted):
        log.entries(2, 100)


def test_an_older_snapshot_does_not_replace_a_newer_one() -> None:
    storage = stored((1, 1), (2, 1))
    newer = storage.create_snapshot(2, ConfState((1,)))
    with pytest.raises(Compacted):
        storage.create_snapshot(1, ConfState((1,)))
    assert storage.snapshot() == newer
