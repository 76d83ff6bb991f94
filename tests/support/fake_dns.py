"""A host name with several addresses, without a name server."""

from __future__ import annotations

import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack, contextmanager
from typing import Any, Final

import pytest

NAME: Final = "members.test"
LINK_LOCAL: Final = ("fe80::1", 5, 0, socket.if_nametoindex("lo"))
"""An address that is unreachable without its zone."""


def resolve_to(monkeypatch: pytest.MonkeyPatch, addresses: Sequence[tuple[Any, ...]]) -> None:
    """Make NAME resolve to these addresses in this process, without a DNS lookup."""
    look_up = socket.getaddrinfo

    def found(host: Any, *rest: Any, **options: Any) -> Any:
        if host == NAME:
            return [(socket.AF_INET, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", each) for each in addresses]
        return look_up(host, *rest, **options)

    monkeypatch.setattr(socket, "getaddrinfo", found)


@contextmanager
def blackholed_address() -> Iterator[tuple[str, int]]:
    """An address that neither accepts nor refuses connections, like that of a partitioned machine."""
    with ExitStack() as sockets:
        server = sockets.enter_context(socket.create_server(("127.0.0.1", 0), backlog=0))
        for _ in range(4):  # fill the accept queue, so that the kernel drops further SYNs
            waiting = sockets.enter_context(socket.socket())
            waiting.setblocking(False)
            waiting.connect_ex(server.getsockname())
        yield server.getsockname()
