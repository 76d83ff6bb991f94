"""Checks for the first start only: the member has a name, and --initial-cluster or discovery fit its other settings.

A member that already has data ignores the --initial-* settings, so the caller checks `Config.has_data` first. Resolves
host names, which can block until the system resolver times out.
"""

from __future__ import annotations

from collections.abc import Callable, Collection

from raftkv.config.lookup import look_up
from raftkv.config.model import Config, Discovery
from raftkv.config.urls import Url, join_urls
from raftkv.errors import ConfigError

Resolver = Callable[[str], frozenset[str]]
"""Host name or address -> its addresses; empty if it has none."""


def resolve(host: str) -> frozenset[str]:
    try:
        found = look_up(host)
    except OSError:
        return frozenset()
    return frozenset(str(address[0]) for *_, address in found)


def verify_bootstrap(config: Config, resolver: Resolver = resolve) -> None:
    """Raises ConfigError if this member has no name, or if --initial-cluster lacks it or has other URLs for it."""
    if not config.name:
        raise ConfigError("--name is empty", "Give this member a name that is unique in the cluster, or omit --name.")
    if config.discovery is not None:
        _verify_discovery(config.discovery)
    if not config.initial_cluster:
        return  # discovery finds the members
    own = config.initial_cluster.get(config.name)
    if own is None:
        names = ", ".join(config.initial_cluster)
        raise ConfigError(
            f"--initial-cluster lists {names}, but not this member, {config.name!r}",
            f"Set --name to one of them, or add {config.name}=<peer-url> to --initial-cluster.",
        )
    advertised = config.initial_advertise_peer_urls
    if not same_endpoints(own, advertised, resolver):
        raise ConfigError(
            f"--initial-cluster gives member {config.name!r} the URLs {join_urls(own)}, but "
            f"--initial-advertise-peer-urls is {join_urls(advertised)}",
            "Use the same URLs in both.",
        )


def _verify_discovery(service: Discovery) -> None:
    if (service.cacert_file or service.cert_file) and not any(url.is_tls for url in service.endpoints):
        flag = "--discovery-cacert" if service.cacert_file else "--discovery-cert"
        raise ConfigError(
            f"{flag} asks for protection, but no URL in --discovery-endpoints uses TLS",
            "Write https:// in --discovery-endpoints. To run without this protection, remove --discovery-cacert, "
            "--discovery-cert and --discovery-key.",
        )


def same_endpoints(left: Collection[Url], right: Collection[Url], resolver: Resolver) -> bool:
    """Whether both lists resolve to the same listeners, according to the resolver."""
    if set(left) == set(right):
        return True  # avoids a DNS lookup, which may be slow or fail
    return _covered(left, right, resolver) and _covered(right, left, resolver)


def _covered(urls: Collection[Url], others: Collection[Url], resolver: Resolver) -> bool:
    return all(any(same_endpoint(url, other, resolver) for other in others) for url in urls)


def same_endpoint(left: Url, right: Url, resolver: Resolver) -> bool:
    """Whether both URLs resolve to the same listener, according to the resolver."""
    if left == right:
        return True
    if left.is_unix or (left.scheme, left.port) != (right.scheme, right.port):
        return False
    return bool(resolver(left.host) & resolver(right.host))
