"""The socket between a member and a child process. Here both ends are in one process."""

import asyncio
import socket

from raftkv.system.child_link import BUFFER_BYTES, Message, SocketEnd
from tests.support.async_waiting import until


def ends() -> tuple[SocketEnd, SocketEnd, list[list[Message]], list[str]]:
    """Two links, what the second one receives, and the names of those that were disconnected."""
    loop = asyncio.get_running_loop()
    received: list[list[Message]] = []
    lost: list[str] = []
    ours, theirs = socket.socketpair()
    left = SocketEnd(loop, ours, lambda _batch: None, lambda: lost.append("left"), may_block=False)
    right = SocketEnd(loop, theirs, received.append, lambda: lost.append("right"), may_block=False)
    return left, right, received, lost


async def test_messages_of_one_loop_iteration_form_one_batch() -> None:
    left, right, received, _ = ends()
    batch = [(1, 2, b"x"), (3, 4, None), (5, 6, ("text", [(b"a", b"b")], 1.5))]
    for message in batch:
        left.send(message)
    await until(lambda: bool(received))
    assert received == [batch]
    left.close()
    right.close()


async def test_a_batch_may_be_larger_than_the_buffers() -> None:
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


async def test_disconnect_is_reported_once() -> None:
    left, right, _, lost = ends()
    right.close()
    await until(lambda: bool(lost))
    left.send((0, 0, None))
    left.flush()
    await asyncio.sleep(0)
    assert lost == ["left"]
