"""A CA for tests. It writes the certificates that it issues, and its revocation list, into a directory."""

from __future__ import annotations

from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Any, Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.serialization import Encoding

from raftkv.system import certificates
from raftkv.system.certificates import CLIENT_AUTH, SERVER_AND_CLIENT, SERVER_AUTH
from raftkv.system.certificates import write_private as write

__all__ = ["CLIENT_AUTH", "SERVER_AUTH", "Authority", "Pair", "write"]

LOCAL: Final = ("localhost", "127.0.0.1")
_DAY: Final = timedelta(days=1)


class Pair(NamedTuple):
    """The files of a certificate and its key."""

    cert: Path
    key: Path
    serial: int


class Authority:
    """`ca` is the path of the CA's certificate."""

    def __init__(self, directory: Path, name: str = "ca", parent: Authority | None = None) -> None:
        directory.mkdir(parents=True, exist_ok=True)
        self.directory = directory
        self.ca = directory / f"{name}.pem"
        self.crl = directory / f"{name}.crl"
        issuer = parent._pair if parent else None
        self._pair = certificates.create_ca(f"test {name}", _DAY, issuer=issuer, path_length=None, backdate=_DAY)
        self.serial = self._pair.cert.serial_number
        write(self.ca, self._pair.cert_pem)

    def subordinate(self, name: str) -> Authority:
        """An intermediate CA."""
        return Authority(self.directory / name, name, self)

    def issue(
        self,
        file: str,
        common_name: str = "",
        *,
        names: Sequence[str] = LOCAL,
        usages: Sequence[x509.ObjectIdentifier] = SERVER_AND_CLIENT,
        valid: timedelta = _DAY,
        password: bytes | None = None,
    ) -> Pair:
        """Writes or replaces `<file>.pem` and `<file>.key`. A negative `valid` gives an expired certificate."""
        issued = certificates.issue(self._pair, common_name, names, valid, usages=usages, backdate=_DAY)
        pair = Pair(self.directory / f"{file}.pem", self.directory / f"{file}.key", issued.cert.serial_number)
        issued.save(pair.cert, pair.key, password=password)
        return pair

    def server(self, file: str = "server", **options: Any) -> Pair:
        return self.issue(file, "server", **options)

    def client(self, common_name: str, **options: Any) -> Pair:
        return self.issue(f"client-{common_name}", common_name, names=(), usages=(CLIENT_AUTH,), **options)

    def revoke(self, *serials: int, form: Encoding = Encoding.PEM) -> Path:
        """Writes a revocation list with exactly these serial numbers."""
        now = datetime.now(UTC)
        builder = x509.CertificateRevocationListBuilder(self._pair.cert.subject, now - _DAY, now + _DAY)
        key_id = x509.AuthorityKeyIdentifier.from_issuer_public_key(self._pair.key.public_key())
        builder = builder.add_extension(key_id, critical=False)
        for serial in serials:
            builder = builder.add_revoked_certificate(x509.RevokedCertificateBuilder(serial, now - _DAY).build())
        write(self.crl, builder.sign(self._pair.key, hashes.SHA256()).public_bytes(form))
        return self.crl
