"""Keeps web pages out of the HTTP ports of a member and of `raftkv link`.

A browser carries the requests of any site into the networks that its user can reach. Such a request names that site
either as its Origin, or as its Host if the site has pointed its own name at this server (DNS rebinding).
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from enum import Enum, auto
from typing import Final, TypeAlias

from raftkv.config.urls import is_ip

Header: TypeAlias = Callable[[str], "str | None"]
"""Returns the first value of a request's header, by its lower-case name."""

ALL: Final = "*"
_CORS: Final = [
    ("access-control-allow-methods", "POST, GET, OPTIONS, PUT, DELETE"),
    ("access-control-allow-headers", "accept, content-type, authorization"),
]


class Objection(Enum):
    FOREIGN_ORIGIN = auto()
    UNKNOWN_HOST = auto()


class Guard:
    def __init__(self, hosts: Iterable[str] = (), origins: Iterable[str] = (), own_names: Iterable[str] = ()) -> None:
        """`hosts` and `origins`: what the operator allows; either may contain ALL. `own_names`: the server's names.
        Addresses and localhost need no entry, because no site can make them its own."""
        self._names = frozenset(_normalized(name) for name in (*hosts, *own_names))
        self._origins = frozenset(origin.lower() for origin in origins)

    def objection(
        self, method: str, header: Header, *, is_tls: bool = False, needs_login: bool = False, is_strict: bool = False
    ) -> Objection | None:
        """Why a request must not run, or None if it may. `needs_login`: a page that gets in has no permissions.
        `is_strict`: the host is checked despite a login, and for programs too."""
        origin = _origin_of_page(header)
        if origin is not None and not (self._allows(origin) or _is_own(origin, header, is_tls=is_tls)):
            return Objection.FOREIGN_ORIGIN
        if is_tls:  # the client has checked the name against the certificate
            return None
        if not is_strict and (needs_login or not _may_be_rebound(method, origin, header)):
            return None
        return None if self._knows(host_name(header)) else Objection.UNKNOWN_HOST

    def cors(self, header: Header) -> list[tuple[str, str]]:
        """The CORS headers for any response to this request."""
        origin = ALL if ALL in self._origins else header("origin")
        if origin is None or not self._allows(origin):
            return []
        return [*_CORS, ("access-control-allow-origin", origin)]

    def _allows(self, origin: str) -> bool:
        return ALL in self._origins or origin.lower() in self._origins

    def _knows(self, name: str) -> bool:
        is_localhost = name.rpartition(".")[2] == "localhost"  # browsers resolve all names below it themselves
        return ALL in self._names or name in self._names or is_localhost or is_ip(name)


def host_name(header: Header) -> str:
    """The host that a request names, without its port. An IPv6 address loses its brackets."""
    host = header("host") or ""
    return _normalized(host[1:].partition("]")[0] if host.startswith("[") else host.partition(":")[0])


def _normalized(name: str) -> str:
    return name.lower().removesuffix(".")


def _origin_of_page(header: Header) -> str | None:
    """Browsers send Origin with every WebSocket, and with every request but GET and HEAD, which change nothing.

    Many WebSocket libraries send one too: the server's own, or a URL with a path, which is no origin. A page cannot
    pass for one of those, because it can neither set Upgrade nor choose the headers of a WebSocket.
    """
    origin = header("origin")
    if origin is None or (header("upgrade") or "").lower() != "websocket" or any(_signs_of_browser(header)):
        return origin
    authority, slash, _ = origin.partition("://")[2].partition("/")
    return None if slash or authority.lower() == (header("host") or "").lower() else origin


def _is_own(origin: str, header: Header, *, is_tls: bool) -> bool:
    """Whether the page came from the URL that it calls. That may be a proxy's, with TLS and another Host."""
    site = header("sec-fetch-site")
    if site is not None:
        return site == "same-origin"
    host = header("host")
    return origin == f"https://{host}" or (origin == f"http://{host}" and not is_tls)


def _may_be_rebound(method: str, origin: str | None, header: Header) -> bool:
    """Whether a browser sent the request to a name that it has not verified."""
    # Browsers send Sec-Fetch-Site only to loopback and to https URLs, which here means a proxy that has ended TLS.
    if header("sec-fetch-site") is not None and origin != f"http://{header('host')}":
        return False
    return origin is not None or (method in ("GET", "HEAD") and all(_signs_of_browser(header)))


def _signs_of_browser(header: Header) -> tuple[bool, bool]:
    """Browsers show both. PowerShell and some monitors show only the first, and Node.js only the second."""
    return (header("user-agent") or "").startswith("Mozilla/5.0 ("), header("accept-language") is not None
