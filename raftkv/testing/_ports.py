"""Ports for servers under test that two runs at the same time never share."""

from __future__ import annotations

import fcntl
import os
import random
import socket
import struct
from typing import Final

HOST: Final = "127.0.0.1"

_PORTS: Final = range(12_000, 32_000)
"""Below the range from which Linux chooses for outgoing connections, and for programs that ask for any port."""
_TRIES: Final = 100
_chooser: Final = random.SystemRandom()
_locks: Final = os.open("/dev/zero", os.O_RDWR | os.O_CLOEXEC)
"""Not /dev/null: a running dockerd holds a lock on all of it."""
_locked: Final[set[int]] = set()


class HeldPort:
    """A free port that the kernel chose, for a member.

    This process keeps a socket bound to it, but does not listen. A member of the same user may listen on the port
    beside that socket, because both set SO_REUSEPORT (`--socket-reuse-port`). The kernel gives the port to no other
    program, also while the member is down.
    """

    def __init__(self) -> None:
        self._socket = socket.socket(socket.AF_INET, socket.SOCK_STREAM)
        self._socket.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEPORT, 1)
        self._socket.bind((HOST, 0))
        self.number: Final[int] = self._socket.getsockname()[1]

    def release(self) -> None:
        self._socket.close()


def free_port() -> int:
    """A free port for a server that does not set SO_REUSEPORT. Raises OSError after 100 tries.

    No other process gets it from this function before this one has ended.
    """
    for _ in range(_TRIES):
        port = _chooser.choice(_PORTS)
        if port not in _locked and _lock(port):
            _locked.add(port)
            if _is_free(port):
                return port
    raise OSError(f"no free port found on {HOST}")


def _lock(port: int) -> bool:
    """Lock the byte with this number in a file that all processes have. The kernel releases it when this one ends.

    It is a lock of the open file, not of the process: that one would end when any code here closes that file.
    """
    wanted = struct.pack("hhqqi", fcntl.F_WRLCK, os.SEEK_SET, port, 1, 0)  # struct flock, see fcntl(2)
    try:
        fcntl.fcntl(_locks, fcntl.F_OFD_SETLK, wanted)
    except BlockingIOError:
        return False
    return True


def _is_free(port: int) -> bool:
    with socket.socket(socket.AF_INET, socket.SOCK_STREAM) as probe:
        probe.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        try:
            probe.bind((HOST, port))
        except OSError:
            return False
    return True
