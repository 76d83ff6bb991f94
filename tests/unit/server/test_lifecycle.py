"""What stops a member, and what happens then."""

from __future__ import annotations

import asyncio

import pytest

from raftkv.server.errors import Removed
from raftkv.server.lifecycle import Lifecycle


class Harness:
    def __init__(self) -> None:
        self.done: list[str] = []
        self.lifecycle = Lifecycle(
            asyncio.get_running_loop(),
            lambda: self.done.append("stop writing"),
            lambda: self.done.append("fail waiting"),
        )


@pytest.fixture
async def harness() -> Harness:
    return Harness()


async def test_first_failure_stops_the_member(harness: Harness) -> None:
    first = OSError("disk")
    harness.lifecycle.fail(first)
    harness.lifecycle.fail(OSError("disk again"))
    assert harness.lifecycle.stopped.result() is first
    assert harness.done == ["stop writing", "fail waiting"]


async def test_removed_member_may_still_write(harness: Harness) -> None:
    reason = Removed("by the test")
    harness.lifecycle.end(reason)
    harness.lifecycle.end(Removed("again"))
    assert (harness.lifecycle.stopped.result(), harness.lifecycle.failed) == (reason, False)
    assert harness.done == ["fail waiting"]


async def test_background_task_error_stops_the_member(harness: Harness) -> None:
    failure = RuntimeError("a bug")

    async def work() -> None:
        raise failure

    harness.lifecycle.spawn(work())
    assert await harness.lifecycle.stopped is failure


async def test_cancelled_task_does_not_stop_the_member(harness: Harness) -> None:
    task = harness.lifecycle.spawn(asyncio.sleep(10))
    task.cancel()
    await asyncio.wait((task,))
    await asyncio.sleep(0)
    assert not harness.lifecycle.stopped.done()
