"""Checks a peer's certificate after the handshake: revocation, allowed names, and the peer's address.

The handshake has already verified the certificate against the CAs. As in etcd, these checks follow it. Only DNS queries
take time: see `resolver`. When the files change, open connections are checked again.
"""

from __future__ import annotations

import asyncio
import ssl
import sys
from collections.abc import Awaitable, Callable, Collection, Iterable, Sequence
from functools import partial
from typing import Any, Final, NamedTuple

from cryptography import x509

from raftkv.rpc.resolver import FRESH_RESULT_S, Query, dns_denies, running_resolver
from raftkv.rpc.tls.chains import MAX_CHAIN, UNREADABLE, Authorities, parse, trusted_issuer
from raftkv.rpc.tls.host_names import addresses_of, canonical_ip, names_of
from raftkv.rpc.tls.loading import Loaded
from raftkv.rpc.tls.names import common_name_in
from raftkv.rpc.tls.settings import TlsSettings

Rejection = str | None | Awaitable[str | None]
"""Why the connection is rejected, or None if it is accepted. An Awaitable if the result needs a DNS lookup."""

TEXT_CA_REMOVED: Final = "the certificate's CA is no longer in the CA file"
_WILDCARD: Final = "*."


class Names(NamedTuple):
    """The names in a certificate."""

    common_name: str
    dns: tuple[str, ...]
    """In lower case. A wildcard begins with `*.`."""
    addresses: tuple[str, ...]
    """IP addresses in the form of `canonical_ip`."""

    def matches(self, host: str) -> bool:
        """Whether the certificate is valid for a host name or address. As in Go, the common name does not count."""
        address = canonical_ip(host)
        if address is not None:
            return address in self.addresses
        host = host.lower().rstrip(".")
        return any(_matches_pattern(pattern, host) for pattern in self.dns)


def names_in(certificate: dict[str, Any]) -> Names:
    """The names in a certificate as `SSLObject.getpeercert` returns it."""
    alternatives: Sequence[tuple[str, str]] = certificate.get("subjectAltName", ())
    return Names(
        common_name_in(certificate) or "",
        tuple(value.lower() for kind, value in alternatives if kind == "DNS"),
        tuple(canonical_ip(value.strip()) or value for kind, value in alternatives if kind == "IP Address"),
    )


def check_peer(
    settings: TlsSettings, loaded: Loaded, session: ssl.SSLObject, remote: str, unconfirmed: list[str]
) -> Rejection:
    """`remote`: the client's address. Empty if the peer is a server, or on a Unix socket. If the address matches only
    by an earlier result of the resolver, that result's key is added to `unconfirmed`."""
    try:
        certificate = session.getpeercert()
    except ValueError as failure:  # OpenSSL accepts names that are not UTF-8, and Python cannot read them
        return f"the certificate cannot be read: {failure}"
    if not certificate:
        return None  # no client certificate is required
    names = names_in(certificate)
    why = _revocation(loaded, _chain(session, "get_verified_chain")) if loaded.revoked else None
    if why is None and session.session_reused:  # OpenSSL keeps no verified chain for it
        why = chain_rejection(loaded, _chain(session, "get_unverified_chain"))
    why = why or name_rejection(settings, names)
    if why is None and settings.checks_address and remote:
        return _check_address(names, remote, unconfirmed)
    return why


def recheck_peer(before: Loaded, loaded: Loaded, session: ssl.SSLObject) -> str | None:
    """Why a connection that was accepted with the files `before` must end, or None."""
    lost_cas = before.kept_cas - loaded.kept_cas
    if not (lost_cas or loaded.revoked) or not session.getpeercert():
        return None
    why = _revocation(loaded, _chain(session, "get_verified_chain")) if loaded.revoked else None
    return why or chain_rejection(loaded, _chain(session, "get_unverified_chain"), lost_cas)


def chain_rejection(loaded: Loaded, chain: Sequence[bytes], lost_cas: Collection[bytes] = ()) -> str | None:
    """Checks the chain that a peer sent in a successful handshake, the leaf first.

    `lost_cas` were removed since then. If there are any, the chain must be shown to lead to a remaining CA. If that
    fails for an unusual chain, the peer only has to connect again. It could not if its CA has expired, so such a CA
    counts too, unless the chain also leads to a removed one.
    """
    if not chain or not (lost_cas or loaded.revoked):
        return None
    if loaded.revoked and (why := _revocation(loaded, chain[:MAX_CHAIN])):
        return why
    try:
        parsed = [parse(each) for each in chain[:MAX_CHAIN]]
        issuer = trusted_issuer(parsed, loaded.kept_authorities, loaded.revoked)
        if issuer is None and trusted_issuer(parsed, Authorities(list(lost_cas)), (), any_date=True) is None:
            issuer = trusted_issuer(parsed, loaded.kept_authorities, loaded.revoked, any_date=True)
    except UNREADABLE:
        issuer = None
    if issuer is not None:
        return _revoked_text(issuer) if issuer in loaded.revoked else None
    return TEXT_CA_REMOVED if lost_cas and loaded.kept_cas.isdisjoint(chain[:1]) else None


def _revocation(loaded: Loaded, chain: Iterable[bytes]) -> str | None:
    """The whole chain counts, because an intermediate CA may be revoked too."""
    try:
        return next((_revoked_text(each) for each in map(parse, chain) if each in loaded.revoked), None)
    except UNREADABLE as failure:
        return f"the certificate cannot be read: {failure}"


def _revoked_text(certificate: x509.Certificate) -> str:
    return f"the certificate with serial number {certificate.serial_number:x} is revoked"


def name_rejection(settings: TlsSettings, names: Names) -> str | None:
    """Checks the allowed names."""
    if settings.allowed_cns and names.common_name not in settings.allowed_cns:
        return f"the certificate's common name {names.common_name!r} is not allowed"
    if settings.allowed_hostnames and not any(names.matches(each) for each in settings.allowed_hostnames):
        return "the certificate is not valid for any of the allowed host names"
    return None


def _check_address(names: Names, remote: str, unconfirmed: list[str]) -> Rejection:
    """Whether the client connects from an address that its certificate is valid for. As in etcd, a certificate without
    host names and addresses passes."""
    if not names.dns and not names.addresses:
        return None
    address = canonical_ip(remote) or remote
    if address in names.addresses:
        return None
    if names.dns:
        return _check_names(names.dns, address, unconfirmed)
    return f"the client connects from {address}, which is not in its certificate"


async def _check_names(names: Sequence[str], address: str, unconfirmed: list[str]) -> str | None:
    found = await _is_one_of(names, address, unconfirmed.append)
    return None if found else f"the client connects from {address}, which matches no name in its certificate"


async def _is_one_of(
    names: Sequence[str], address: str, on_unconfirmed: Callable[[str], None] = lambda _key: None
) -> bool:
    """Whether one of the names resolves to the address, or the address to one of the names. The query that matched last
    time comes first, and a slow one does not hold up the next."""
    resolver = running_resolver()
    queries: dict[str, tuple[str, Query]] = {
        f"{name} at {address}": (name, partial(_first_match, addresses_of, name, lambda found: found == address))
        for name in names
        if not name.startswith(_WILDCARD)
    }
    queries[f"{address} as {','.join(names)}"] = (
        address,
        partial(
            _first_match, names_of, address, lambda found: any(_matches_suffix(pattern, found) for pattern in names)
        ),
    )

    async def matches(key: str) -> bool:
        subject, query = queries[key]
        try:
            found = await resolver.look_up(key, query, partial(dns_denies, subject))
        except OSError:
            return False
        if found and resolver.is_failing(key):
            on_unconfirmed(key)
        return bool(found)

    keys = sorted(queries, key=resolver.knows, reverse=True)
    pending: set[asyncio.Task[bool]] = set()
    try:
        while keys or pending:
            if keys:
                pending.add(asyncio.create_task(matches(keys.pop(0))))
            timeout_s = FRESH_RESULT_S if keys else None
            done, pending = await asyncio.wait(pending, timeout=timeout_s, return_when=asyncio.FIRST_COMPLETED)
            if any(each.result() for each in done):
                return True
        return False
    finally:
        for each in pending:
            each.cancel()


def _first_match(look_up: Callable[[str], Iterable[str]], subject: str, matches: Callable[[str], bool]) -> list[str]:
    """A `Query`. It stops at the first match, so an entry in the hosts file needs no name server."""
    is_known = False
    for each in look_up(subject):
        if matches(each):
            return [each]
        is_known = True
    if not is_known:
        raise OSError(f"{subject} does not resolve")
    return []


def _matches_suffix(pattern: str, name: str) -> bool:
    """In etcd's check of client addresses a wildcard matches any number of labels."""
    return name.endswith(pattern[1:]) if pattern.startswith(_WILDCARD) else name == pattern


def _matches_pattern(pattern: str, host: str) -> bool:
    """RFC 6125: a wildcard matches exactly one label."""
    if pattern.startswith(_WILDCARD):
        _, dot, rest = host.partition(".")
        return bool(dot) and rest == pattern[2:]
    return host == pattern


def _chain(session: ssl.SSLObject, getter: str) -> list[bytes]:
    """The peer's chain in DER, the leaf first. The getters are public from Python 3.13 on."""
    if sys.version_info >= (3, 13):
        return list(getattr(session, getter)())
    inner: Any = session._sslobj  # type: ignore[attr-defined]  # noqa: SLF001
    return [ssl.PEM_cert_to_DER_cert(each.public_bytes()) for each in getattr(inner, getter)() or ()]
