"""A file that is written as `FILE.part`, and renamed when it is complete."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path

from raftkv.system.paths import exists


def open_part(path: Path) -> int:
    """Opens an empty file that only its owner can read, and locks it until it is closed, so that two writers cannot
    share it. Raises BlockingIOError if another process holds the lock."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if not _lock(fd) or not exists(path) or not os.path.samestat(os.fstat(fd), os.stat(path)):
            # If we did get the lock, the other process finished after our open: the file is its completed snapshot.
            raise BlockingIOError(errno.EAGAIN, "another snapshot is being written to this file", str(path))
        # A snapshot contains all keys and password hashes, and a leftover part file may be readable by others.
        os.fchmod(fd, 0o600)
        os.ftruncate(fd, 0)
    except BaseException:
        os.close(fd)
        raise
    return fd


def _lock(fd: int) -> bool:
    """False if another process has locked the file."""
    try:
        fcntl.flock(fd, fcntl.LOCK_EX | fcntl.LOCK_NB)
    except BlockingIOError:
        return False
    except OSError:
        pass  # some network file systems have no locks
    return True
