"""Looks up all names of an address and all addresses of a name.

The system's resolver returns only one name for an address: the first in the hosts file, or the first PTR record. But a
certificate may be for any of its names. So this also reads the hosts file and queries DNS. All functions except
`canonical_ip` may wait for DNS: call them in a thread.
"""

from __future__ import annotations

import ipaddress
import socket
from collections.abc import Iterator
from pathlib import Path
from typing import Final

HOSTS_FILE: Final = Path("/etc/hosts")


def canonical_ip(text: str) -> str | None:
    """The canonical form of an IP address. An IPv4 address mapped to IPv6 becomes IPv4. None: `text` is a name."""
    try:
        address = ipaddress.ip_address(text.partition("%")[0])
    except ValueError:
        return None
    mapped = address.ipv4_mapped if isinstance(address, ipaddress.IPv6Address) else None
    return str(mapped or address)


def names_of(address: str) -> Iterator[str]:
    """Names in lower case, without a trailing dot, fastest source first. `address` must be in canonical form."""
    for each, names in _hosts():
        if each == address:
            yield from names
    try:
        name, aliases, _ = socket.gethostbyaddr(address)
    except OSError:
        pass
    else:
        yield from map(_plain, (name, *aliases))
    yield from _pointers(address)


def addresses_of(name: str) -> Iterator[str]:
    """Addresses in canonical form. `name` must be in lower case."""
    for address, names in _hosts():
        if name in names:
            yield address
    try:
        found = socket.getaddrinfo(name, None, type=socket.SOCK_STREAM)
    except (OSError, UnicodeError):  # UnicodeError: a label that is too long
        return
    for each in found:
        yield canonical_ip(str(each[4][0])) or ""


def _hosts() -> Iterator[tuple[str, list[str]]]:
    """Address and names of each line in the hosts file. Several lines may have the same address."""
    try:
        text = HOSTS_FILE.read_text("utf-8", "replace")
    except OSError:
        return
    for line in text.splitlines():
        address, *names = line.partition("#")[0].split() or [""]
        yield canonical_ip(address) or "", [_plain(name) for name in names]


def _pointers(address: str) -> Iterator[str]:
    """Names from PTR records."""
    # Imported lazily, because few members need it.
    from dns.exception import DNSException
    from dns.resolver import resolve_address

    try:
        response = resolve_address(address)
    except (DNSException, OSError):
        return
    for each in response:
        yield _plain(each.target.to_text())


def _plain(name: str) -> str:
    return name.lower().rstrip(".")
