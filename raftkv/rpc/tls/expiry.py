"""The validity periods that a member reports: of its own certificate, and of the CAs whose expiry would hurt."""

from __future__ import annotations

import time
from collections.abc import Iterable, Iterator, Sequence
from contextlib import suppress

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat

from raftkv.observability.health.thresholds import CA_DAYS, is_due
from raftkv.observability.health.view import Expiry
from raftkv.rpc.tls.chains import UNREADABLE, is_current, parse, parse_pem, signed


def expiry_of(certificate: x509.Certificate) -> Expiry:
    from_s, until_s = certificate.not_valid_before_utc.timestamp(), certificate.not_valid_after_utc.timestamp()
    return Expiry(until_s, until_s - from_s)


def needed_cas(trusted_ders: Sequence[bytes], own_pem: bytes) -> tuple[Expiry, ...]:
    """The CAs of our own chain, and those of the CA file that others may rely on.

    Old CAs stay in bundles until they expire, or for years. So one never counts if it was renewed with the same key.
    Outside our own chain, neither does one that has expired, or from which our chain has moved to a successor."""
    chain: list[x509.Certificate] = []
    with suppress(*UNREADABLE):
        chain = parse_pem(own_pem)
    trusted = _newest(_readable(trusted_ders))
    own = [ca for ca in _newest((*trusted, *chain[1:])) if any(signed(ca, each) for each in chain)]
    latest = [ca for ca in trusted if not any(_succeeds(each, ca) for each in own)]
    return tuple(map(expiry_of, [*own, *filter(is_current, latest)] or latest))


def most_urgent(cas: Iterable[Expiry]) -> Expiry | None:
    """The next CA to expire. Those that are due for a warning come first, so that a short-lived intermediate CA does
    not hide its root."""
    now_s = time.time()

    def urgency(ca: Expiry) -> tuple[bool, float]:
        return not is_due(ca.time_s - now_s, ca.lifetime_s, CA_DAYS), ca.time_s

    return min(cas, key=urgency, default=None)


def _readable(ders: Iterable[bytes]) -> Iterator[x509.Certificate]:
    for der in ders:
        with suppress(*UNREADABLE):
            yield parse(der)


def _newest(cas: Iterable[x509.Certificate]) -> list[x509.Certificate]:
    """For each subject and key, the certificate that lasts longest."""
    newest: dict[tuple[x509.Name, bytes], x509.Certificate] = {}
    for ca in cas:
        with suppress(*UNREADABLE):
            name = ca.subject, ca.public_key().public_bytes(Encoding.DER, PublicFormat.SubjectPublicKeyInfo)
            newest[name] = max(ca, newest.get(name, ca), key=lambda each: each.not_valid_after_utc)
    return list(newest.values())


def _succeeds(new: x509.Certificate, old: x509.Certificate) -> bool:
    """Whether it has the same name, was issued later and lasts longer. SPIRE changes a serial number in the name."""
    is_later = new.not_valid_before_utc > old.not_valid_before_utc and new.not_valid_after_utc > old.not_valid_after_utc
    return is_later and all(each.oid == x509.NameOID.SERIAL_NUMBER for each in set(new.subject) ^ set(old.subject))
