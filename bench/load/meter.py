"""Connections of a load generator, and the results of its measured window.

Generators use the channel on which raftkv.client is built, because they must cost as little CPU as possible.
"""

from __future__ import annotations

import asyncio
import gc
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from time import perf_counter, process_time
from typing import Final, NamedTuple

from bench.harness import procfs
from bench.harness.errors import LoadError
from bench.load.histogram import Histogram
from bench.load.requests import RANGE_PATH
from raftkv.pb import rpc_pb2
from raftkv.rpc.channel import CHANNEL_LIMITS, Channel
from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.limits import Limits

CONNECT_TIMEOUT_S: Final = 15.0
RETRY_S: Final = 0.05
"""Pause of a client after a failed call, so that a failing server is not flooded."""
MAX_ERROR_KINDS: Final = 16
"""Number of different error texts to keep. Further ones count as OTHER_ERRORS."""
OTHER_ERRORS: Final = "other errors"


class LoadResult(NamedTuple):
    """Results of the measured window."""

    seconds: float
    operations: int
    p50_ms: float
    p99_ms: float
    errors: dict[str, int]
    generator_cores: float
    """Near 1, the generator may be the bottleneck and not the server."""
    server_cores: float
    loop_cores: float
    """Of the servers' main threads."""


class Meter:
    """The results of all clients. A new histogram starts the measured window."""

    __slots__ = ("errors", "histogram")

    def __init__(self) -> None:
        self.histogram = Histogram()
        self.errors: dict[str, int] = {}

    def begin(self) -> None:
        self.histogram = Histogram()
        self.errors = {}

    def count_error(self, code: Code, text: str) -> None:
        name = f"{code.name}: {text}"
        if name not in self.errors and len(self.errors) >= MAX_ERROR_KINDS:
            name = OTHER_ERRORS
        self.errors[name] = self.errors.get(name, 0) + 1


async def connect(
    host: str,
    port: int,
    count: int,
    timeout_s: float = CONNECT_TIMEOUT_S,
    *,
    limits: Limits = CHANNEL_LIMITS,
) -> list[Channel]:
    """Connects, and waits until the server serves a linearizable read. Raises LoadError."""
    loop = asyncio.get_running_loop()
    channels = [Channel(loop, host, port, user_agent="raftkv-bench", limits=limits) for _ in range(count)]
    rejections = [""]
    try:
        async with asyncio.timeout(timeout_s):
            await asyncio.gather(*(_wait_serving(channel, rejections) for channel in channels))
    except TimeoutError:
        close(channels)
        raise LoadError(f"{host}:{port} does not serve after {timeout_s:g} s: {rejections[-1]}") from None
    except RpcError as error:
        close(channels)
        raise LoadError(f"{host}:{port} does not serve etcd v3: {error}") from None
    return channels


async def _wait_serving(channel: Channel, rejections: list[str]) -> None:
    """Retries until the server responds. Keeps the latest error in `rejections[-1]`."""
    request = rpc_pb2.RangeRequest(key=b"\0").SerializeToString()
    while True:
        try:
            await channel.unary_future(RANGE_PATH, request, timeout_s=5.0)
            return
        except RpcError as error:
            if error.code not in (Code.UNAVAILABLE, Code.DEADLINE_EXCEEDED):
                raise
            rejections[-1] = str(error)
        await asyncio.sleep(RETRY_S)


def close(channels: Iterable[Channel]) -> None:
    for channel in channels:
        channel.close()


class Window:
    """A measured window, which starts when it is created. Raises OSError if a server process has exited."""

    def __init__(self, meter: Meter, server_pids: Sequence[int]) -> None:
        self._meter: Final = meter
        self._pids: Final = server_pids
        meter.begin()
        self._start: Final = self._clocks()

    def end(self) -> LoadResult:
        seconds, *cpu_s = (now - start for now, start in zip(self._clocks(), self._start, strict=True))
        histogram = self._meter.histogram
        p50_ms, p99_ms = histogram.percentile_ms(50), histogram.percentile_ms(99)
        generator, server, loop = (each / seconds for each in cpu_s)
        return LoadResult(seconds, histogram.count, p50_ms, p99_ms, dict(self._meter.errors), generator, server, loop)

    def _clocks(self) -> tuple[float, ...]:
        server_s, loop_s = (sum(map(read, self._pids)) for read in (procfs.cpu_s, procfs.main_thread_cpu_s))
        return perf_counter(), process_time(), server_s, loop_s


@contextmanager
def steady_heap() -> Iterator[None]:
    """Excludes existing objects from garbage collection, which would disturb the measurement."""
    gc.collect()
    gc.freeze()
    try:
        yield
    finally:
        gc.unfreeze()
