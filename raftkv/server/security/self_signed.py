"""Stores the self-signed certificates of --auto-tls and --peer-auto-tls in the data directory, and renews them.

They only protect against eavesdropping: clients must skip verification, or use the certificate as their CA. This module
is imported only if such a certificate is needed.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from raftkv.storage.backend.durability.datadir import make_directory
from raftkv.system.certificates import remaining_lifetime, self_signed, write_private
from raftkv.system.paths import exists

_log = logging.getLogger(__name__)

CERT: Final = "cert.pem"
KEY: Final = "key.pem"
_MAKERS: Final = ("O=raftkv", "O=etcd")
RENEW_BEFORE: Final = timedelta(days=15)
"""Just before `raftkv status` and the alerts would warn. No earlier, because a client may trust the old file."""


def keep_self_signed(directory: Path, hosts: Sequence[str], years: int) -> tuple[str, str]:
    """The paths of the certificate and the key, which are created if missing, and renewed when due. Raises OSError if
    no valid ones are left."""
    cert, key = directory / CERT, directory / KEY
    fields = {"directory": str(directory)}
    if exists(cert) and exists(key):
        if not _has_expired(cert):
            renew_if_due(directory, hosts, years)
            return str(cert), str(key)
        _log.warning("self-signed certificate expired, creating a new one", extra={"kv": fields})
    make_directory(directory)  # at the first start, the data directory too
    self_signed(hosts, years).save(cert, key)
    _log.info("created self-signed certificate", extra={"kv": fields | {"hosts": ",".join(hosts), "years": str(years)}})
    return str(cert), str(key)


def renew_if_due(directory: Path, hosts: Sequence[str], years: int) -> None:
    """Keeps the key, so that one file changes and a reload never sees half of a pair. A failure is only logged."""
    cert, fields = directory / CERT, {"directory": str(directory)}
    try:
        old = _certificate_in(cert)
        if old is None or not _is_due(old):
            return
        key = load_pem_private_key((directory / KEY).read_bytes(), None)
        if old.issuer.rfc4514_string() not in _MAKERS or not isinstance(key, ec.EllipticCurvePrivateKey):
            return  # an operator has put it there
        write_private(cert, self_signed(hosts, years, key).cert_pem)
    except (OSError, ValueError, TypeError, UnsupportedAlgorithm) as failure:
        _log.error("failed to renew self-signed certificate", extra={"kv": fields | {"error": str(failure)}})
        return
    _log.warning("renewed self-signed certificate; give it to clients that trust the old one", extra={"kv": fields})


def _is_due(certificate: x509.Certificate) -> bool:
    """One that is not valid yet was made while the clock was ahead, perhaps by years."""
    return remaining_lifetime(certificate) <= RENEW_BEFORE or certificate.not_valid_before_utc > datetime.now(UTC)


def _has_expired(cert: Path) -> bool:
    certificate = _certificate_in(cert)
    return certificate is not None and remaining_lifetime(certificate) <= timedelta(0)


def _certificate_in(cert: Path) -> x509.Certificate | None:
    try:
        return x509.load_pem_x509_certificate(cert.read_bytes())
    except ValueError:
        return None  # the error is reported when the certificate is loaded
