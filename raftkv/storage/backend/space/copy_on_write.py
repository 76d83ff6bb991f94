"""Whether rewriting a page needs a new disk block.

On a copy-on-write file system it always does, so reserved blocks prove nothing. Elsewhere it does if another file
shares the block (`cp --reflink`), until the page is written once.
"""

from __future__ import annotations

import logging
import time
from pathlib import Path
from typing import Final

from raftkv.storage.backend.space.extents import has_shared_blocks
from raftkv.storage.backend.space.volume import Mount, mount_of

_log = logging.getLogger(__name__)

_COPY_ON_WRITE: Final = frozenset({"btrfs", "zfs", "bcachefs"})
_SHARING: Final = frozenset({"xfs", "ocfs2"})

RECHECK_S: Final = 5.0
"""How long the result of the check for shared blocks is cached."""


def copies_on_write(mount: Mount | None) -> bool:
    """Whether this is a known copy-on-write file system."""
    return mount is not None and mount.filesystem in _COPY_ON_WRITE


class CopyOnWrite:
    """The copy-on-write status of one open data file. Cheap to call."""

    __slots__ = ("_checked_s", "_fd", "_shares", "_sharing", "filesystem")

    def __init__(self, fd: int, directory: Path) -> None:
        mount = mount_of(directory.resolve())
        self.filesystem = mount.filesystem if mount is not None and copies_on_write(mount) else None
        """Name of the file system, if it is a copy-on-write one."""
        self._sharing = mount is not None and mount.filesystem in _SHARING
        self._fd = fd
        self._checked_s = float("-inf")
        self._shares = False

    def report(self, directory: Path) -> None:
        """Logs a warning if it is a copy-on-write file system."""
        if self.filesystem is not None:
            _log.warning(
                f"{self.filesystem} is a copy-on-write file system: writes are rejected when free space falls below "
                "the size of the store (at most 512 MiB)",
                extra={"kv": {"directory": str(directory)}},
            )

    def __call__(self) -> bool:
        """Whether rewriting takes new blocks. The result may be a few seconds old."""
        if self.filesystem is not None:
            return True
        now = time.monotonic()
        if self._sharing and now - self._checked_s >= RECHECK_S:
            self._checked_s = now
            self._shares = has_shared_blocks(self._fd)
        return self._shares
