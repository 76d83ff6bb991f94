"""When checkpoints are taken and the WAL is released, with a fake backend and WAL."""

from __future__ import annotations

import asyncio
import errno
import threading
from collections.abc import AsyncIterator
from typing import Any

import pytest

from raftkv.observability.histogram import Histogram
from raftkv.server.maintenance.store_checkpoints import APPLIED_S, INTERVAL_S, MAX_INTERVAL_S, MAX_SEGMENTS, Checkpoints
from raftkv.storage.wal.wal import SEGMENT_BYTES
from tests.support.patience import PATIENCE_S

CATCH_UP = 10
"""Entries that a follower may still want."""


class Checkpoint:
    """One sync in the thread, which completes when the test says so."""

    def __init__(self) -> None:
        self.may_finish = threading.Event()
        self.trusted = True
        self.failure: OSError | None = None

    def sync(self) -> None:
        assert self.may_finish.wait(PATIENCE_S)
        if self.failure is not None:
            raise self.failure


class Harness:
    """Acts as the backend, the quota and the WAL."""

    def __init__(self) -> None:
        self.durable_index = 100
        self.nothing_new = self.needs_checkpoint = False
        self.is_last_commit_durable = self.has_space = True
        self.replaced_bytes = 0
        self.is_partially_applied = False
        self.started: list[Checkpoint] = []
        self.ended: list[Checkpoint] = []
        self.released: list[int] = []
        self.fatal: list[Exception] = []
        self.applied = Histogram((1.0,))
        self.checkpoints = Checkpoints(
            asyncio.get_running_loop(),
            self,
            self,
            self,
            self.applied,
            lambda durable_index: durable_index - CATCH_UP,
            self.fatal.append,
        )
        # Not the loop's time: for some values of it, (start + INTERVAL_S) - start is rounded to less than INTERVAL_S.
        self.start = self.checkpoints._last_s = self.checkpoints._active_s = 0.0

    def begin_checkpoint(self) -> Checkpoint | None:
        if self.nothing_new:
            return None
        self.started.append(Checkpoint())
        return self.started[-1]

    def end_checkpoint(self, checkpoint: Checkpoint) -> None:
        self.ended.append(checkpoint)

    def release_before(self, index: int) -> None:
        self.released.append(index)

    def disk_has_space(self) -> bool:
        return self.has_space

    def write(self, after_s: float, size_bytes: int = 100) -> int:
        """Logs and applies an entry just before a tick."""
        self.checkpoints.log_bytes += size_bytes
        self.applied.observe(0.0)
        return self.tick(after_s)

    def tick(self, after_s: float) -> int:
        """Returns how many checkpoints have been started."""
        self.checkpoints.on_tick(self.start + after_s)
        return len(self.started)

    async def end(self, failure: OSError | None = None, *, trusted: bool = True) -> None:
        checkpoint = self.started[-1]
        checkpoint.failure, checkpoint.trusted = failure, trusted
        checkpoint.may_finish.set()
        await self.checkpoints.settled()


@pytest.fixture
async def harness() -> AsyncIterator[Harness]:
    harness = Harness()
    yield harness
    for checkpoint in harness.started:
        checkpoint.may_finish.set()
    await harness.checkpoints.stop()


async def test_checkpoint_is_due_after_interval_or_much_wal(harness: Harness) -> None:
    assert harness.tick(INTERVAL_S - 0.1) == 0
    assert harness.tick(INTERVAL_S) == 1
    await harness.end()
    assert harness.tick(2 * INTERVAL_S - 0.1) == 1
    harness.checkpoints.log_bytes = SEGMENT_BYTES
    assert harness.tick(2 * INTERVAL_S - 0.1) == 2
    assert harness.checkpoints.log_bytes == 0


async def test_checkpoint_is_due_after_much_apply_time(harness: Harness) -> None:
    harness.applied.observe(APPLIED_S / 2)
    assert harness.tick(0.1) == 0
    harness.applied.observe(APPLIED_S / 2)
    assert harness.tick(0.2) == 1
    await harness.end()
    assert harness.tick(0.3) == 1


@pytest.mark.parametrize("by_time", [False, True], ids=["bytes", "time"])
@pytest.mark.parametrize(("replaced", "segments"), [(0, 1), (0.5, 1), (1.5, 1.5), (100, MAX_SEGMENTS)])
async def test_checkpoint_waits_until_the_log_outweighs_the_replaced_pages(
    harness: Harness, replaced: float, segments: float, by_time: bool
) -> None:
    harness.replaced_bytes = int(replaced * SEGMENT_BYTES)
    for share, started in ((0.99, 0), (0.02, 1)):
        if by_time:
            harness.applied.observe(share * segments * APPLIED_S)
        else:
            harness.checkpoints.log_bytes += int(share * segments * SEGMENT_BYTES)
        assert harness.tick(0.1) == started


async def test_costly_checkpoint_is_due_before_the_kernel_writes_the_pages(harness: Harness) -> None:
    harness.replaced_bytes = 1 << 20
    assert harness.write(MAX_INTERVAL_S - 0.1) == 0
    assert harness.write(MAX_INTERVAL_S + 0.1) == 1


async def test_costly_checkpoint_is_due_when_the_writes_have_ended(harness: Harness) -> None:
    harness.replaced_bytes = 1 << 30
    harness.write(2)
    assert harness.tick(2 + INTERVAL_S - 0.1) == 0
    assert harness.tick(2 + INTERVAL_S + 0.1) == 1


async def test_checkpoint_does_not_wait_after_a_commit(harness: Harness) -> None:
    harness.replaced_bytes, harness.is_last_commit_durable = 1 << 30, False
    assert harness.write(INTERVAL_S + 0.1) == 1


async def test_costly_checkpoint_does_not_let_the_wal_fill_its_disk(harness: Harness) -> None:
    harness.replaced_bytes, harness.has_space = 1 << 30, False
    assert harness.write(1, SEGMENT_BYTES - 1) == 0
    assert harness.write(1, 1) == 1


async def test_only_one_checkpoint_is_in_progress(harness: Harness) -> None:
    harness.tick(INTERVAL_S)
    assert harness.tick(9 * INTERVAL_S) == 1
    await harness.end()
    assert harness.tick(9 * INTERVAL_S) == 2


async def test_wal_is_released_only_after_checkpoint_is_durable(harness: Harness) -> None:
    """RF-43. Entries that slow followers may need are kept."""
    harness.tick(INTERVAL_S)
    assert harness.released == []
    await harness.end()
    assert (harness.ended, harness.released) == (harness.started, [100 - CATCH_UP])


async def test_idle_store_takes_no_checkpoint(harness: Harness) -> None:
    harness.nothing_new = True
    assert harness.tick(INTERVAL_S) == 0
    await harness.checkpoints.settled()
    harness.nothing_new = False
    assert harness.tick(2 * INTERVAL_S) == 1


@pytest.mark.parametrize("number", [errno.ENOSPC, errno.EMFILE])
async def test_harmless_failure_is_retried_and_keeps_the_wal(
    harness: Harness, caplog: pytest.LogCaptureFixture, number: int
) -> None:
    harness.tick(INTERVAL_S)
    await harness.end(OSError(number, "failed"))
    assert harness.checkpoints.lacks_space == (number == errno.ENOSPC)
    assert (harness.fatal, harness.released, harness.ended) == ([], [], harness.started)
    assert harness.tick(2 * INTERVAL_S) == 2
    await harness.end()
    assert harness.released == [100 - CATCH_UP]
    assert not harness.checkpoints.lacks_space
    assert ("checkpoint failed, retrying" in caplog.text) == (number != errno.ENOSPC)


async def test_lost_pages_stop_the_member(harness: Harness) -> None:
    """RF-53. The WAL must not be truncated when the disk cannot be trusted."""
    harness.tick(INTERVAL_S)
    failure = OSError(5, "input/output error")
    await harness.end(failure, trusted=False)
    assert (harness.fatal, harness.released, harness.ended) == ([failure], [], harness.started)


async def test_pause_waits_for_current_checkpoint_and_prevents_the_next(harness: Harness) -> None:
    harness.tick(INTERVAL_S)
    harness.checkpoints.pause()
    settled: Any = asyncio.ensure_future(harness.checkpoints.settled())
    await asyncio.sleep(0)
    assert not settled.done()
    await harness.end()
    await settled
    assert harness.ended == harness.started
    assert harness.tick(9 * INTERVAL_S) == 1
    harness.checkpoints.resume()
    assert harness.tick(9 * INTERVAL_S) == 2
