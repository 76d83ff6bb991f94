"""Options of the TCP sockets that a listener serves."""

from __future__ import annotations

import asyncio
import socket
from contextlib import suppress
from typing import Any, Final

TCP_KEEPALIVE_S: Final = 30
"""The kernel asks a silent client this often whether it is still there, as in etcd. After nine questions without an
answer it closes the connection."""

_NAME_BYTES: Final = 16
"""Room for the name of a congestion control."""


def keep_alive(sock: socket.socket) -> None:
    if sock.family != socket.AF_UNIX:
        sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE, TCP_KEEPALIVE_S)
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPINTVL, TCP_KEEPALIVE_S)


def stop_pacing_if_local(transport: asyncio.BaseTransport) -> None:
    """Replaces BBR by Reno if the client is on this machine, as Kubernetes' API server often is.

    BBR sets a timer between packets to protect the network's queues. Loopback has none, and the timers make large
    answers 10 to 20 % slower. Every kernel has Reno, and by default every user may choose it.
    """
    if not _is_local(transport.get_extra_info("peername"), transport.get_extra_info("sockname")):
        return
    with suppress(OSError):  # the connection works with any congestion control
        sock: Any = transport.get_extra_info("socket")
        if sock is None:  # uvloop has closed it already
            return
        if sock.getsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, _NAME_BYTES).startswith(b"bbr"):
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_CONGESTION, b"reno")


def _is_local(peer: object, own: object) -> bool:
    """A client on this machine has the address that it has dialled, or one of the loopback network."""
    if not isinstance(peer, tuple) or not isinstance(own, tuple):
        return False
    host: str = peer[0]
    return host == own[0] or host.startswith(("127.", "::ffff:127."))
