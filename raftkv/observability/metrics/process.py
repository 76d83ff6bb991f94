"""Metrics of the process: memory, CPU, file descriptors and Python.

prometheus_client reads them. Names and meaning are the same as in every Prometheus client.
"""

from __future__ import annotations

import asyncio
import functools
import logging
import os
import resource
from typing import TYPE_CHECKING, Final

if TYPE_CHECKING:
    from prometheus_client import CollectorRegistry

_log = logging.getLogger(__name__)

SAMPLE_S: Final = 10.0
WARN_FRACTION: Final = 0.8
"""Fraction of the limit above which a warning is logged."""


@functools.cache
def _registry() -> CollectorRegistry:
    """Built on the first scrape: importing prometheus_client would add a tenth to a member's startup time."""
    from prometheus_client import CollectorRegistry, GCCollector, PlatformCollector, ProcessCollector

    registry = CollectorRegistry()
    for collector in (ProcessCollector, GCCollector, PlatformCollector):
        collector(registry=registry)
    return registry


def process_text() -> str:
    """process_* and python_*. Call it in a thread: counting ten thousand open files takes 8 ms."""
    from prometheus_client import generate_latest

    return generate_latest(_registry()).decode()


def max_virtual_memory_bytes() -> float:
    """2^64 - 1 if there is no limit, as in other Prometheus clients."""
    soft, _ = resource.getrlimit(resource.RLIMIT_AS)
    return float(2**64 - 1) if soft == resource.RLIM_INFINITY else float(soft)


class Descriptors:
    """Counts the open file descriptors of this process every SAMPLE_S."""

    __slots__ = ("_is_full", "_loop", "_next_s", "limit", "used")

    def __init__(self, loop: asyncio.AbstractEventLoop) -> None:
        self._loop = loop
        self.used = self.limit = 0
        self._next_s = 0.0
        self._is_full = False

    def on_tick(self, now: float) -> None:
        if now < self._next_s:
            return
        self._next_s = now + SAMPLE_S
        self._loop.run_in_executor(None, _count_open).add_done_callback(self._on_counted)

    def _on_counted(self, counting: asyncio.Future[int]) -> None:
        if counting.exception() is not None:  # no /proc, or no descriptor left to open it
            return
        self.used = counting.result()
        self.limit = resource.getrlimit(resource.RLIMIT_NOFILE)[0]
        is_full = self.used > WARN_FRACTION * self.limit
        if is_full and not self._is_full:
            fields = {"used": self.used, "limit": self.limit}
            _log.warning("running out of file descriptors; raise the limit (ulimit -n)", extra={"kv": fields})
        self._is_full = is_full


def _count_open() -> int:
    """Runs in a thread."""
    # Since Linux 6.2 the size is their number. In a listing, one of them belongs to the directory itself.
    return os.stat("/proc/self/fd").st_size or len(os.listdir("/proc/self/fd")) - 1
