"""Builds an SSL context from the content of TLS files."""

from __future__ import annotations

import logging
import os
import ssl
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from typing import Final, NamedTuple

from raftkv.observability.health.view import Expiry
from raftkv.rpc.tls.chains import UNREADABLE, Authorities, difference, parse_pem, short_key
from raftkv.rpc.tls.expiry import expiry_of, most_urgent, needed_cas
from raftkv.rpc.tls.files import Bundle, OwnPair, is_on_disk
from raftkv.rpc.tls.revocation import RevocationList, Revoked
from raftkv.rpc.tls.settings import TlsFilesError, TlsSettings, reason_of
from raftkv.rpc.tls.trust import Trust
from raftkv.system.cipher_suites import openssl_list

_log = logging.getLogger(__name__)

_VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}


class Loaded(NamedTuple):
    """The content of all files, loaded together."""

    context: ssl.SSLContext
    trust: Trust
    pair: OwnPair | None
    cas: tuple[bytes, ...]
    """The certificates of the CA file that handshakes trust, in DER."""
    kept_cas: frozenset[bytes]
    """Those that open connections may rely on: also the ones that were removed in the last SETTLE_S."""
    kept_authorities: Authorities
    revoked: Revoked
    expiry: Expiry | None
    """Of our own certificate. None without a certificate that can be parsed."""
    serial: int | None
    """Serial number of our own certificate."""
    ca_expiries: tuple[Expiry, ...]
    """Of the CAs whose expiry would hurt: in the CA file, or in our own chain."""
    crl_next_update_s: float | None
    """Unix time at which the next revocation list is due. The old one stays in use until it is replaced. None without a
    list, or if it does not say."""

    @property
    def ca_expiry(self) -> Expiry | None:
        """Of the CA that must be renewed first."""
        return most_urgent(self.ca_expiries)


def load(
    context: ssl.SSLContext,
    settings: TlsSettings,
    pair: OwnPair | None,
    bundle: Bundle[bytes],
    lists: Bundle[RevocationList],
) -> Loaded:
    """Fills a new context. Raises TlsFilesError."""
    cas, missing = tuple(bundle.entries), tuple(bundle.missing)
    if pair is not None:
        present(context, settings, pair)
    if cas and context.verify_mode != ssl.CERT_NONE:
        context.load_verify_locations(cadata=b"".join(cas))
    revoked = Revoked(lists.in_force)
    trust = Trust(context, revoked)
    expiry, serial = None, None
    if pair is not None and pair.certificate is not None:
        _warn_about_differences(settings, pair, trust)
        expiry, serial = expiry_of(pair.certificate), pair.certificate.serial_number
    kept_cas = frozenset((*cas, *missing))
    return Loaded(
        context,
        trust,
        pair,
        cas,
        kept_cas,
        Authorities(list(kept_cas)),
        revoked,
        expiry,
        serial,
        needed_cas(cas, pair.cert if pair is not None else b""),
        _next_update_s(lists.entries),
    )


def _next_update_s(lists: Sequence[RevocationList]) -> float | None:
    """The earliest among the CAs. A CA's newer list supersedes an older one that is still in the file."""
    dated = sorted((each.next_update_s, each.issuer) for each in lists if each.next_update_s is not None)
    return min({name: due_s for due_s, name in dated}.values(), default=None)


def server_context(settings: TlsSettings) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _set_up(context, settings)
    # No session tickets: a resumed session would skip the check of certificates. Clients stay connected for hours, so
    # full handshakes are cheap enough.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.num_tickets = 0
    if settings.wants_client_cert:
        context.verify_mode = ssl.CERT_REQUIRED
    return context


def client_context(settings: TlsSettings) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    _set_up(context, settings)
    if settings.skips_verification:
        context.check_hostname = False
        context.verify_mode = ssl.CERT_NONE
    else:
        context.hostname_checks_common_name = False
        if not settings.ca_file:
            context.load_default_certs(ssl.Purpose.SERVER_AUTH)
    return context


def _set_up(context: ssl.SSLContext, settings: TlsSettings) -> None:
    context.minimum_version = _VERSIONS[settings.min_version]
    if settings.max_version:
        context.maximum_version = _VERSIONS[settings.max_version]
    context.options |= ssl.OP_NO_RENEGOTIATION
    # As in Go, all certificates in the CA file are trusted, even an intermediate CA without its root.
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
    ciphers = openssl_list(settings.cipher_suites)
    if ciphers:
        context.set_ciphers(ciphers)
    context.set_alpn_protocols(settings.alpn)


def present(context: ssl.SSLContext, settings: TlsSettings, pair: OwnPair) -> None:
    """Give the context our certificate and key. `ssl` takes them only from files."""
    try:
        if is_on_disk(settings, pair):
            context.load_cert_chain(settings.cert_file, settings.key_file)
            if not is_on_disk(settings, pair):
                raise OSError("they changed while they were loaded")
        else:
            with _piped(pair.cert) as cert_file, _piped(pair.key) as key_file:
                context.load_cert_chain(cert_file, key_file)
    except (OSError, ssl.SSLError) as failure:
        hint = None
        with suppress(*UNREADABLE):
            hint = short_key(parse_pem(pair.cert))
        raise TlsFilesError(
            f"{settings.names.cert} {settings.cert_file} and {settings.names.key} {settings.key_file} cannot be "
            f"used: {reason_of(failure)}",
            hint or "Unless they are being replaced right now, check that they are a PEM certificate and its key",
        ) from failure


def check_loadable(settings: TlsSettings, pair: OwnPair) -> None:
    """Raises TlsFilesError if OpenSSL rejects the pair, for example for a truncated chain or a short key."""
    present(server_context(settings._replace(wants_client_cert=False)), settings, pair)


@contextmanager
def _piped(content: bytes) -> Iterator[str]:
    """A path from which a few kilobytes can be read once, without putting them on a disk. Raises OSError."""
    reader, writer = os.pipe()
    with open(reader, "rb"):
        with open(writer, "wb", buffering=0) as file:
            os.set_blocking(writer, False)
            if file.write(content) != len(content):
                raise OSError("the file is too large")
        yield f"/dev/fd/{reader}"


def _warn_about_differences(settings: TlsSettings, pair: OwnPair, trust: Trust) -> None:
    """Only a warning, because Go's clients accept the certificate. Assumes that peers have the same CA file."""
    for usage in settings.usages:
        with suppress(*UNREADABLE):
            if why := difference(parse_pem(pair.cert), trust.authorities, usage):
                fields = {"flag": settings.names.cert, "file": settings.cert_file, "usage": usage, "problem": why}
                _log.warning(
                    "certificate fails OpenSSL's checks; peers and clients may reject it", extra={"kv": fields}
                )
