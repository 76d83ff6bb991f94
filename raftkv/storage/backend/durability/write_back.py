"""Writes dirty pages of a file to disk in small steps, before the sync that makes them durable.

One fdatasync of everything that changed in five seconds would fill the disk's queue, and the WAL's own sync would wait
behind it. Small steps let the WAL's syncs interleave. This gives no durability guarantee: the caller syncs afterwards,
when little is left to write. It calls sync_file_range through ctypes, because the standard library lacks it. Where the
system lacks it too, nothing happens here, and the sync writes everything.
"""

from __future__ import annotations

import ctypes
import errno
import os
from typing import Final

from raftkv.system.libc import find_function

STEP_BYTES: Final = 2 << 20
"""A few milliseconds of work for a disk."""

_WRITE: Final = 2
_WRITE_AND_WAIT: Final = 1 | _WRITE | 4
"""SYNC_FILE_RANGE_WAIT_BEFORE, WRITE and WAIT_AFTER."""
_UNSUPPORTED: Final = frozenset({errno.EINVAL, errno.ENOSYS, errno.EPERM, errno.ESPIPE, errno.EOPNOTSUPP})
"""These errors mean that the call does not work here, not that data was lost."""


_sync_file_range: Final = find_function("sync_file_range")
if _sync_file_range is not None:
    _sync_file_range.argtypes = (ctypes.c_int, ctypes.c_int64, ctypes.c_int64, ctypes.c_uint)


def start_write_back(fd: int) -> None:
    """Lets the disk write the file's dirty pages while the caller continues. The later sync reports any error."""
    if _sync_file_range is not None:
        _sync_file_range(fd, 0, 0, _WRITE)


def write_back(fd: int, size_bytes: int) -> None:
    """Writes the dirty pages in the file's first `size_bytes`. Call it in a worker thread: it blocks, and releases the
    GIL.

    Raises OSError if the kernel could not write a page. The kernel reports that only once: a later sync succeeds.
    """
    if _sync_file_range is None:
        return
    for offset in range(0, size_bytes, STEP_BYTES):
        if _sync_file_range(fd, offset, min(STEP_BYTES, size_bytes - offset), _WRITE_AND_WAIT):
            code = ctypes.get_errno()
            if code in _UNSUPPORTED:
                return
            raise OSError(code, os.strerror(code))
