"""Creates X.509 certificates and their keys: for `raftkv certs`, --auto-tls, `raftkv.testing` and the test tools.

Importing `cryptography` is slow, so import this module only when a certificate is needed.
"""

from __future__ import annotations

import ipaddress
import os
from collections.abc import Sequence
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.hazmat.primitives import hashes, serialization
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import pkcs12
from cryptography.x509.oid import ExtendedKeyUsageOID, NameOID

SERVER_AUTH: Final = ExtendedKeyUsageOID.SERVER_AUTH
CLIENT_AUTH: Final = ExtendedKeyUsageOID.CLIENT_AUTH
SERVER_AND_CLIENT: Final = (SERVER_AUTH, CLIENT_AUTH)
"""A member uses the same certificate as a server and as a client of its peers."""
CLOCK_SKEW: Final = timedelta(hours=1)
"""Certificates are backdated by this much, because the clocks of other machines may be behind."""
_NO_EXPIRY: Final = datetime(9999, 12, 31, 23, 59, 59, tzinfo=UTC)
"""RFC 5280, section 4.1.2.5."""


class KeyPair(NamedTuple):
    """A certificate and its private key."""

    cert: x509.Certificate
    key: ec.EllipticCurvePrivateKey

    @property
    def cert_pem(self) -> bytes:
        return self.cert.public_bytes(serialization.Encoding.PEM)

    def save(self, cert: Path, key: Path, *, owner: int | None = None, password: bytes | None = None) -> None:
        """Writes the key first, so that a crash never leaves a certificate without a key. Raises OSError."""
        write_private(key, key_pem(self.key, password), owner)
        write_private(cert, self.cert_pem, owner)


def create_ca(
    common_name: str,
    lifetime: timedelta,
    *,
    key: ec.EllipticCurvePrivateKey | None = None,
    issuer: KeyPair | None = None,
    path_length: int | None = 0,
    hosts: Sequence[str] = (),
    backdate: timedelta = CLOCK_SKEW,
) -> KeyPair:
    """A root CA, or an intermediate one if `issuer` is given. With `hosts` it can also be a server's certificate."""
    key = key or generate_key()
    builder = _builder(subject(common_name), key, issuer, hosts, lifetime, backdate)
    builder = builder.add_extension(x509.BasicConstraints(ca=True, path_length=path_length), critical=True)
    builder = builder.add_extension(_key_usage(is_ca=True), critical=True)
    return KeyPair(builder.sign(issuer.key if issuer else key, hashes.SHA256()), key)


def issue(
    ca: KeyPair,
    common_name: str,
    hosts: Sequence[str],
    lifetime: timedelta,
    *,
    usages: Sequence[x509.ObjectIdentifier] = SERVER_AND_CLIENT,
    backdate: timedelta = CLOCK_SKEW,
) -> KeyPair:
    """A certificate for these host names and IP addresses. With a negative lifetime it has already expired."""
    key = generate_key()
    builder = _leaf(_builder(subject(common_name), key, ca, hosts, lifetime, backdate), usages)
    return KeyPair(builder.sign(ca.key, hashes.SHA256()), key)


def issue_for_browser(ca: KeyPair, label: str, lifetime: timedelta) -> KeyPair:
    """A client certificate without a common name, so that it identifies no user. The label is its organization."""
    key, name = generate_key(), x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, label)])
    builder = _leaf(_builder(name, key, ca, (), lifetime, CLOCK_SKEW), (CLIENT_AUTH,))
    return KeyPair(builder.sign(ca.key, hashes.SHA256()), key)


def pkcs12_of(pair: KeyPair, label: str, password: bytes) -> bytes:
    """The form in which browsers import a certificate with its key."""
    # The keychains of older macOS and Android versions cannot read the default, which is AES.
    encryption = (
        serialization.PrivateFormat.PKCS12.encryption_builder()
        .key_cert_algorithm(pkcs12.PBES.PBESv1SHA1And3KeyTripleDESCBC)
        .hmac_hash(hashes.SHA1())
        .build(password)
    )
    return pkcs12.serialize_key_and_certificates(label.encode(), pair.key, pair.cert, None, encryption)


def self_signed(hosts: Sequence[str], years: int, key: ec.EllipticCurvePrivateKey | None = None) -> KeyPair:
    """A certificate like that of etcd's --auto-tls: P-521, and no common name."""
    key = key or ec.generate_private_key(ec.SECP521R1())
    name = x509.Name([x509.NameAttribute(NameOID.ORGANIZATION_NAME, "raftkv")])
    lifetime = timedelta(days=min(365 * years, timedelta.max.days))
    builder = _leaf(_builder(name, key, None, hosts, lifetime, CLOCK_SKEW), SERVER_AND_CLIENT)
    return KeyPair(builder.sign(key, hashes.SHA512()), key)


def generate_key() -> ec.EllipticCurvePrivateKey:
    return ec.generate_private_key(ec.SECP256R1())


def key_pem(key: ec.EllipticCurvePrivateKey, password: bytes | None = None) -> bytes:
    encryption = serialization.BestAvailableEncryption(password) if password else serialization.NoEncryption()
    return key.private_bytes(serialization.Encoding.PEM, serialization.PrivateFormat.PKCS8, encryption)


def subject(common_name: str) -> x509.Name:
    return x509.Name([x509.NameAttribute(NameOID.COMMON_NAME, common_name)] if common_name else [])


def alternative_name(host: str) -> x509.GeneralName:
    try:
        return x509.IPAddress(ipaddress.ip_address(host))
    except ValueError:
        return x509.DNSName(host)


def remaining_lifetime(cert: x509.Certificate) -> timedelta:
    """Negative if the certificate has expired."""
    return cert.not_valid_after_utc - datetime.now(UTC)


def write_private(path: Path, content: bytes, owner: int | None = None) -> None:
    """Replaces the file atomically, with mode 0600. `owner` is a numeric user and group id. Raises OSError."""
    part = path.with_name(f".{path.name}.part")
    part.unlink(missing_ok=True)  # a leftover file may have another mode, or be a link
    with os.fdopen(os.open(part, os.O_WRONLY | os.O_CREAT | os.O_EXCL, 0o600), "wb") as file:
        if owner is not None:
            os.fchown(file.fileno(), owner, owner)
        file.write(content)
        file.flush()
        os.fsync(file.fileno())
    part.replace(path)


def _builder(
    name: x509.Name,
    key: ec.EllipticCurvePrivateKey,
    issuer: KeyPair | None,
    hosts: Sequence[str],
    lifetime: timedelta,
    backdate: timedelta,
) -> x509.CertificateBuilder:
    now = datetime.now(UTC)
    expiry = now + lifetime if lifetime < _NO_EXPIRY - now else _NO_EXPIRY
    builder = (
        x509.CertificateBuilder()
        .subject_name(name)
        .issuer_name(issuer.cert.subject if issuer else name)
        .public_key(key.public_key())
        .serial_number(x509.random_serial_number())
        .not_valid_before(min(now, expiry) - backdate)
        .not_valid_after(expiry)
        .add_extension(x509.SubjectKeyIdentifier.from_public_key(key.public_key()), critical=False)
    )
    if issuer is not None:
        builder = builder.add_extension(_authority_key_id(issuer), critical=False)
    if hosts:
        builder = builder.add_extension(x509.SubjectAlternativeName(map(alternative_name, hosts)), critical=False)
    return builder


def _authority_key_id(issuer: KeyPair) -> x509.AuthorityKeyIdentifier:
    """It must equal the key id in the issuer's certificate, which other tools may have derived differently."""
    try:
        key_id = issuer.cert.extensions.get_extension_for_class(x509.SubjectKeyIdentifier).value
    except x509.ExtensionNotFound:
        return x509.AuthorityKeyIdentifier.from_issuer_public_key(issuer.key.public_key())
    return x509.AuthorityKeyIdentifier.from_issuer_subject_key_identifier(key_id)


def _leaf(builder: x509.CertificateBuilder, usages: Sequence[x509.ObjectIdentifier]) -> x509.CertificateBuilder:
    return (
        builder.add_extension(x509.BasicConstraints(ca=False, path_length=None), critical=True)
        .add_extension(_key_usage(is_ca=False), critical=True)
        .add_extension(x509.ExtendedKeyUsage(usages), critical=False)
    )


def _key_usage(*, is_ca: bool) -> x509.KeyUsage:
    return x509.KeyUsage(
        digital_signature=True,
        content_commitment=False,
        key_encipherment=False,
        data_encipherment=False,
        key_agreement=False,
        key_cert_sign=is_ca,
        crl_sign=is_ca,
        encipher_only=False,
        decipher_only=False,
    )
