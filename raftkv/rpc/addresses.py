"""The remote address of a connection, as logs and handlers see it."""

from __future__ import annotations


def host_of(name: object) -> str:
    """The IP address in a socket name; empty for a unix socket.

    A dual-stack socket reports an IPv4 peer as ::ffff:10.0.0.1. That is returned as 10.0.0.1.
    """
    if not isinstance(name, tuple):
        return ""
    host = str(name[0])
    return host.removeprefix("::ffff:") if "." in host else host


def address_of(name: object) -> str:
    """`host:port`, with IPv6 in brackets; empty for a unix socket."""
    if not isinstance(name, tuple):
        return ""
    host = host_of(name)
    return f"[{host}]:{name[1]}" if ":" in host else f"{host}:{name[1]}"
