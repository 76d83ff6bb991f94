"""Chooses the size of LMDB's memory map. The store can never grow beyond it.

The map costs address space, not memory or disk blocks. It must hold what the quota allows, and free pages besides.
Larger is better, because a map cannot grow while the store is open. So a large one is tried first, and smaller ones if
the system denies it.
"""

from __future__ import annotations

import errno
import logging
import mmap
import os
from pathlib import Path
from typing import Final

from raftkv.storage.backend.errors import LimitError

_log = logging.getLogger(__name__)

DEFAULT_BYTES: Final = 64 << 30
MAX_BYTES: Final = 96 << 40
"""On most machines a process has 128 TiB of address space."""
_GIB: Final = 1 << 30
_MIB: Final = 1 << 20
_OTHER_BYTES: Final = _GIB
"""Address space left for the rest of the process: threads, memory, and the copy of a defragmentation."""


def choose_map_size(directory: Path, quota_bytes: int | None, used_bytes: int) -> int:
    """The map size for a store in `directory` that has `used_bytes` already. `quota_bytes` None: it may fill the disk.

    Raises LimitError if the system denies even the smallest sufficient map, OSError.
    """
    allowed_bytes = max(quota_bytes or 0, used_bytes)
    min_bytes = _round_up(allowed_bytes + allowed_bytes // 4 + _GIB)
    disk_bytes = _disk_bytes(directory) if quota_bytes is None else 0
    size_bytes = _round_up(max(DEFAULT_BYTES, 4 * allowed_bytes, disk_bytes))
    wanted_bytes = size_bytes
    while not _can_map(size_bytes):
        if size_bytes <= min_bytes:
            raise LimitError(
                f"{directory}: cannot reserve {-(-size_bytes // _GIB)} GiB of address space for the store",
                "raise `ulimit -v` (`LimitAS` in a systemd unit), or lower --quota-backend-bytes",
            )
        size_bytes = max(_round_up(size_bytes // 2), min_bytes)
    if size_bytes < wanted_bytes:
        fields = {"store_can_grow_to_bytes": size_bytes, "wanted_bytes": wanted_bytes}
        _log.info("system limits restrict the maximum store size", extra={"kv": fields})
    return size_bytes


def _round_up(size_bytes: int) -> int:
    """Rounded up, because LMDB needs whole pages, and some machines have large ones."""
    return min(-(-size_bytes // _MIB) * _MIB, MAX_BYTES)


def _disk_bytes(directory: Path) -> int:
    counts = os.statvfs(directory)
    return counts.f_blocks * counts.f_frsize


def _can_map(size_bytes: int) -> bool:
    """Probes by mapping, because several limits apply: those of the process and of the machine."""
    try:
        mmap.mmap(-1, size_bytes + _OTHER_BYTES, mmap.MAP_PRIVATE | mmap.MAP_ANONYMOUS, mmap.PROT_READ).close()
    except OSError as error:
        if error.errno != errno.ENOMEM:
            raise
        return False
    return True
