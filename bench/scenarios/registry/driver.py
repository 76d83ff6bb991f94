"""Measures the calls of the API servers: at a fixed rate, and as many as the store completes in time."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Sequence
from time import perf_counter
from typing import Final, NamedTuple

from bench.load.histogram import Histogram
from bench.load.meter import LoadResult, Window, steady_heap
from bench.scenarios.registry.scale import CALL_BOUND_MS, Scale
from bench.scenarios.registry.traffic import Traffic

WARMUP_SHARE: Final = 0.1


class Attempt(NamedTuple):
    calls: LoadResult
    """Calls that read or write one object."""
    writes_per_s: float
    lists_per_s: float
    list_max_ms: float
    """Also of lists that ended after the measured time. 0 if there was none."""

    def is_in_time(self, size: Scale) -> bool:
        return not self.calls.errors and self.calls.p99_ms <= CALL_BOUND_MS and self.list_max_ms <= size.list_bound_ms


class Part(NamedTuple):
    """One of the measurements of a round: some attempts, of which the best counts."""

    name: str
    title: str
    loads: tuple[tuple[int, int], ...]
    """For each attempt: pods that are replaced at a time, and clients that list. See Traffic.start."""
    metric: str
    rate: Callable[[Attempt], float]


ROLLOUT, WRITES, LISTS = PARTS = (
    Part("rollout", "rollout of 10,000 pods a minute", ((0, 0),), "writes", lambda attempt: attempt.writes_per_s),
    Part(
        "writes",
        "rollout, as fast as possible",
        ((8, 0), (32, 0), (128, 0), (512, 0)),
        "writes in time",
        lambda attempt: attempt.writes_per_s,
    ),
    Part(
        "lists",
        "lists of all pods during a rollout",
        ((0, 1), (0, 2), (0, 4)),
        "lists in time",
        lambda attempt: attempt.lists_per_s,
    ),
)


async def measure(traffic: Traffic, server_pid: int, seconds: float, replacing: int, listing: int) -> Attempt:
    """Makes the calls, and measures them after a warm-up. Raises LoadError."""
    with steady_heap():
        traffic.start(replacing, listing)
        await asyncio.sleep(seconds * WARMUP_SHARE)
        traffic.lists, traffic.writes = Histogram(), 0
        window, started_s = Window(traffic.calls, [server_pid]), perf_counter()
        await asyncio.sleep(seconds / 2)
        if not replacing and not listing:  # API servers compact every five minutes, not in each attempt
            await traffic.compact()
        await asyncio.sleep(max(started_s + seconds - perf_counter(), 0))
        calls, writes, lists = window.end(), traffic.writes, traffic.lists.count
    await traffic.stop()
    return Attempt(
        calls=calls._replace(errors=dict(traffic.calls.errors)),
        writes_per_s=writes / calls.seconds,
        lists_per_s=lists / calls.seconds,
        list_max_ms=traffic.lists.max_us / 1000,
    )


def best_of(part: Part, tried: Sequence[Attempt], size: Scale) -> Attempt:
    """The attempt with the highest rate within the bounds. If there is none, the first one with a rate of 0."""
    good = [attempt for attempt in tried if attempt.is_in_time(size)]
    if part is ROLLOUT or good:
        return max(good or tried, key=part.rate)
    return tried[0]._replace(writes_per_s=0.0, lists_per_s=0.0)
