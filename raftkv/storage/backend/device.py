"""Compares the data file on its device with the page cache, while the store is in use.

Every other read is served from the cache, and so hides what the next start would find after a crash.
"""

from __future__ import annotations

import errno
import mmap
import os
from typing import Final

PAGE_BYTES: Final = 4096
CONFIRMATIONS: Final = 3
"""A page that is being written may differ once."""


def find_bad_pages(fd: int, start: int, size: int) -> dict[int, bytes]:
    """Offset -> cached content, for the pages that the device has changed or cannot read. Blocks, and closes `fd`.
    Raises OSError, with EINVAL if the file system has no direct I/O."""
    try:
        direct = os.open(f"/proc/self/fd/{fd}", os.O_RDONLY | os.O_DIRECT | os.O_CLOEXEC)
        try:
            if (cached := _read_cache(fd, start, size)) is not None and cached == _read_device(direct, start, size):
                return {}
            pages = {offset: _cached_if_bad(fd, direct, offset) for offset in range(start, start + size, PAGE_BYTES)}
            return {offset: page for offset, page in pages.items() if page}
        finally:
            os.close(direct)
    finally:
        os.close(fd)


def _cached_if_bad(fd: int, direct: int, offset: int) -> bytes | None:
    cached = _read_cache(fd, offset, PAGE_BYTES)
    for _ in range(CONFIRMATIONS):
        if _read_device(direct, offset, PAGE_BYTES) == cached or _read_cache(fd, offset, PAGE_BYTES) != cached:
            return None
    return cached


def _read_cache(fd: int, start: int, size: int) -> bytes | None:
    """None if it is neither cached nor readable. That is harmless for a free page, and no read gets past any other."""
    try:
        return os.pread(fd, size, start)
    except OSError as error:
        if error.errno != errno.EIO:
            raise
        return None


def _read_device(direct: int, start: int, size: int) -> bytes | None:
    """The kernel first writes the dirty pages in this range. None if it cannot be read."""
    with mmap.mmap(-1, size) as aligned:
        try:
            return aligned[: os.preadv(direct, [aligned], start)]
        except OSError as error:
            if error.errno != errno.EIO:
                raise
            return None
