"""Which certificates the lists of a revocation file revoke. As in etcd, their signatures and dates are not checked."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from cryptography import x509

from raftkv.rpc.tls.bundles import lists_in
from raftkv.rpc.tls.chains import UNREADABLE

MIN_RANDOM_SERIAL: Final = 1 << 48
"""Smaller serial numbers may come from a counter, so several CAs may have used them."""


class RevocationList(NamedTuple):
    issuer: str
    """Empty if it cannot be read."""
    serials: frozenset[int]
    next_update_s: float | None


def parse_lists(raw: bytes) -> list[RevocationList]:
    """Raises UNREADABLE."""
    found = []
    for crl in map(x509.load_der_x509_crl, lists_in(raw)):
        due = crl.next_update_utc
        serials = frozenset(each.serial_number for each in crl)
        found.append(RevocationList(_issuer_of(crl), serials, None if due is None else due.timestamp()))
    return found


class Revoked:
    """`certificate in revoked`. False as a whole if nothing is revoked.

    etcd goes by the serial number alone. So does this, unless the number is small, and either there are lists of
    several CAs or the certificate is a CA's: then only the lists of the certificate's issuer count. A CA is known by
    its name, because it may sign a list with another key than the certificate (RFC 5280, 5).
    """

    def __init__(self, lists: Iterable[RevocationList]) -> None:
        self._serials: Final[dict[str, set[int]]] = {}
        for each in lists:
            self._serials.setdefault(each.issuer, set()).update(each.serials)

    def __bool__(self) -> bool:
        return any(self._serials.values())

    def __contains__(self, certificate: object) -> bool:
        assert isinstance(certificate, x509.Certificate)
        serial = certificate.serial_number
        revokers = [issuer for issuer, serials in self._serials.items() if serial in serials]
        if not revokers or serial >= MIN_RANDOM_SERIAL or (len(self._serials) == 1 and not _is_ca(certificate)):
            return bool(revokers)
        own = _issuer_of(certificate)
        return any(each == own or not (each and own) for each in revokers)


def _is_ca(certificate: x509.Certificate) -> bool:
    try:
        return certificate.extensions.get_extension_for_class(x509.BasicConstraints).value.ca
    except (x509.ExtensionNotFound, *UNREADABLE):
        return False


def _issuer_of(signed: x509.Certificate | x509.CertificateRevocationList) -> str:
    try:
        return " ".join(signed.issuer.rfc4514_string().casefold().split())
    except UNREADABLE:
        return ""
