"""The certificates of a run: one authority, a certificate for each member, and the keys that sign tokens.

The private keys protect nothing but this run, and are deleted with it.
"""

from __future__ import annotations

import datetime
import ipaddress
import os
from pathlib import Path
from typing import Final

from cryptography import x509
from cryptography.hazmat.primitives import hashes
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import Encoding, NoEncryption, PrivateFormat, PublicFormat
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

from chaos.harness.names import LOOPBACK, host_of, own_address

_LASTS: Final = datetime.timedelta(days=3)
"""Longer than the longest run."""


class Authority:
    """`ca` is the file that trusts it. `issue` may be called again for a member, and replaces its files."""

    def __init__(self, directory: Path) -> None:
        directory.mkdir()
        self._directory = directory
        self._key = ec.generate_private_key(ec.SECP256R1())
        self._name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, "chaos")])
        certificate = self._sign(self._name, self._key.public_key(), [x509.BasicConstraints(True, None)])
        self.ca: Final = directory / "ca.pem"
        _replace(self.ca, certificate.public_bytes(Encoding.PEM))

    def issue(self, number: int) -> tuple[Path, Path]:
        """Certificate and key of a member, for clients and for other members."""
        key = ec.generate_private_key(ec.SECP256R1())
        name = x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, host_of(number))])
        # Other members see its connections come from Toxiproxy, which is at the loopback address.
        addresses = [x509.IPAddress(ipaddress.ip_address(each)) for each in (own_address(number), LOOPBACK)]
        usages = [ExtendedKeyUsageOID.SERVER_AUTH, ExtendedKeyUsageOID.CLIENT_AUTH]
        certificate = self._sign(
            name,
            key.public_key(),
            [x509.SubjectAlternativeName([x509.DNSName(host_of(number)), *addresses]), x509.ExtendedKeyUsage(usages)],
        )
        certificate_path, key_path = self._directory / f"m{number}.pem", self._directory / f"m{number}.key"
        # The key first: a member that reads in between keeps the old pair, and soon reads the whole new one.
        _replace(key_path, _private(key))
        _replace(certificate_path, certificate.public_bytes(Encoding.PEM))
        return certificate_path, key_path

    def token_keys(self) -> tuple[Path, Path]:
        """Public and private key for signed tokens."""
        key = ec.generate_private_key(ec.SECP256R1())
        public, private = self._directory / "tokens.pub", self._directory / "tokens.key"
        _replace(public, key.public_key().public_bytes(Encoding.PEM, PublicFormat.SubjectPublicKeyInfo))
        _replace(private, _private(key))
        return public, private

    def _sign(
        self, subject: x509.Name, key: ec.EllipticCurvePublicKey, extensions: list[x509.ExtensionType]
    ) -> x509.Certificate:
        now = datetime.datetime.now(datetime.UTC)
        builder = (
            x509.CertificateBuilder()
            .subject_name(subject)
            .issuer_name(self._name)
            .public_key(key)
            .serial_number(x509.random_serial_number())
            .not_valid_before(now - datetime.timedelta(hours=1))
            .not_valid_after(now + _LASTS)
        )
        for extension in extensions:
            builder = builder.add_extension(extension, critical=False)
        return builder.sign(self._key, hashes.SHA256())


def _private(key: ec.EllipticCurvePrivateKey) -> bytes:
    return key.private_bytes(Encoding.PEM, PrivateFormat.PKCS8, NoEncryption())


def _replace(path: Path, content: bytes) -> None:
    """At no moment there is half a file."""
    part = path.with_name(f"{path.name}.part")
    part.write_bytes(content)
    os.replace(part, path)
