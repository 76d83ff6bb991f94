"""Reserves and probes loopback ports."""

from __future__ import annotations

import errno
import socket
from typing import Final

HOST: Final = "127.0.0.1"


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
