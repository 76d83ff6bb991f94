"""Whether a file can be longer than its blocks.

For a writable map LMDB makes the data file as long as the map. Without sparse files (exFAT, a Windows drive) that would
take as much disk space, and perhaps the time to fill it with zeros.
"""

from __future__ import annotations

import os
from typing import Final

from raftkv.system.remedies import FULL_ERRNOS

_PROBE_BYTES: Final = 4 << 20
"""Larger than the blocks of any ordinary file system."""
_STAT_BLOCK_BYTES: Final = 512


def can_be_sparse(fd: int) -> bool:
    """Whether this file can be made longer without taking disk space. Tries that, and undoes it. Raises OSError."""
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
