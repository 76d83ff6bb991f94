"""Allocates loopback ports, so that concurrent test runs never get the same one."""

from __future__ import annotations

import fcntl
import functools
import os
import random
import struct
from typing import Final

from raftkv.system.launcher.ports import HOST, is_in_use

_PORTS: Final = range(12_000, 32_000)
"""Below Linux's ephemeral range, so that no outgoing connection takes the port while its server is down."""
_ATTEMPTS: Final = 100
_allocated: Final[set[int]] = set()


def free_port(count: int = 1) -> int:
    """A free port for a server that does not set SO_REUSEPORT. Raises OSError if none is found.

    Until this process exits, no other caller of this function gets the same port, in any process. With `count`, it is
    the first of that many such ports in a row.
    """
    for _ in range(_ATTEMPTS):
        port = random.SystemRandom().choice(_PORTS)
        if all(_reserve(each) for each in range(port, port + count)):
            return port
    raise OSError(f"no free port found on {HOST}")


def _reserve(port: int) -> bool:
    """Keeps other callers from the port. False if one of them has it, or if it is in use."""
    if port in _allocated or not _lock(port):
        return False
    _allocated.add(port)
    return not is_in_use(port)


def _lock(port: int) -> bool:
    """Locks the byte at offset `port` of a file that all processes share. The kernel releases the lock on exit.

    It is an open file description lock: a POSIX lock would be released when any code in this process closed the file.
    """
    request = struct.pack("hhqqi", fcntl.F_WRLCK, os.SEEK_SET, port, 1, 0)  # struct flock, see fcntl(2)
    try:
        fcntl.fcntl(_lock_file(), fcntl.F_OFD_SETLK, request)
    except BlockingIOError:
        return False
    return True


@functools.cache
def _lock_file() -> int:
    # Not /dev/null: a running dockerd holds a lock on all of it.
    return os.open("/dev/zero", os.O_RDWR | os.O_CLOEXEC)
