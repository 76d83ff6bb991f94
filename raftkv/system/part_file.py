"""A file that is written as `FILE.part`, and gets its name when it is complete."""

from __future__ import annotations

import errno
import fcntl
import os
from pathlib import Path

from raftkv.system.paths import exists


def open_part(path: Path) -> int:
    """An empty file, locked until it is closed, that only its owner may read. Two writers of one name would take each
    other's file for their own. Raises BlockingIOError if another process has locked it."""
    fd = os.open(path, os.O_WRONLY | os.O_CREAT | os.O_CLOEXEC, 0o600)
    try:
        if not _lock(fd) or not exists(path) or not os.path.samestat(os.fstat(fd), os.stat(path)):
            # If it is not locked, the other process has finished since it was opened here: it is that snapshot.
            raise BlockingIOError(errno.EAGAIN, "another snapshot is being written there", str(path))
        # A snapshot has all keys, and the hashes of all passwords. Others may be able to read a part that was left.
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
