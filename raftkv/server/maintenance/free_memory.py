"""Returns free memory to the operating system.

glibc does so by itself only at the top of the heap. After a list of 100 MB, the heap has holes of nearly that size
between live allocations, and the process would keep them forever.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Final

from raftkv.system.libc import find_function

if TYPE_CHECKING:
    from raftkv.state.mvcc.range_cache import RangeCache

INTERVAL_S: Final = 10.0
"""Trimming blocks the event loop: about 7 ms for 100 MB."""


_trim: Final = find_function("malloc_trim")


class FreeMemory:
    def __init__(self, now_s: float, cache: RangeCache) -> None:
        self._trimmed_s = now_s
        self._cache = cache

    def on_tick(self, now_s: float) -> None:
        if now_s - self._trimmed_s >= INTERVAL_S:
            self._trimmed_s = now_s
            self._cache.clear_unused()
            if _trim is not None:
                _trim(0)
