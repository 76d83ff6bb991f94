"""Inspects and drops the kernel's page cache of a file."""

from __future__ import annotations

import ctypes
import mmap
import os

from raftkv.system.libc import find_function


def is_cached(descriptor: int, offset: int) -> bool:
    """Whether the page at this offset is in memory, without reading it. False if that is unknown. Raises OSError."""
    mincore, state = find_function("mincore"), ctypes.c_ubyte()
    if mincore is None or offset + mmap.PAGESIZE > os.fstat(descriptor).st_size:
        return False
    with mmap.mmap(descriptor, mmap.PAGESIZE, access=mmap.ACCESS_COPY, offset=offset) as page:
        address = ctypes.c_void_p(ctypes.addressof(ctypes.c_char.from_buffer(page)))
        return not mincore(address, ctypes.c_size_t(mmap.PAGESIZE), ctypes.byref(state)) and bool(state.value & 1)


def drop_page_cache(descriptor: int) -> OSError | None:
    """Makes the kernel reread the file from disk. Blocks while dirty pages are written back.

    Call this before rewriting bytes whose first write may have failed. On ext4, a reserved block is marked as
    unwritten until a write to it succeeds. If a write fails and the same cached page is then written again, the data
    reaches the block but the mark stays, and after the next mount the block reads as zeros.

    Returns the error of an earlier write, if the kernel reports one. That write may have been long ago.
    """
    failure = None
    try:
        os.fsync(descriptor)
    except OSError as error:
        failure = error
    os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
    return failure
