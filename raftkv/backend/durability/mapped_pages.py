"""Takes new pages of the data file out of LMDB's map before a checkpoint writes them. They stay in the page cache.

The kernel makes a mapped page read-only before it writes it, and interrupts all processors that run this process for
that, once for each page. Taking pages out of the map interrupts them once for hundreds. LMDB does not notice it: the
next access maps the page again. This only saves time, so nothing happens where the system does not allow it.
"""

from __future__ import annotations

import ctypes
import mmap
import os
from typing import Final

from raftkv.libc import find_function

_madvise: Final = find_function("madvise")
if _madvise is not None:
    _madvise.argtypes = (ctypes.c_void_p, ctypes.c_size_t, ctypes.c_int)


class MappedPages:
    """Of one open environment. Never use it after that is closed: other memory may have its addresses then."""

    __slots__ = ("_addresses",)

    def __init__(self, fd: int) -> None:
        """`fd`: of the data file, which LMDB has mapped."""
        self._addresses = _find_map(fd)

    def unmap(self, start_bytes: int, end_bytes: int) -> None:
        """The pages between these offsets in the file. Changes in them are kept."""
        addresses = self._addresses[start_bytes - start_bytes % mmap.PAGESIZE : end_bytes]
        if addresses and _madvise is not None:
            _madvise(addresses.start, len(addresses), mmap.MADV_DONTNEED)


def _find_map(fd: int) -> range:
    """The addresses of the file's writable shared map; empty unless there is exactly one. LMDB does not tell them."""
    try:
        wanted = (b"rw-s", b"%d" % os.fstat(fd).st_ino, os.readlink(b"/proc/self/fd/%d" % fd))
        with open("/proc/self/maps", "rb") as maps:
            rows = [line.rstrip(b"\n").split(maxsplit=5) for line in maps]
    except OSError:
        return range(0)
    # addresses, access, offset, device, inode, path. Btrfs and overlays name another device here than fstat does.
    found = [row for row in rows if (row[1], *row[4:]) == wanted]
    if len(found) != 1 or int(found[0][2], 16):
        return range(0)
    start, end = found[0][0].split(b"-")
    return range(int(start, 16), int(end, 16))
