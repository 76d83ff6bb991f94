"""Stores the self-signed certificates of --auto-tls and --peer-auto-tls in the data directory.

They only protect against eavesdropping: clients must skip verification, or use the certificate as their CA. This module
is imported only if such a certificate is needed.
"""

from __future__ import annotations

import logging
from collections.abc import Sequence
from datetime import timedelta
from pathlib import Path
from typing import Final

from cryptography import x509

from raftkv.system.certificates import remaining_lifetime, self_signed
from raftkv.system.paths import exists

_log = logging.getLogger(__name__)

CERT: Final = "cert.pem"
KEY: Final = "key.pem"


def keep_self_signed(directory: Path, hosts: Sequence[str], years: int) -> tuple[str, str]:
    """The paths of the certificate and the key, which are created if missing or expired. Raises OSError."""
    cert, key = directory / CERT, directory / KEY
    fields = {"directory": str(directory)}
    if exists(cert) and exists(key):
        if not _is_expired(cert):
            return str(cert), str(key)
        _log.warning("self-signed certificate expired, creating a new one", extra={"kv": fields})
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    self_signed(hosts, years).save(cert, key)
    _log.info("created self-signed certificate", extra={"kv": fields | {"hosts": ",".join(hosts), "years": str(years)}})
    return str(cert), str(key)


def _is_expired(cert: Path) -> bool:
    try:
        certificate = x509.load_pem_x509_certificate(cert.read_bytes())
    except ValueError:
        return False  # the error is reported when the certificate is loaded
    return remaining_lifetime(certificate) <= timedelta(0)
