"""Block allocation on a simulated disk that can become full.

A file owns the blocks that were reserved or written while the disk had free space. LMDB writes through its memory map,
so if it writes to an unallocated page on a full disk, the kernel kills the process with SIGBUS.
"""

from __future__ import annotations

from collections.abc import Mapping
from typing import Final

from raftkv.storage.wal.reader import data_end

BLOCK: Final = 4096


class Space:
    def __init__(self) -> None:
        self.is_full = False
        self._ends: dict[int, int] = {}
        """Inode -> the end of its allocated blocks. Only reservations are tracked until the disk is full."""

    def fill(self, contents: Mapping[int, bytes]) -> None:
        """Allocate no more blocks. `contents` maps inodes to their data, which counts as allocated."""
        self._ends = {inode: max(self._ends.get(inode, 0), _end(content)) for inode, content in contents.items()}
        self.is_full = True

    def free(self) -> None:
        self.is_full = False

    def take(self, inode: int, end: int) -> bool:
        """Allocate a file's blocks up to `end`. Returns False if the disk is full."""
        if end <= self._ends.get(inode, 0):
            return True
        if self.is_full:
            return False
        self._ends[inode] = _rounded(end)
        return True

    def overrun(self, contents: Mapping[int, bytes]) -> list[int]:
        """The inodes that have data in unallocated blocks. Only meaningful while the disk is full."""
        return [inode for inode, content in contents.items() if _end(content) > self._ends.get(inode, 0)]


def _end(content: bytes) -> int:
    return _rounded(data_end(content))


def _rounded(size: int) -> int:
    return -(-size // BLOCK) * BLOCK
