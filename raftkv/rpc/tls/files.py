"""Reads a certificate with its key, a CA file or a revocation file, and says why one cannot be used.

Does not decide when the content takes effect (see `contexts`).
"""

from __future__ import annotations

import datetime
import logging
import os
import ssl
from collections.abc import Callable
from pathlib import Path
from typing import Final, Generic, NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftkv.rpc.tls.bundles import certificates_in
from raftkv.rpc.tls.chains import UNREADABLE, USAGES
from raftkv.rpc.tls.revocation import RevocationList, parse_lists
from raftkv.rpc.tls.settings import TlsFilesError, TlsSettings, reason_of

_log = logging.getLogger(__name__)

SETTLE_S: Final = 5.0
"""How long a CA must be missing from its file before its connections are closed, and a revocation list before it stops
counting. Also the interval between attempts to load a file that cannot be used."""
_Entry = TypeVar("_Entry")


class OwnPair(NamedTuple):
    """The content of the certificate file and of the key file."""

    cert: bytes
    key: bytes
    certificate: x509.Certificate | None
    """None if its encoding is too lax for `cryptography`."""


class Bundle(Generic[_Entry]):
    """The entries of a CA file or a revocation file, and those that it had until recently.

    A file that is being written may end after any of its entries, and looks valid then.
    """

    def __init__(self, name: str, path: str, parse: Callable[[str, bytes], list[_Entry]]) -> None:
        self._name: Final = name
        self.path: Final = path
        self._parse: Final = parse
        self._raw: bytes | None = None
        self._inode: int | None = None
        self._was_replaced = True
        """By another file, rather than written in place. So it cannot be half written."""
        self.on_disk: list[_Entry] = []
        """The entries at the last successful `read`."""
        self.entries: list[_Entry] = []
        """The entries in use."""
        self.missing: dict[_Entry, float] = {}
        """Entries that have left the file, and when they count as removed."""

    @property
    def in_force(self) -> tuple[_Entry, ...]:
        return (*self.entries, *(() if self._was_replaced else self.missing))

    def read(self, now: float) -> None:
        """Updates `on_disk`. Raises TlsFilesError, and then keeps all entries."""
        if not self.path:
            return
        signature = file_signature(self.path)
        try:
            raw = _read(self._name, self.path)
            entries = self.on_disk if raw == self._raw else self._parse(f"{self._name} {self.path}", raw)
        except TlsFilesError:
            self._inode = None
            self.missing = dict.fromkeys(self.missing, now + SETTLE_S)
            raise
        inode = None if signature is None else signature[0]
        if raw != self._raw:
            self._was_replaced = self._inode is not None and inode != self._inode
        self._raw, self._inode, self.on_disk = raw, inode, entries

    def use(self, entries: list[_Entry], now: float) -> None:
        missing, present = dict.fromkeys(self.entries, now + SETTLE_S) | self.missing, set(entries)
        self.missing = {each: until for each, until in missing.items() if each not in present and now < until}
        self.entries = entries


def file_signature(path: str) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns  # unlike mtime, ctime also changes with permissions


def is_on_disk(settings: TlsSettings, pair: OwnPair) -> bool:
    try:
        return (Path(settings.cert_file).read_bytes(), Path(settings.key_file).read_bytes()) == (pair.cert, pair.key)
    except OSError:
        return False


def _read(name: str, path: str) -> bytes:
    try:
        return Path(path).read_bytes()
    except OSError as failure:
        raise TlsFilesError(
            f"{name} {path} cannot be read: {failure.strerror}", "Specify a file that this user can read"
        ) from failure


def _own_certificate(settings: TlsSettings, raw: bytes) -> x509.Certificate | None:
    """None if its encoding is too lax for `cryptography`, but not for OpenSSL and Go."""
    try:
        return x509.load_pem_x509_certificate(raw)
    except (ValueError, x509.InvalidVersion) as failure:
        fields = {"flag": settings.names.cert, "file": settings.cert_file, "problem": str(failure)}
    try:
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=raw.decode("ascii", "ignore"))
    except (ssl.SSLError, ValueError) as failure:
        raise TlsFilesError(
            f"{settings.names.cert} {settings.cert_file} contains no PEM certificate",
            "It must start with -----BEGIN CERTIFICATE-----",
        ) from failure
    if settings.usages:
        _log.warning("certificate is not strict DER; using it, but not monitoring its expiry", extra={"kv": fields})
    return None


def checked_pair(settings: TlsSettings, known: OwnPair | None = None) -> OwnPair:
    """Read our certificate and key; `known` if they are unchanged. Checks that they belong together, because OpenSSL's
    errors would not say what is wrong."""
    names = settings.names
    raw_cert, raw_key = _read(names.cert, settings.cert_file), _read(names.key, settings.key_file)
    if known is not None and (known.cert, known.key) == (raw_cert, raw_key):
        return known
    certificate = _own_certificate(settings, raw_cert)
    try:
        key = load_pem_private_key(raw_key, None)
    except TypeError as failure:
        raise TlsFilesError(
            f"{names.key} {settings.key_file} is encrypted with a passphrase",
            "Remove the passphrase: openssl pkey -in KEY -out NEW_KEY, and make the file readable by this user only",
        ) from failure
    except (ValueError, UnsupportedAlgorithm) as failure:
        raise TlsFilesError(
            f"{names.key} {settings.key_file} contains no PEM private key",
            "It must start with a line like -----BEGIN PRIVATE KEY-----",
        ) from failure
    if certificate is None:
        return OwnPair(raw_cert, raw_key, None)
    form = Encoding.DER, PublicFormat.SubjectPublicKeyInfo
    try:
        certified = certificate.public_key().public_bytes(*form)
    except UNREADABLE as failure:
        raise TlsFilesError(
            f"{names.cert} {settings.cert_file} has a public key that cannot be used: {failure}",
            "Request a certificate for an RSA, ECDSA P-256 or P-384, or Ed25519 key",
        ) from failure
    if key.public_key().public_bytes(*form) != certified:
        raise TlsFilesError(
            f"{names.key} {settings.key_file} does not match {names.cert} {settings.cert_file}",
            "Use the key with which the certificate was requested, or request a new certificate",
        )
    if certificate.not_valid_after_utc <= datetime.datetime.now(datetime.UTC):
        fields = {"flag": names.cert, "file": settings.cert_file, "since": str(certificate.not_valid_after_utc)}
        _log.warning("certificate has expired; clients and peers will reject it", extra={"kv": fields})
    _warn_about_usages(settings, certificate)
    return OwnPair(raw_cert, raw_key, certificate)


def _warn_about_usages(settings: TlsSettings, certificate: x509.Certificate) -> None:
    """Only a warning, because not every peer checks the extended key usage."""
    try:
        allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
    except (x509.ExtensionNotFound, *UNREADABLE):
        return
    for usage in settings.usages:
        if USAGES[usage] not in allowed and ExtendedKeyUsageOID.ANY_EXTENDED_KEY_USAGE not in allowed:
            fields = {"flag": settings.names.cert, "file": settings.cert_file, "missing": usage}
            _log.warning(
                "certificate lacks a required extended key usage; clients and peers may reject it",
                extra={"kv": fields},
            )


def parse_cas(file: str, raw: bytes) -> list[bytes]:
    try:
        cas = certificates_in(raw)
        if not cas:
            raise ValueError("it contains no PEM certificate")
        ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT).load_verify_locations(cadata=b"".join(cas))
    except (ssl.SSLError, ValueError) as failure:
        raise TlsFilesError(
            f"{file} cannot be used: {reason_of(failure)}", "It must contain one or more PEM-encoded CA certificates"
        ) from failure
    return cas


def parse_crls(file: str, raw: bytes) -> list[RevocationList]:
    hint = "It must contain one or more complete CRLs in PEM or DER form"
    try:
        lists = parse_lists(raw)
    except UNREADABLE as failure:
        raise TlsFilesError(f"{file} cannot be used: {failure}", hint) from failure
    if not lists:
        raise TlsFilesError(f"{file} contains no revocation list", hint)
    return lists
