"""Finds and ends the connections of a grpcio server, which has no API for that, among this process's descriptors."""

from __future__ import annotations

import os
import socket
from collections.abc import Container
from contextlib import suppress
from typing import Final
from urllib.parse import unquote

from raftkv.rpc.tls.host_names import canonical_ip

Peer = tuple[str, int]
"""A client's address and port."""
UNIX_PEER: Final[Peer] = ("", 0)
"""Stands for all clients of Unix sockets, which cannot be told apart."""
Listening = Container[int | str]
"""The server's ports and socket paths."""


def parse_peer(text: str) -> Peer:
    """`text`: as grpcio describes a client, such as `ipv6:%5B::1%5D:5000`."""
    family, _, address = unquote(text).partition(":")
    if family not in ("ipv4", "ipv6"):
        return UNIX_PEER
    host, _, port = address.rpartition(":")
    return canonical_ip(host.strip("[]")) or host, int(port)


def connections(listening: Listening) -> dict[int, Peer]:
    """The server's connections, by descriptor. Takes some microseconds for each. Raises OSError."""
    numbers = map(int, os.listdir("/proc/self/fd"))
    return {number: peer for number in numbers if (peer := _peer_of(number, listening)) is not None}


def disconnect(number: int, peer: Peer, listening: Listening) -> None:
    """End a connection, unless its descriptor has been reused. grpcio notices that, and closes the descriptor."""
    if _peer_of(number, listening) != peer:
        return  # not even a copy may be made: closing one of a file would release this process's locks on it
    with suppress(OSError), socket.socket(fileno=os.dup(number)) as copy:
        if _peer_of(copy.fileno(), listening) == peer:  # grpcio's threads cannot close the copy
            copy.shutdown(socket.SHUT_RDWR)


def _peer_of(number: int, listening: Listening) -> Peer | None:
    try:
        borrowed = socket.socket(fileno=number)
    except OSError:
        return None
    try:
        own, other = borrowed.getsockname(), borrowed.getpeername()
        if borrowed.family == socket.AF_UNIX:
            return UNIX_PEER if own in listening else None
        if borrowed.family in (socket.AF_INET, socket.AF_INET6) and own[1] in listening:
            return canonical_ip(other[0]) or other[0], other[1]
    except OSError:
        pass
    finally:
        borrowed.detach()
    return None
