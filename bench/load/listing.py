"""Many clients that list everything at the same time."""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Sized
from time import perf_counter
from typing import NamedTuple

from bench.load.discarding import DiscardingChannel, connect_discarding
from bench.load.requests import RANGE_PATH
from raftkv.rpc.codes import Code


class ListingResult(NamedTuple):
    seconds: float
    """From the first request to the end of the last response."""
    received_bytes: int
    """Total size of all responses."""
    longest_s: float
    statuses: dict[str, int]
    """Status -> number of calls that ended with it."""


async def list_at_once(host: str, port: int, request: bytes, clients: int, timeout_s: float) -> ListingResult:
    """All clients list concurrently, each on its own connection. Aborts calls that take longer than `timeout_s`.

    Raises OSError if a client cannot connect.
    """
    loop = asyncio.get_running_loop()
    listers = [_Lister(loop, channel) for channel in await connect_discarding(host, port, clients)]
    started = perf_counter()
    for lister in listers:
        lister.channel.unary(RANGE_PATH, request, lister.on_done, None, None)
    await asyncio.wait([lister.ended for lister in listers], timeout=timeout_s)
    for lister in listers:
        lister.channel.close()
    statuses = Counter(lister.ended.result() if lister.ended.done() else "unfinished" for lister in listers)
    return ListingResult(
        seconds=perf_counter() - started,
        received_bytes=sum(lister.channel.received_bytes for lister in listers),
        longest_s=max(lister.ended_s for lister in listers) - started
        if statuses["unfinished"] < clients
        else timeout_s,
        statuses=dict(statuses),
    )


class _Lister:
    """One call. `ended` has the name of its status."""

    def __init__(self, loop: asyncio.AbstractEventLoop, channel: DiscardingChannel) -> None:
        self.channel = channel
        self.ended: asyncio.Future[str] = loop.create_future()
        self.ended_s = 0.0

    def on_done(self, _ctx: object, code: Code, _text: str, _response: Sized) -> None:
        if not self.ended.done():
            self.ended_s = perf_counter()
            self.ended.set_result(code.name)
