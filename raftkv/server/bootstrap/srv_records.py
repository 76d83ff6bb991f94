"""Finds the members of a cluster from the SRV records of a domain: --discovery-srv.

`_etcd-server-ssl._tcp.<domain>` lists members that use TLS between each other, `_etcd-server._tcp.<domain>` those that
do not. With --discovery-srv-name=x the names are `_etcd-server-ssl-x` and `_etcd-server-x`. Each record is a member's
peer URL. The one that matches --initial-advertise-peer-urls is this member; the others have numbers as names until they
publish their own. Blocks as long as the system's resolver does.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from itertools import count
from typing import TYPE_CHECKING, Final, NamedTuple

from raftkv.config.bootstrap import resolve, same_endpoint
from raftkv.config.urls import Url
from raftkv.errors import StartError

if TYPE_CHECKING:
    from raftkv.config.bootstrap import Resolver
    from raftkv.config.model import Config

SERVICES: Final = (("https", "etcd-server-ssl"), ("http", "etcd-server"))
"""Scheme of the URLs, name of the service."""


class Record(NamedTuple):
    priority: int
    host: str
    """Without the trailing dot."""
    port: int


class NoRecordsError(Exception):
    """The lookup failed; the message has the reason."""


Lookup = Callable[[str], list[Record]]
"""`_service._tcp.domain` -> its records. Raises NoRecordsError."""


def look_up(name: str) -> list[Record]:
    # Imported here, because few members need it.
    from dns.exception import DNSException
    from dns.name import root
    from dns.resolver import resolve as query

    try:
        response = query(name, "SRV")
    except DNSException as failure:
        raise NoRecordsError(str(failure)) from None
    # The root as target means that there is no such service (RFC 2782).
    available = (each for each in response if each.target != root)
    return [Record(each.priority, each.target.to_text(omit_final_dot=True).lower(), each.port) for each in available]


def members_by_srv(
    config: Config, lookup: Lookup = look_up, resolver: Resolver = resolve
) -> Mapping[str, tuple[Url, ...]]:
    """Member name -> its peer URLs. Raises StartError when there are no records, or none of this member."""
    suffix = f"-{config.discovery_srv_name}" if config.discovery_srv_name else ""
    urls, reasons = [], []
    for scheme, service in SERVICES:
        name = f"_{service}{suffix}._tcp.{config.discovery_srv}"
        try:
            records = sorted(lookup(name))
        except NoRecordsError as failure:
            reasons.append(f"{name}: {failure}")
            continue
        urls += [_url(name, scheme, each) for each in records]
    if not urls:
        raise StartError(
            f"no SRV records found for {config.discovery_srv}: {'; '.join(reasons) or 'the response is empty'}",
            "Check that --discovery-srv is the right domain, and that this host can resolve it",
        )
    return _named(config, dict.fromkeys(urls), resolver)


def _url(name: str, scheme: str, record: Record) -> Url:
    try:
        return Url.parse(f"{scheme}://{record.host}:{record.port}")
    except ValueError as problem:
        raise StartError(f"the SRV record of {name} cannot be used: {problem}", "Correct the DNS record") from None


def _named(config: Config, urls: Mapping[Url, None], resolver: Resolver) -> Mapping[str, tuple[Url, ...]]:
    advertised = config.initial_advertise_peer_urls
    own = [url for url in urls if any(same_endpoint(url, each, resolver) for each in advertised)]
    if not own:
        raise StartError(
            f"none of the SRV records of {config.discovery_srv} matches this member: they list "
            f"{', '.join(map(str, urls))}, and its --initial-advertise-peer-urls are {', '.join(map(str, advertised))}",
            "Add a DNS record for it, or correct --initial-advertise-peer-urls",
        )
    numbers = (str(number) for number in count() if str(number) != config.name)
    return {config.name: tuple(own)} | {next(numbers): (url,) for url in urls if url not in own}
