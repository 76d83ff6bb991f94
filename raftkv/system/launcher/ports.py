"""Allocates loopback ports, so that concurrent test runs never get the same one."""

from __future__ import annotations

import errno
import fcntl
import functools
import os
import random
import socket
import struct
from typing import Final

HOST: Final = "127.0.0.1"

_PORTS: Final = range(12_000, 32_000)
"""Below Linux's ephemeral range, so that no outgoing connection takes the port while its server is down."""
_ATTEMPTS: Final = 100
_allocated: Final[set[int]] = set()


class HeldPort:
    """Reserves an ephemeral port for a member that runs with --socket-reuse-port.

    This process binds a socket to the port, but does not listen. The member can bind it too, because both sockets set
    SO_REUSEPORT and belong to the same user. No other program gets the port, even while the member is down.
    """

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self._socket.bind((HOST, 0))
        self.number: Final[int] = self._socket.getsockname()[1]

    def release(self) -> None:
        self._socket.close()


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


def is_in_use(port: int) -> bool:
    """Raises OSError if the port cannot be bound for another reason, such as missing permission."""
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError as error:
            if error.errno != errno.EADDRINUSE:
                raise
            return True
    return False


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
