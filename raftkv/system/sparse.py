"""Whether a file can be longer than its blocks, and how it gets them.

Without sparse files (exFAT, a Windows drive), length takes disk space. Such volumes seldom have fallocate, and libc's
substitute writes to each block, which takes seconds. So there the length is what reserves blocks.
"""

from __future__ import annotations

import ctypes
import errno
import os
from typing import Final

from raftkv.system.libc import find_function
from raftkv.system.remedies import FULL_ERRNOS

_PROBE_BYTES: Final = 4 << 20
"""Larger than the blocks of any ordinary file system."""
_STAT_BLOCK_BYTES: Final = 512
_fallocate: Final = find_function("fallocate")


def can_be_sparse(fd: int) -> bool:
    """Whether this file can be made longer without taking disk space. Tries that, and undoes it.

    Also False if it cannot grow at all right now. Raises OSError."""
    before = os.fstat(fd)
    try:
        os.ftruncate(fd, before.st_size + _PROBE_BYTES)
    except OSError as error:
        if error.errno not in FULL_ERRNOS:
            raise
        return False
    taken_bytes = (os.fstat(fd).st_blocks - before.st_blocks) * _STAT_BLOCK_BYTES
    os.ftruncate(fd, before.st_size)
    return taken_bytes < _PROBE_BYTES // 2


def has_fallocate(fd: int) -> bool:
    """Whether the file system reserves blocks without writing to them. Tries that with the first byte of this file."""
    if _fallocate is None:
        return False
    return _fallocate(fd, 0, ctypes.c_long(0), ctypes.c_long(1)) == 0 or ctypes.get_errno() != errno.EOPNOTSUPP


def allocated_bytes(fd: int) -> int:
    return os.fstat(fd).st_blocks * _STAT_BLOCK_BYTES


def has_all_blocks(fd: int) -> bool:
    """Whether the file takes as much disk space as it is long."""
    return allocated_bytes(fd) >= os.fstat(fd).st_size


def reserve_by_length(fd: int, size_bytes: int) -> bool:
    """Makes a file that cannot be sparse this long. False if it still lacks blocks. Raises OSError."""
    os.ftruncate(fd, size_bytes)
    return has_all_blocks(fd)
