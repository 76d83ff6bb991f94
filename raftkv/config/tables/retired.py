"""Settings of older etcd releases, which may still be in configuration files and manifests."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final


@dataclass(frozen=True, slots=True)
class Retired:
    """A setting that no longer exists."""

    why: str
    harmless: tuple[str, ...] = ()
    """The only values, in lower case, that a file may still have. Empty: any value is safe to ignore."""
    instead: str = ""
    """What to do about any other value."""


_PROXY: Final = "etcd removed its v2 proxy"
_V2: Final = "etcd removed its v2 API"
_CA_FILE: Final = Retired(
    "etcd replaced it with trusted-ca-file",
    ("",),
    "Ignoring it would admit clients without a certificate. Use trusted-ca-file and client-cert-auth: true.",
)

RETIRED: Final[Mapping[str, Retired]] = {
    "proxy": Retired(
        _PROXY, ("", "off", "false"), "Use `etcd grpc-proxy`, or give clients the endpoints of all members."
    ),
    "proxy-failure-wait": Retired(_PROXY),
    "proxy-refresh-interval": Retired(_PROXY),
    "proxy-dial-timeout": Retired(_PROXY),
    "proxy-write-timeout": Retired(_PROXY),
    "proxy-read-timeout": Retired(_PROXY),
    "enable-v2": Retired(_V2),
    "experimental-enable-v2v3": Retired(_V2),
    "log-package-levels": Retired("etcd removed it with its old logger; use log-level"),
    "debug": Retired("etcd removed it; use log-level: debug"),
    "experimental-backend-bbolt-freelist-type": Retired("the database is LMDB"),
    "ca-file": _CA_FILE,
    "peer-ca-file": _CA_FILE,
    "client-transport-security.ca-file": _CA_FILE,
    "peer-transport-security.ca-file": _CA_FILE,
}
"""Flag name, or dotted path in the file -> what happened to it."""
