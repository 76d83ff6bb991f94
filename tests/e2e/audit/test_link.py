"""Batches of messages between two processes, here between two ends in one."""

import asyncio
import socket

from raftkv.api.audit.link import BUFFER_BYTES, Link, Message
from tests.support.async_waiting import until


def ends() -> tuple[Link, Link, list[list[Message]], list[str]]:
    """Two links, what the second one receives, and the names of those that are lost."""
    loop = asyncio.get_running_loop()
    received: list[list[Message]] = []
    lost: list[str] = []
    ours, theirs = socket.socketpair()
    left = Link(loop, ours, lambda _batch: None, lambda: lost.append("left"), may_block=False)
    right = Link(loop, theirs, received.append, lambda: lost.append("right"), may_block=False)
    return left, right, received, lost


def test_messages_of_one_turn_are_one_batch() -> None:
    async def main() -> None:
        left, right, received, _ = ends()
        batch = [(1, 2, b"x"), (3, 4, None), (5, 6, ("text", [(b"a", b"b")], 1.5))]
        for message in batch:
            left.send(message)
        await until(lambda: bool(received))
        assert received == [batch]
        left.close()
        right.close()

    asyncio.run(main())


def test_a_batch_may_be_larger_than_the_buffers() -> None:
    async def main() -> None:
        left, right, received, _ = ends()
        sizes = [5 * BUFFER_BYTES, 10, 3 * BUFFER_BYTES, 1]
        for size in sizes:
            left.send((0, size, bytes(size)))
            left.flush()
        await until(lambda: len(received) == len(sizes))
        assert [[(kind, number, len(content)) for kind, number, content in batch] for batch in received] == [
            [(0, size, size)] for size in sizes
        ]
        assert left.is_drained
        left.close()
        right.close()

    asyncio.run(main())


def test_the_end_of_one_side_is_told_once() -> None:
    async def main() -> None:
        left, right, _, lost = ends()
        right.close()
        await until(lambda: bool(lost))
        left.send((0, 0, None))
        left.flush()
        await asyncio.sleep(0)
        assert lost == ["left"]

    asyncio.run(main())
