"""When the conversion to the current format starts, and what follows a failed attempt."""

from __future__ import annotations

import asyncio
import errno
from typing import Any

import pytest

from raftkv.server.errors import Stopped
from raftkv.server.lifecycle import Lifecycle
from raftkv.server.maintenance.converter import MAX_RETRY_S, MIN_RETRY_S, Converter
from raftkv.server.maintenance.defragment import DefragmentRejected
from raftkv.storage.backend import NoSpaceError


class Harness:
    """Acts as the backend, the versions and the defragmenter."""

    def __init__(self) -> None:
        self.has_checksums = False
        self.size_bytes = 0
        self.now = 0.0
        self.attempts = 0
        self.failure: Exception | None = None
        self.may_finish = asyncio.Event()
        self.may_finish.set()
        self.lifecycle = Lifecycle(asyncio.get_running_loop(), lambda: None, lambda: None)
        this: Any = self
        self.converter = Converter(this, this, self.convert, self.lifecycle)

    async def convert(self) -> None:
        self.attempts += 1
        await self.may_finish.wait()
        if self.failure is not None:
            raise self.failure
        self.has_checksums = True

    async def tick(self, after_s: float = 0.0) -> int:
        """Returns the number of attempts so far."""
        self.now += after_s
        self.converter.on_tick(self.now)
        for _ in range(3):
            await asyncio.sleep(0)
        return self.attempts


@pytest.fixture
async def harness() -> Harness:
    return Harness()


async def test_runs_once(harness: Harness) -> None:
    harness.may_finish.clear()
    assert [await harness.tick(), await harness.tick(3600)] == [1, 1]
    harness.may_finish.set()
    assert [await harness.tick(), await harness.tick(3600)] == [1, 1]
    assert harness.has_checksums


async def test_installed_snapshot_of_an_earlier_format_is_converted_too(harness: Harness) -> None:
    await harness.tick()
    harness.has_checksums = False
    assert await harness.tick() == 2


@pytest.mark.parametrize(
    "failure",
    [NoSpaceError("disk full"), DefragmentRejected("long reads"), OSError(errno.EMFILE, "too many open files")],
    ids=lambda failure: type(failure).__name__,
)
async def test_failure_only_postpones_it(
    harness: Harness, failure: Exception, caplog: pytest.LogCaptureFixture
) -> None:
    harness.failure = failure
    await harness.tick()
    for attempts in range(1, 13):
        wait_s = min(MIN_RETRY_S * 2 ** (attempts - 1), MAX_RETRY_S)
        assert [await harness.tick(), await harness.tick(wait_s - 0.5)] == [attempts, attempts]
        assert await harness.tick(0.5) == attempts + 1
    assert "store conversion failed" in caplog.text
    assert harness.converter.lacks_space == isinstance(failure, NoSpaceError)
    harness.failure = None
    await harness.tick()
    await harness.tick(MAX_RETRY_S)
    assert harness.has_checksums
    assert not harness.converter.lacks_space
    assert not harness.lifecycle.stopped.done()


async def test_no_retry_after_corruption_has_stopped_the_member(harness: Harness) -> None:
    harness.failure = Stopped()
    assert [await harness.tick(), await harness.tick(), await harness.tick(MAX_RETRY_S)] == [1, 1, 1]
    assert not harness.lifecycle.failed
