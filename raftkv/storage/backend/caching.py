"""Keeps the data file in the page cache as single pages.

Readahead and large writes cache a file in folios of up to 2 MiB. Once a page of one is changed through a map, the
kernel writes the whole folio. So the store is mapped without readahead, and loaded with POSIX_FADV_WILLNEED, which
caches single pages. All of this is advice: if it fails, only speed suffers.
"""

from __future__ import annotations

import os
from contextlib import suppress
from mmap import PAGESIZE
from typing import Final

from raftkv.steps import Steps
from raftkv.system.memory import cache_capacity_bytes
from raftkv.system.page_cache import is_cached

REQUEST_BYTES: Final = 128 << 10
"""The kernel ignores what exceeds a device's readahead size, and this is the default."""
STEP_BYTES: Final = 1 << 20
"""Two steps are in flight at most, so that an fsync of the WAL does not queue behind more."""
MAX_MEMORY_SHARE: Final = 0.75
PROBES: Final = 32
SMALL_BYTES: Final = 1 << 20


def fits_in_memory(size_bytes: int) -> bool:
    return size_bytes <= MAX_MEMORY_SHARE * cache_capacity_bytes()


def disable_readahead(fd: int) -> None:
    """Also for the duplicates of this descriptor. Even a small read needs it: once readahead has begun, the kernel
    continues it for whoever reads those pages."""
    with suppress(OSError):
        os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_RANDOM)


def drop_large_folios(fd: int, size_bytes: int) -> None:
    """For a synced file that is not mapped. A cache of single pages is kept, so that a restart stays warm."""
    if size_bytes < SMALL_BYTES:
        return
    disable_readahead(fd)
    offsets = (size_bytes // PAGESIZE * number // (PROBES + 1) * PAGESIZE for number in range(1, PROBES + 1))
    with suppress(OSError):
        if any(is_in_large_folio(fd, offset) for offset in offsets):
            os.posix_fadvise(fd, 0, 0, os.POSIX_FADV_DONTNEED)


def is_in_large_folio(fd: int, offset: int) -> bool:
    """The kernel evicts only whole folios. Raises OSError."""
    os.posix_fadvise(fd, offset, PAGESIZE, os.POSIX_FADV_DONTNEED)
    return is_cached(fd, offset)


def prefetch(fd: int, size_bytes: int, step_bytes: int = STEP_BYTES) -> Steps[None]:
    """Reads what is not cached yet, unless the file is too large to stay. Each step blocks."""
    if size_bytes < SMALL_BYTES or not fits_in_memory(size_bytes):
        return
    disable_readahead(fd)
    with suppress(OSError):
        for start in range(0, size_bytes, step_bytes):
            _request(fd, start, min(start + step_bytes, size_bytes))
            os.pread(fd, 1, max(start - 1, 0))  # waits for the step before
            yield


def _request(fd: int, start: int, end: int) -> None:
    for offset in range(start, end, REQUEST_BYTES):
        os.posix_fadvise(fd, offset, REQUEST_BYTES, os.POSIX_FADV_WILLNEED)


class ReadAhead:
    """For a reader of all pages, in any order. Unlike `prefetch`, it also helps if the file cannot stay cached."""

    def __init__(self, fd: int, size_bytes: int) -> None:
        self._fd = fd
        self._is_reached = bytearray(size_bytes // STEP_BYTES + 1 if size_bytes >= SMALL_BYTES else 0)

    def before(self, offset: int) -> None:
        """Requests the part of the file around this offset and the next one, the first time that it is read."""
        part = offset // STEP_BYTES
        if part < len(self._is_reached) and not self._is_reached[part]:
            self._is_reached[part] = 1
            with suppress(OSError):
                _request(self._fd, part * STEP_BYTES, (part + 2) * STEP_BYTES)
