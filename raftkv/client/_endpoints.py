"""Parses endpoints, and loads the TLS files for them."""

from __future__ import annotations

from collections.abc import Iterable
from typing import TYPE_CHECKING, Final, NamedTuple
from urllib.parse import urlsplit

if TYPE_CHECKING:
    from raftkv.rpc.tls.contexts import Tls

DEFAULT_PORT: Final = 2379


class Endpoint(NamedTuple):
    """A member's client address: host and port, or the path of a Unix socket."""

    host: str
    port: int
    path: str
    is_tls: bool

    def __str__(self) -> str:
        if self.path:
            return f"unix{'s' * self.is_tls}://{self.path}"
        host = f"[{self.host}]" if ":" in self.host else self.host
        return f"http{'s' * self.is_tls}://{host}:{self.port}"


def parse_endpoints(given: str | Iterable[str], prefers_tls: bool) -> tuple[Endpoint, ...]:
    """`prefers_tls`: addresses without a scheme use TLS. Raises ValueError."""
    texts = given.split(",") if isinstance(given, str) else given
    endpoints = tuple(dict.fromkeys(_parse(text.strip(), prefers_tls) for text in texts if text.strip()))
    if not endpoints:
        raise ValueError("no endpoints given; for example: 127.0.0.1:2379")
    return endpoints


def with_advertised(given: tuple[Endpoint, ...], urls: Iterable[str]) -> tuple[Endpoint, ...]:
    """Adds the members' client URLs. The given endpoints stay, because the others may be unreachable from here.

    A client that uses TLS never gets a plaintext endpoint, and a Unix socket is on another machine."""
    is_tls = any(each.is_tls for each in given)
    advertised = []
    for url in sorted(urls):
        try:
            advertised.append(_parse(url, is_tls))
        except ValueError:
            continue
    return tuple(dict.fromkeys([*given, *(each for each in advertised if each.is_tls == is_tls and not each.path)]))


def _parse(text: str, prefers_tls: bool) -> Endpoint:
    scheme, separator, rest = text.partition("://")
    if not separator and text.startswith(("unix:", "unixs:")):
        scheme, _, rest = text.partition(":")
    elif not separator:
        scheme, rest = ("https" if prefers_tls else "http"), text
    if scheme in ("unix", "unixs"):
        if not rest:
            raise ValueError(f"endpoint {text!r} has no socket path")
        return Endpoint("", 0, rest, scheme == "unixs")
    if scheme not in ("http", "https"):
        raise ValueError(f"endpoint {text!r} must start with http://, https://, unix:// or unixs://, or be host:port")
    if rest.count(":") > 1 and "[" not in rest and "@" not in rest:
        raise ValueError(f"endpoint {text!r}: an IPv6 address needs brackets, such as [::1]:2379")
    try:
        parts = urlsplit(f"//{rest}")
        host, port = parts.hostname, parts.port
    except ValueError:
        raise ValueError(f"endpoint {text!r} is not of the form host:port, with a port up to 65535") from None
    if not host or "@" in parts.netloc or parts.path.strip("/") or parts.query or parts.fragment:
        raise ValueError(f"endpoint {text!r} is not of the form host:port")
    try:
        # DNS, TLS and HTTP/2 need the IDNA form. ASCII names skip the codec, which is slow to load.
        name = host if host.isascii() else host.encode("idna").decode()
    except UnicodeError:
        raise ValueError(f"endpoint {text!r}: {host!r} is not a valid host name") from None
    if not all(0 < len(part) < 64 for part in name.removesuffix(".").split(".")):
        raise ValueError(f"endpoint {text!r}: {host!r} is not a valid host name: a label is empty or too long")
    return Endpoint(name, DEFAULT_PORT if port is None else port, "", scheme == "https")


def load_tls(endpoints: tuple[Endpoint, ...], ca: str, cert: str, key: str, verify: bool) -> Tls | None:
    """None if no endpoint uses TLS. Raises ValueError for files that cannot be used."""
    if bool(cert) != bool(key):
        raise ValueError("cert and key must be given together")
    if not any(each.is_tls for each in endpoints):
        if ca or cert:
            raise ValueError(f"ca, cert and key require an https:// endpoint, but got {endpoints[0]}")
        return None
    # Imported lazily, because it takes 12 MB of memory.
    from raftkv.rpc.tls.contexts import client_tls
    from raftkv.rpc.tls.settings import FileNames, TlsFilesError, TlsSettings

    names = FileNames("cert", "key", "ca")
    settings = TlsSettings(cert_file=cert, key_file=key, ca_file=ca, skips_verification=not verify, names=names)
    try:
        return client_tls(settings)
    except TlsFilesError as failure:
        raise ValueError(str(failure)) from failure
