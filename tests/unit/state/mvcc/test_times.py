"""Revision timestamps: lookups, thinning of old records, compaction, and wrong clocks."""

from __future__ import annotations

from collections.abc import Iterator

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.state.mvcc import times
from tests.support.examples import examples
from tests.unit.state.mvcc.support import Disk

NOON_S = 1_800_000_000
NEVER = -1


class Clock:
    """A store that records the time before its writes, and the list of all writes."""

    def __init__(self) -> None:
        self.disk = Disk()
        self.written: dict[int, int] = {1: 0}
        """Revision -> the second in which it counts as written."""
        self.newest_s = 0

    def write(self, time_s: int, count: int = 1, compacted: int = NEVER, *, replaces_later: bool = False) -> None:
        with self.disk.write() as txn:
            first = max(self.written) + 1
            times.mark(txn, self.disk.tables, first, time_s, compacted, replaces_later=replaces_later)
        self.newest_s = max(self.newest_s, time_s)
        self.written |= dict.fromkeys(range(first, first + count), self.newest_s)

    def revision_at(self, time_s: int) -> int:
        with self.disk.read() as txn:
            return times.revision_at(txn, self.disk.tables, time_s, max(self.written))

    def time_of(self, revision: int) -> int:
        with self.disk.read() as txn:
            return times.time_of(txn, self.disk.tables, revision)

    def records(self) -> list[tuple[int, int]]:
        with self.disk.read() as txn:
            found = self.disk.tables.times.items(txn)
            return [(int.from_bytes(key, "big"), int.from_bytes(value, "big")) for key, value in found]


@pytest.fixture
def clock() -> Iterator[Clock]:
    made = Clock()
    yield made
    made.disk.close()


@settings(max_examples=examples(60))
@given(st.lists(st.tuples(st.integers(-30, 100), st.integers(0, 4)), min_size=1, max_size=25))
def test_lookups_match_the_list_of_all_writes(steps: list[tuple[int, int]]) -> None:
    """Even if the clock goes backwards."""
    clock = Clock()
    try:
        now_s = NOON_S
        for passed_s, count in steps:
            now_s += passed_s
            clock.write(now_s, count)
        for revision, written_s in clock.written.items():
            assert clock.time_of(revision) == written_s
        for second in {each + by for each in clock.written.values() if each for by in (-1, 0, 1)}:
            expected = max(revision for revision, written_s in clock.written.items() if written_s <= second)
            assert clock.revision_at(second) == expected
        records = clock.records()
        assert records == sorted(set(records)), "revisions and seconds grow"
        assert [second for _, second in records] == sorted({second for _, second in records})
    finally:
        clock.disk.close()


def test_a_second_without_a_write_leaves_no_record(clock: Clock) -> None:
    for second in range(50):
        clock.write(NOON_S + second, count=0)
    assert clock.records() == [(2, NOON_S + 49)]


def test_after_a_week_one_record_a_minute_is_left(clock: Clock) -> None:
    for second in range(600):
        clock.write(NOON_S + second)
    later_s = NOON_S + times.WEEK_S + 600
    for second in range(600 // (times.MAX_THINNED - 1) + 1):
        clock.write(later_s + second)
    old = [second for _, second in clock.records() if second < later_s]
    assert old == [NOON_S + 60 * minute for minute in range(10)]
    assert clock.revision_at(NOON_S + 100) == clock.revision_at(NOON_S + 119), "exact to the minute"


def test_compacted_revisions_lose_their_times_but_the_last(clock: Clock) -> None:
    for second in range(200):
        clock.write(NOON_S + second, count=2)
    for second in range(200, 204):
        clock.write(NOON_S + second, count=2, compacted=301)
    assert clock.records()[0] == (300, NOON_S + 149)
    assert clock.time_of(301) == NOON_S + 149


def test_wrong_times_are_replaced_on_the_leaders_request(clock: Clock) -> None:
    clock.write(NOON_S)
    clock.write(NOON_S + 10**9, count=3)
    clock.write(NOON_S + 60)
    assert clock.time_of(6) == NOON_S + 10**9, "a time never runs backwards by itself"
    clock.write(NOON_S + 400, replaces_later=True)
    assert clock.records() == [(2, NOON_S), (7, NOON_S + 400)]
    assert clock.revision_at(NOON_S + 399) == 6
