"""Frees memory that is no longer used, where Python and glibc would keep it.

Python's collector counts objects, not bytes or seconds. A member allocates few objects that last, so without help a
cycle that holds a large request or a TLS session could wait for hours.
"""

from __future__ import annotations

import asyncio
import gc
import os
import time
from typing import Final, TypeVar

from raftkv.system.libc import find_function

MIN_INTERVAL_S: Final = 30.0
REST_FACTOR: Final = 2000
"""A collection blocks the event loop for longer the more objects there are, so they then become rarer."""
_M_MMAP_THRESHOLD: Final = -3
_M_ARENA_MAX: Final = -8
_LARGE_BYTES: Final = 256 << 10

E = TypeVar("E", bound=BaseException)


def detached(rejection: E) -> E:
    """For a caught exception that is passed on as a result. Its traceback, and those of its causes, would hold the
    frames that hold the result: a cycle, with the whole request in it."""
    rejection.__cause__ = None
    rejection.__context__ = None
    return rejection.with_traceback(None)


def collect_regularly(loop: asyncio.AbstractEventLoop, after_s: float = MIN_INTERVAL_S) -> None:
    """Frees the cycles of rare events, such as a lost peer or reloaded certificates, for as long as the loop runs."""

    def collect() -> None:
        started_s = time.thread_time()
        gc.collect()
        collect_regularly(loop, max(MIN_INTERVAL_S, REST_FACTOR * (time.thread_time() - started_s)))

    loop.call_later(after_s, collect)


def share_one_heap() -> None:
    """Makes threads that start later allocate from the main heap. `malloc_trim` does not shrink the top of the others,
    so each would keep its peak. Under the GIL, threads rarely allocate at the same time. A number of heaps that
    the operator has chosen is left alone."""
    is_chosen = "MALLOC_ARENA_MAX" in os.environ or "glibc.malloc.arena_max" in os.environ.get("GLIBC_TUNABLES", "")
    if not is_chosen and (mallopt := find_function("mallopt")) is not None:
        mallopt(_M_ARENA_MAX, 1)


def unmap_large_blocks() -> None:
    """Makes glibc return each large block when it is freed. By default the heap of every thread keeps up to twice the
    largest block so far. It costs page faults, so it is not for members."""
    if (mallopt := find_function("mallopt")) is not None:
        mallopt(_M_MMAP_THRESHOLD, _LARGE_BYTES)
