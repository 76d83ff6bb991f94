"""Acknowledges writes before the WAL is written: its last 0.2 s are only in memory.

Broken guarantee: an acknowledged write survives kill -9. A killed member forgets entries that it acknowledged to its
leader. If all members are killed at once, writes that clients believe to be safe are lost.
"""

from __future__ import annotations

import os
import sys
from collections import deque
from time import monotonic

from chaos.broken._launch import launch
from raftkv.storage.wal import wal
from raftkv.storage.wal.files import write_at

LAG_S = 0.2

_held: deque[tuple[float, int, list[bytes], int]] = deque()
"""(time, duplicated descriptor, parts, offset) of data that was reported as written and synced."""


def write_later(descriptor: int, parts: list[bytes], offset: int) -> None:
    # The WAL may close its descriptor before the write is done.
    _held.append((monotonic(), os.dup(descriptor), parts, offset))
    while _held[0][0] < monotonic() - LAG_S:
        _, own, late, at = _held.popleft()
        write_at(own, late, at)
        os.close(own)


if __name__ == "__main__":
    sys.exit(launch(wal, "write_at", write_later))
