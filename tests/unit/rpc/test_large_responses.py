"""Large responses to concurrent clients arrive intact, and release their budget."""

import asyncio
import random

import pytest

from raftkv.rpc.channel import CHANNEL_LIMITS, Channel
from raftkv.rpc.grpc.protocol import PREFIX_BYTES
from raftkv.rpc.listener import Listener
from raftkv.rpc.service import Service, build_routes
from raftkv.scheduler import Scheduler
from tests.support.async_waiting import until
from tests.unit.rpc.kit import bound_socket

EVENT_LOOPS = ["asyncio", "uvloop"]
RESPONSE = random.Random(1).randbytes(12 << 20)
PART_BYTES = 160_001
WIDE_WINDOWS = CHANNEL_LIMITS._replace(recv_window_bytes=16 << 20)
"""Like those of a Go client that reads fast."""


@pytest.mark.slow
async def test_concurrent_large_responses_arrive_intact():
    failures, released = [], []

    def respond(call, _request):
        parts = [RESPONSE[at : at + PART_BYTES] for at in range(0, len(RESPONSE), PART_BYTES)]
        call.reply_in_parts(parts, released.append)

    loop = asyncio.get_running_loop()
    routes = build_routes([Service("test.Echo").unary("Large", respond)])
    listener = Listener(loop, routes, scheduler=Scheduler(loop, failures.append))
    sock, port = bound_socket()
    await listener.start(sock)
    channels = [Channel(loop, "127.0.0.1", port, limits=WIDE_WINDOWS) for _ in range(4)]
    responses = await asyncio.gather(*(each.unary_future(b"/test.Echo/Large", b"") for each in 2 * channels))
    assert [response == RESPONSE for response in responses] == 8 * [True]
    await until(lambda: sum(released) == 8 * (len(RESPONSE) + PREFIX_BYTES))
    for channel in channels:
        channel.close()
    await listener.drain()
    assert not failures
