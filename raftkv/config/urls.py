"""Listen and advertise URLs: `http://127.0.0.1:2379`, `https://[::1]:2379`, `unix:///run/raftkv.sock`.

Parses their syntax only: resolves no names and opens no sockets.
"""

from __future__ import annotations

import ipaddress
import re
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final

from raftkv.config.tidy import tidy

_SCHEMES: Final = ("http", "https", "unix", "unixs")
_FORM: Final = re.compile(r"^(?P<scheme>[A-Za-z][A-Za-z0-9+.-]*):(?://)?(?P<rest>.*)$", re.DOTALL)
_HOST_PORT: Final = re.compile(r"^(?:\[(?P<v6>[^\]]*)\]|(?P<host>[^:\[\]]*)):(?P<port>[^:]*)$")
_BETWEEN_URLS: Final = re.compile(r",|[\s;]+(?=$|[\"']?[A-Za-z]+://)")
_HOST_NAME: Final = re.compile(r"^[A-Za-z0-9_.~%-]*$")


@dataclass(frozen=True, slots=True, order=True)
class Url:
    """An address to listen on or to connect to. `str()` gives the canonical text."""

    scheme: str
    """http, https, unix or unixs."""
    host: str
    """Address or name, without brackets. Empty for unix sockets."""
    port: int
    """0 to 65535. 0 lets the kernel choose; also 0 for unix sockets."""
    path: str = ""
    """Path of the unix socket; empty for http and https."""

    @classmethod
    def parse(cls, text: str) -> Url:
        """Raises ValueError with the text and what is wrong with it."""
        text = text.strip()
        match = _FORM.match(text)
        if match is None or match["scheme"].lower() not in _SCHEMES:
            raise ValueError(f"URL {text!r} must start with http://, https://, unix:// or unixs://{_example(text)}")
        scheme, rest = match["scheme"].lower(), match["rest"]
        if scheme in ("unix", "unixs"):
            if not rest:
                raise ValueError(f"URL {text!r} has no socket path")
            return cls(scheme, "", 0, rest)
        return cls(scheme, *_host_and_port(text, rest.rstrip("/")))

    @property
    def is_unix(self) -> bool:
        return self.scheme in ("unix", "unixs")

    @property
    def is_tls(self) -> bool:
        return self.scheme in ("https", "unixs")

    @property
    def address(self) -> str:
        """`host:port`, with IPv6 in brackets; for unix sockets the path."""
        if self.is_unix:
            return self.path
        return f"[{self.host}]:{self.port}" if ":" in self.host else f"{self.host}:{self.port}"

    def __str__(self) -> str:
        return f"{self.scheme}://{self.address}"


def with_scheme(text: str, scheme: str) -> str:
    """Adds the scheme if `text` is only `host:port`."""
    return text if "://" in text else f"{scheme}://{text}"


def _example(text: str) -> str:
    """A suggested correction for an address without a scheme, or an IPv6 address without brackets."""
    host, _, port = text.rpartition(":")
    if not port.isdigit():
        return ""
    if ":" in host and is_ip(host):
        text = f"[{host}]:{port}"
    return f"; write http://{text}, or https:// for TLS" if _HOST_PORT.match(text) else ""


def _host_and_port(text: str, rest: str) -> tuple[str, int]:
    for mark, what in (("/", "a path"), ("?", "a query"), ("#", "a fragment"), ("@", "a user name")):
        if mark in rest:
            raise ValueError(f"URL {text!r} must not contain {what}")
    if rest.count(":") > 1 and not rest.startswith("["):
        host, _, port = rest.rpartition(":")
        if is_ip(host):
            raise ValueError(f"URL {text!r} has an IPv6 address without brackets; write [{host}]:{port}")
        if is_ip(rest):
            raise ValueError(f"URL {text!r} has an IPv6 address without brackets and a port; write [{rest}]:port")
    match = _HOST_PORT.match(rest)
    if match is None or not match["port"]:
        raise ValueError(f"URL {text!r} must have the form scheme://host:port; the port is missing")
    port = match["port"]
    if not (port.isascii() and port.isdigit() and int(port) <= 65535):
        raise ValueError(f"URL {text!r} has port {port!r}, which is not a number from 0 to 65535")
    if match["v6"] is not None and not is_ip(match["v6"]):
        raise ValueError(f"URL {text!r} has {match['v6']!r} in brackets, which is not an IPv6 address")
    host = match["v6"] if match["v6"] is not None else match["host"]
    if host == "*":
        raise ValueError(f"URL {text!r} has host '*'; write 0.0.0.0 for every interface")
    if match["v6"] is None and not _HOST_NAME.match(host):
        raise ValueError(f"URL {text!r} has host {host!r}, which is not a host name or address")
    return host, int(port)


def is_ip(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


def parse_urls(text: str) -> tuple[Url, ...]:
    """A comma-separated list of URLs, sorted and without duplicates. Raises ValueError like Url.parse.

    Also accepts spaces or semicolons between the URLs, and extra commas.
    """
    parts = (tidy(part) for part in _BETWEEN_URLS.split(text))
    return tuple(sorted({Url.parse(part) for part in parts if part}, key=str))


def join_urls(urls: Iterable[Url]) -> str:
    return ",".join(str(url) for url in urls)


def listen_problem(url: Url) -> str | None:
    """Why the server cannot listen on this URL, or None. As in etcd, host names other than localhost are rejected."""
    if url.is_unix or url.host == "localhost" or is_ip(url.host):
        return None
    return f"URL {str(url)!r} has host {url.host!r}, but a listen URL needs an IP address or localhost"


def is_wildcard(url: Url) -> bool:
    """Whether the host means all interfaces. Others cannot connect to such an address."""
    return not url.is_unix and is_ip(url.host) and ipaddress.ip_address(url.host).is_unspecified
