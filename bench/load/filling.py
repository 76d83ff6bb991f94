"""Fills a store before a measurement.

Each key is written by its own request, as clients do. Transactions with many puts would be faster, but etcd keeps a
fixed number of log entries of any size: memory and restart would be measured with an unrealistic log. Only
millions of small keys are written in transactions.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Iterator
from itertools import islice
from random import Random
from typing import Final, NamedTuple

from bench import pods
from bench.harness.errors import LoadError
from bench.load.meter import close, connect
from bench.load.requests import PUT_PATH, TXN_PATH
from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import Channel
from raftkv.rpc.codes import Code, RpcError

CONNECTIONS: Final = 16
CALLS_PER_CONNECTION: Final = 8
CALL_TIMEOUT_S: Final = 120.0
"""Long, because a store that is larger than the memory may stall."""
ATTEMPTS: Final = 10
PROGRESS_KEYS: Final = 1000
MIXED_BYTES: Final = (1_000, 1_000, 4_000, 4_000, 10_000, 10_000, 40_000)
"""Sizes of mixed objects, 10 KB on average. With seven of them, each of the 200 namespaces has all sizes."""


class Mixture(NamedTuple):
    """Objects like pods, of several sizes."""

    number: int

    def pairs(self, version: int = 0, every: int = 1) -> Iterator[tuple[bytes, bytes]]:
        """Keys with their values, for all objects or for one in `every`. Creates the values before it returns."""
        by_size = {size_bytes: pods.stock(size_bytes, version) for size_bytes in set(MIXED_BYTES)}
        stocks = [by_size[size_bytes] for size_bytes in MIXED_BYTES]
        chosen = ((number, stocks[number % len(stocks)]) for number in range(0, self.number, every))
        return ((pods.key(number), values[number % len(values)]) for number, values in chosen)


class SmallKeys(NamedTuple):
    """Keys with values of 100 bytes, in random order."""

    number: int

    def pairs(self, version: int = 0, every: int = 1) -> Iterator[tuple[bytes, bytes]]:
        numbers, value = list(range(0, self.number, every)), b"%0100d" % version
        Random(version).shuffle(numbers)
        return ((pods.key(number), value) for number in numbers)


async def put_objects(
    host: str, port: int, pairs: Iterable[tuple[bytes, bytes]], on_progress: Callable[[int], None], per_txn: int = 0
) -> None:
    """Writes the objects as fast as possible. `on_progress` gets the number of started puts. Raises LoadError."""
    counted = _counted(pairs, on_progress)
    puts = (rpc_pb2.PutRequest(key=key, value=value) for key, value in counted)
    requests = _transactions(puts, per_txn) if per_txn else (each.SerializeToString() for each in puts)
    channels = await connect(host, port, CONNECTIONS, CALL_TIMEOUT_S)
    try:
        async with asyncio.TaskGroup() as workers:
            for channel in channels * CALLS_PER_CONNECTION:
                workers.create_task(_work(channel, TXN_PATH if per_txn else PUT_PATH, requests))
    except* RpcError as failed:
        raise LoadError(f"a put failed: {failed.exceptions[0]}") from None
    finally:
        close(channels)


def _transactions(puts: Iterator[rpc_pb2.PutRequest], per_txn: int) -> Iterator[bytes]:
    while operations := [rpc_pb2.RequestOp(request_put=each) for each in islice(puts, per_txn)]:
        yield rpc_pb2.TxnRequest(success=operations).SerializeToString()


async def _work(channel: Channel, path: bytes, requests: Iterator[bytes]) -> None:
    """Sends requests until the shared iterator is empty. Retries them, because etcd rejects some when the disk is
    slow."""
    for request in requests:
        for attempt in range(1, ATTEMPTS + 1):
            try:
                await channel.unary_future(path, request, CALL_TIMEOUT_S)
                break
            except RpcError as failure:
                if failure.code is not Code.UNAVAILABLE or attempt == ATTEMPTS:
                    raise
                await asyncio.sleep(attempt)


def _counted(pairs: Iterable[tuple[bytes, bytes]], on_progress: Callable[[int], None]) -> Iterator[tuple[bytes, bytes]]:
    for number, pair in enumerate(pairs):
        if number % PROGRESS_KEYS == 0:
            on_progress(number)
        yield pair
