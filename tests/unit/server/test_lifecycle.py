"""What ends a member, and what is done then."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from raftkv.server.errors import Removed
from raftkv.server.lifecycle import Lifecycle


class Scene:
    def __init__(self) -> None:
        self.done: list[str] = []
        self.life = Lifecycle(
            asyncio.get_running_loop(),
            lambda: self.done.append("stop writing"),
            lambda: self.done.append("fail waiting"),
        )


def play(story: Callable[[Scene], Coroutine[Any, Any, None]]) -> None:
    async def scenario() -> None:
        await asyncio.wait_for(story(Scene()), 10)

    asyncio.run(scenario())


def test_the_first_failure_ends_the_member() -> None:
    async def story(scene: Scene) -> None:
        first = OSError("disk")
        scene.lifecycle.fail(first)
        scene.lifecycle.fail(OSError("disk again"))
        assert scene.lifecycle.stopped.result() is first
        assert scene.done == ["stop writing", "fail waiting"]

    play(story)


def test_a_removed_member_may_still_write() -> None:
    """Its last flush and checkpoint are as good as any."""

    async def story(scene: Scene) -> None:
        reason = Removed("by the test")
        scene.lifecycle.end(reason)
        scene.lifecycle.end(Removed("again"))
        assert (scene.lifecycle.stopped.result(), scene.lifecycle.failed) == (reason, False)
        assert scene.done == ["fail waiting"]

    play(story)


def test_an_unexpected_error_in_the_background_ends_the_member() -> None:
    async def story(scene: Scene) -> None:
        failure = RuntimeError("a bug")

        async def work() -> None:
            raise failure

        scene.lifecycle.spawn(work())
        assert await scene.lifecycle.stopped is failure

    play(story)


def test_a_cancelled_task_ends_nothing() -> None:
    async def story(scene: Scene) -> None:
        task = scene.lifecycle.spawn(asyncio.sleep(10))
        task.cancel()
        await asyncio.wait((task,))
        await asyncio.sleep(0)
        assert not scene.lifecycle.stopped.done()

    play(story)
