"""The blocks of a disk: which files have theirs, and what happens while there are no more.

A file has the blocks that were reserved or written while the disk had room. LMDB writes through its map. If it writes
to a page without a block on a full disk, the kernel kills the process (SIGBUS).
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
        """Inode -> the end of its blocks. Kept only while the disk is full, or for what was reserved."""

    def fill(self, contents: Mapping[int, bytes]) -> None:
        """No more blocks from now on. `contents` of all files, by inode: they have theirs."""
        self._ends = {inode: max(self._ends.get(inode, 0), _end(content)) for inode, content in contents.items()}
        self.is_full = True

    def free(self) -> None:
        self.is_full = False

    def take(self, inode: int, end: int) -> bool:
        """Give a file blocks up to there. False if there are none."""
        if end <= self._ends.get(inode, 0):
            return True
        if self.is_full:
            return False
        self._ends[inode] = _rounded(end)
        return True

    def overrun(self, contents: Mapping[int, bytes]) -> list[int]:
        """While the disk is full: files with data where it had no block for them."""
        return [inode for inode, content in contents.items() if _end(content) > self._ends.get(inode, 0)]


def _end(content: bytes) -> int:
    return _rounded(data_end(content))


def _rounded(size: int) -> int:
    return -(-size // BLOCK) * BLOCK
