"""Deleting compacted revisions in steps: CMP-05, CMP-06."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.scheduler import Scheduler
from raftkv.server.maintenance.compactor import PAGES_PER_EVENT, RETRY_S, STEP_EVENTS, Compactor
from raftkv.storage.backend.errors import NoSpaceError
from tests.support.fakes import FakeLoop

EVENTS_PER_STEP = 5
PAUSE_S = 0.01


class Harness:
    """Acts as the store, the quota and the backend, with `steps_left` steps left to delete."""

    def __init__(self, batch_events: int = EVENTS_PER_STEP) -> None:
        self.loop = FakeLoop()
        self.compaction = self
        self.compacted_revision = 9
        self.unhashed = None
        self.steps_left = 0
        self.done = self.puts = self.deletions = self.ranges = 0
        self.no_space = False
        self.has_enough_headroom = True
        self.is_held = self.needs_checkpoint = False
        self.failure: Exception | None = None
        self.fatal: list[Exception] = []
        self.reserved: list[tuple[int, int]] = []
        self.commit_due = False
        self.commits = 0
        self.poisoned: list[Exception] = []
        this: Any = self
        self.compactor = Compactor(Scheduler(this.loop, self.fatal.append), this, this, this, batch_events, PAUSE_S)

    @property
    def pending(self) -> bool:
        return self.steps_left > 0

    def remove_batch(self, _txn: object, max_events: int) -> None:
        assert self.reserved[-1] == (0, PAGES_PER_EVENT * max_events)
        if self.failure is not None:
            raise self.failure
        self.steps_left -= 1
        self.done += 1
        self.puts += 100

    def begin_write(self) -> object:
        return object()

    def reserve_batch(self, value_bytes: int, pages: int, *, deletes_events: bool) -> None:
        assert deletes_events
        if self.no_space:
            raise NoSpaceError("full")
        self.reserved.append((value_bytes, pages))

    def commit(self) -> None:
        self.commits += 1

    def poison(self, failure: Exception) -> None:
        self.poisoned.append(failure)


@pytest.fixture
def harness() -> Harness:
    return Harness()


def test_steps_are_paced_and_reserve_pages(harness: Harness) -> None:
    """CMP-05."""
    harness.steps_left = 3
    harness.compactor.wake()
    harness.loop.run()
    assert harness.done == 1
    harness.loop.advance(PAUSE_S)
    assert harness.done == 2
    harness.loop.advance(PAUSE_S)
    assert (harness.done, harness.loop.idle) == (3, True)
    assert harness.reserved == [(0, PAGES_PER_EVENT * EVENTS_PER_STEP)] * 3


def test_a_batch_is_deleted_in_short_steps_with_one_pause() -> None:
    harness = Harness(batch_events=2 * STEP_EVENTS + 1)
    harness.steps_left = 10
    harness.compactor.wake()
    harness.loop.advance(PAUSE_S / 2)
    assert [pages // PAGES_PER_EVENT for _, pages in harness.reserved] == [STEP_EVENTS, STEP_EVENTS, 1]
    harness.loop.advance(PAUSE_S)
    assert harness.done == 6


def test_it_waits_while_a_checkpoint_is_needed(harness: Harness) -> None:
    harness.steps_left, harness.needs_checkpoint = 1, True
    harness.compactor.wake()
    harness.loop.advance(1.0)
    assert harness.done == 0
    harness.needs_checkpoint = False
    harness.loop.advance(1.0)
    assert harness.done == 1


def test_repeated_wake_does_not_duplicate_work(harness: Harness) -> None:
    harness.steps_left = 2
    for _ in range(3):
        harness.compactor.wake()
    harness.loop.run()
    harness.compactor.wake()
    harness.loop.run()
    assert harness.done == 1


def test_callbacks_run_when_compaction_finishes(harness: Harness) -> None:
    """CMP-06."""
    called: list[str] = []
    harness.compactor.when_finished(lambda: called.append("immediately"))
    assert called == ["immediately"]
    harness.steps_left = 2
    harness.compactor.when_finished(lambda: called.append("a"))
    harness.compactor.when_finished(lambda: called.append("b"))
    harness.loop.run()
    assert called == ["immediately"]
    harness.loop.advance(PAUSE_S)
    assert called == ["immediately", "a", "b"]
    harness.steps_left = 1
    harness.compactor.wake()
    harness.loop.run()
    assert called == ["immediately", "a", "b"], "each once"


def test_callback_may_wait_for_next_compaction(harness: Harness) -> None:
    called: list[str] = []

    def again() -> None:
        harness.steps_left = 1
        harness.compactor.when_finished(lambda: called.append("second"))

    harness.steps_left = 1
    harness.compactor.when_finished(again)
    harness.loop.run()
    assert called == ["second"]


def test_paused_compactor_writes_nothing_until_resumed(harness: Harness) -> None:
    called: list[str] = []
    harness.steps_left = 3
    harness.compactor.when_finished(lambda: called.append("done"))
    harness.loop.run()
    harness.compactor.pause()
    harness.loop.advance(10)
    assert harness.done == 1
    harness.compactor.resume()
    harness.compactor.pause()
    harness.loop.run()
    assert harness.done == 1
    harness.compactor.resume()
    harness.loop.run()
    assert harness.done == 2
    harness.compactor.pause()
    harness.compactor.resume()
    harness.loop.advance(PAUSE_S)
    assert (harness.done, called, harness.loop.idle) == (3, ["done"], True)


def test_compaction_waits_for_disk_space(harness: Harness) -> None:
    """Other writes in the open transaction are not rolled back."""
    harness.steps_left, harness.no_space = 1, True
    harness.compactor.wake()
    harness.loop.run()
    assert harness.compactor.lacks_space
    harness.no_space = False
    harness.loop.run()
    assert harness.done == 0
    harness.loop.advance(RETRY_S)
    assert (harness.done, harness.fatal, harness.poisoned) == (1, [], [])
    assert not harness.compactor.lacks_space


def test_other_failure_stops_member_and_poisons_backend(harness: Harness) -> None:
    """RF-53."""
    harness.steps_left, harness.failure = 1, OSError("disk")
    harness.compactor.wake()
    harness.loop.run()
    assert (harness.fatal, harness.poisoned, harness.loop.idle) == ([harness.failure], [harness.failure], True)


def test_long_deletion_commits_periodically(harness: Harness) -> None:
    harness.steps_left, harness.commit_due = 2, True
    harness.compactor.wake()
    harness.loop.run()
    assert harness.commits == 1
    harness.commit_due = False
    harness.loop.advance(PAUSE_S)
    assert (harness.done, harness.commits) == (2, 2)


def test_callbacks_run_after_commit(harness: Harness) -> None:
    """CMP-06. So a crash cannot undo what the client was told."""
    commits: list[int] = []
    harness.steps_left = 1
    harness.compactor.when_finished(lambda: commits.append(harness.commits))
    harness.loop.run()
    assert commits == [1]


def test_compaction_waits_for_long_entry(harness: Harness) -> None:
    harness.steps_left, harness.is_held = 1, True
    harness.compactor.wake()
    harness.loop.advance(1)
    assert harness.done == 0
    harness.is_held = False
    harness.loop.advance(1)
    assert harness.done == 1


def test_an_idle_member_counts_the_step_towards_the_pause(harness: Harness) -> None:
    assert [harness.compactor._pause_after(took_s) for took_s in (PAUSE_S / 2, 1.0)] == [PAUSE_S / 2, 0]
    harness.ranges += 100
    assert harness.compactor._pause_after(1.0) == PAUSE_S
