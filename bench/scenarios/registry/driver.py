"""Measures the calls of the API servers on one member, and checks them against the bounds."""

from __future__ import annotations

import asyncio
import math
from time import perf_counter
from typing import NamedTuple

from bench.harness.procfs import machine_cpu_s
from bench.load.meter import LoadResult, Window, steady_heap
from bench.scenarios.registry.apiserver import CALL_TIMEOUT_S
from bench.scenarios.registry.scale import CALL_BOUND_MS, LIST_INTERVAL_S, WATCH_BOUND_MS, Scale
from bench.scenarios.registry.traffic import Traffic


class Result(NamedTuple):
    """A time is None if there was no such operation, or if it failed."""

    fill_s: float
    window: LoadResult
    """The calls that ended in the measured time, and the CPU that was used in it."""
    other_cores: float
    """CPU of the kernel's threads, of other processes and of the hypervisor."""
    call_p99_ms: float
    """Includes the calls that ended after the measured time."""
    watch_p99_ms: float
    paged_list_s: float | None
    streamed_list_s: float | None
    compaction_s: float | None
    skipped: int
    error: str

    def misses(self, size: Scale) -> list[str]:
        """The reasons why the store was not in time. Empty if it was."""
        missed = {
            "errors": bool(self.error),
            "rate": self.skipped > 0,
            "calls": self.call_p99_ms > CALL_BOUND_MS,
            "watches": self.watch_p99_ms > WATCH_BOUND_MS,
            "lists": max(self.paged_list_s or 0, self.streamed_list_s or 0) * 1000 > size.list_bound_ms,
        }
        return [reason for reason, is_missed in missed.items() if is_missed]


async def measure(host: str, port: int, pid: int, size: Scale, seconds: float) -> Result:
    """Fills the empty store, and runs the load for twice `seconds`. Raises LoadError, and OSError if the server exits.

    The first half is the warm-up. It also leaves as many revisions for the compaction as the second half writes.
    """
    traffic = Traffic(size)
    try:
        await traffic.connect(host, port)
        started_s = perf_counter()
        await traffic.fill()
        fill_s = perf_counter() - started_s
        with steady_heap():
            traffic.start()
            await asyncio.sleep(seconds)
            revision = await traffic.revision()  # before any list, whose revision must not be compacted
            window, machine_s = Window(traffic.calls, [pid]), machine_cpu_s()
            _, compaction_s, _ = await asyncio.gather(
                _list(traffic, seconds), _compact(traffic, revision, seconds), asyncio.sleep(seconds)
            )
            measured = window.end()
            machine_cores = (machine_cpu_s() - machine_s) / measured.seconds
            await traffic.stop()
        return Result(
            fill_s=fill_s,
            window=measured,
            other_cores=max(machine_cores - measured.server_cores - measured.generator_cores, 0),
            call_p99_ms=traffic.calls.histogram.percentile_ms(99),
            watch_p99_ms=traffic.watch_delays(revision).percentile_ms(99),
            paged_list_s=max(traffic.paged_lists_s, default=None),
            streamed_list_s=max(traffic.streamed_lists_s, default=None),
            compaction_s=compaction_s,
            skipped=traffic.skipped,
            error=traffic.error,
        )
    finally:
        traffic.close()


async def _list(traffic: Traffic, seconds: float) -> None:
    """Starts the lists, evenly spaced. Even a short run has one of each kind."""
    count, started_s = max(math.ceil(seconds / LIST_INTERVAL_S), 2), perf_counter()
    for index in range(count):
        due_s = started_s + seconds * index / count
        await asyncio.sleep(due_s - perf_counter())
        traffic.list_pods(due_s)


async def _compact(traffic: Traffic, revision: int, seconds: float) -> float | None:
    await asyncio.sleep(seconds / 4)  # a watch that is slightly behind must not be canceled
    # A compaction that takes longer than the writes whose revisions it removes can never catch up.
    return await traffic.compact(revision, timeout_s=max(seconds, CALL_TIMEOUT_S))
