"""Temporary directories for data, their disk usage, and a check of free space."""

from __future__ import annotations

import os
import shutil
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

DEFAULT_ROOT: Final = Path("/var/tmp")
"""Not /tmp, which may be in memory, where fsync costs nothing."""
_BLOCK_BYTES: Final = 512
"""The unit of st_blocks, for every file system."""


@contextmanager
def scratch(root: Path) -> Iterator[Path]:
    """A new directory in `root`, which is deleted at the end."""
    with tempfile.TemporaryDirectory(prefix="raftkv-bench-", dir=root, ignore_cleanup_errors=True) as directory:
        yield Path(directory)


def allocated_bytes(directory: Path) -> int:
    """What `du` reports: holes do not count, preallocated space does. Ignores files that are deleted meanwhile."""
    blocks = 0
    for parent, _, names in os.walk(directory):
        for name in names:
            try:
                blocks += os.lstat(os.path.join(parent, name)).st_blocks
            except FileNotFoundError:
                continue
    return blocks * _BLOCK_BYTES


def check_free(what: str, directory: Path, needed_bytes: int) -> str:
    """A sentence with the needed and the free space. Raises OSError with it if there is too little."""
    free_gb = shutil.disk_usage(directory).free / 1e9
    message = f"{what} needs about {needed_bytes / 1e9:,.1f} GB of disk in {directory}; {free_gb:,.1f} GB are free"
    if free_gb * 1e9 < needed_bytes:
        raise OSError(message)
    return message
