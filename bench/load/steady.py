"""Puts at a fixed rate, whether or not earlier ones have completed, so that a stall shows in the latencies."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from itertools import count
from time import perf_counter
from typing import Final

from bench.load.meter import Meter, close, connect, steady_heap
from bench.load.pacing import Pacer
from bench.load.requests import PUT_PATH, key_of
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code

CONNECTIONS: Final = 16
PREFIX: Final = b"put/"


@asynccontextmanager
async def steady_puts(host: str, port: int, per_s: float, keys: int, values: Sequence[bytes]) -> AsyncIterator[Meter]:
    """Writes `keys` keys in turn during the block. Raises LoadError if the server does not respond."""
    channels = await connect(host, port, CONNECTIONS)
    meter, numbers = Meter(), count()

    def on_done(sent_s: float, code: Code, text: str, _response: bytes) -> None:
        if code is Code.OK:
            meter.histogram.record(int((perf_counter() - sent_s) * 1e6))
        else:
            meter.count_error(code, text)

    def send(_due_s: float) -> None:
        number = next(numbers)
        request = rpc_pb2.PutRequest(key=key_of(PREFIX, number % keys), value=values[number % len(values)])
        channels[number % CONNECTIONS].unary(PUT_PATH, request.SerializeToString(), on_done, perf_counter(), None)

    pacer = Pacer(asyncio.get_running_loop(), per_s, send)
    try:
        with steady_heap():
            pacer.start()
            yield meter
    finally:
        pacer.stop()
        close(channels)
