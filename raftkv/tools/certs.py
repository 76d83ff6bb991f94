"""Maintains a directory with a CA and the certificates of members and clients, for `raftkv certs`.

    ca/      cert.pem, key.pem
    NAME/    cert.pem, key.pem, and ca.pem, a copy of the CA's certificate
             for a browser also browser.p12, which has the first two, and its password in browser.password

Everything is checked before the first write, so a rejected command changes nothing.
"""

from __future__ import annotations

import os
import re
import secrets
from collections.abc import Iterator, Sequence
from datetime import timedelta
from pathlib import Path
from typing import Final, NamedTuple

from cryptography import x509
from cryptography.exceptions import InvalidSignature, UnsupportedAlgorithm
from cryptography.hazmat.primitives.asymmetric import ec
from cryptography.hazmat.primitives.serialization import load_pem_private_key

from raftkv.config.urls import is_ip
from raftkv.errors import StartError, UsageError
from raftkv.system import certificates
from raftkv.system.certificates import KeyPair
from raftkv.system.paths import exists

CA_DIRECTORY: Final = "ca"
CERT: Final = "cert.pem"
KEY: Final = "key.pem"
TRUSTED: Final = "ca.pem"
ARCHIVE: Final = "browser.p12"
ARCHIVE_PASSWORD: Final = "browser.password"

_CA_NAME: Final = "raftkv authority"
_CA_LIFETIME: Final = timedelta(days=3650)
_LIFETIME: Final = timedelta(days=365)
_RENEW_BEFORE: Final = timedelta(days=30)
_MAX_COMMON_NAME_BYTES: Final = 64
_HOST_NAME: Final = re.compile(r"(\*\.)?([\w-]{1,63}\.)*(?!\d+\.?$)[\w-]{1,63}\.?", re.ASCII)
"""The last label is not a number, so that a mistyped IP address does not pass as a host name."""


class Request(NamedTuple):
    name: str
    """The common name, and the name of the directory."""
    hosts: tuple[str, ...]
    """Host names and IP addresses. Empty for a client."""
    is_browser: bool = False
    """The certificate has no common name: the console logs in with a password, which the gateway accepts only then."""


class _Change(NamedTuple):
    request: Request
    action: str
    """One of "created", "renewed", "replaced" or "kept"."""
    writes_trusted: bool


def parse_requests(arguments: Sequence[str], *, for_browsers: bool = False) -> list[Request]:
    """Parses arguments of the form NAME or NAME=HOST,HOST. Raises UsageError."""
    requests: dict[str, Request] = {}
    for argument in arguments:
        name, equals, listed = argument.partition("=")
        hosts = tuple(dict.fromkeys(filter(None, listed.split(","))))
        _check_name(name)
        if equals and not hosts:
            raise UsageError(f"{argument!r} lists no hosts", f"For a client certificate, write only {name}")
        if hosts and for_browsers:
            raise UsageError(f"--browser: {argument!r} is a member", "Create its certificate with a separate command")
        for host in hosts:
            _check_host(host)
        if requests.setdefault(name, Request(name, hosts, for_browsers)).hosts != hosts:
            raise UsageError(f"{name} is given twice", f"List all its hosts in one argument: {name}=HOST,HOST")
    return list(requests.values())


def _check_name(name: str) -> None:
    if name == CA_DIRECTORY:
        raise UsageError(f"invalid name {name!r}", "That directory holds the CA")
    is_directory_name = name.isprintable() and "/" not in name and not name.startswith(".")
    if not (is_directory_name and 0 < len(name.encode()) <= _MAX_COMMON_NAME_BYTES):
        raise UsageError(
            f"invalid name {name!r}",
            f"A name has 1 to {_MAX_COMMON_NAME_BYTES} bytes, contains no slash and does not start with a dot",
        )


def _check_host(host: str) -> None:
    if not is_ip(host) and not _HOST_NAME.fullmatch(host):
        raise UsageError(f"{host!r} is not a host name or an IP address", "Omit the scheme, port and brackets")


def provision(directory: Path, requests: Sequence[Request], *, owner: int | None, force: bool) -> Iterator[str]:
    """Creates what is missing and renews what is about to expire. Yields a line for the user after each step.

    owner: the numeric user and group id for all files but the CA's.
    force: replace files that do not match the request, instead of rejecting it.

    Raises StartError and OSError.
    """
    ca_directory = directory / CA_DIRECTORY
    existing = _load_ca(ca_directory)
    ca = existing or certificates.create_ca(_CA_NAME, _CA_LIFETIME)
    if _lacks_key_usage(ca):
        ca = certificates.create_ca(_CA_NAME, _CA_LIFETIME, key=ca.key)
    changes = [_plan(directory / request.name, request, ca, force) for request in requests]

    if ca is not existing:
        ca_directory.mkdir(mode=0o700, parents=True, exist_ok=True)
        ca.save(ca_directory / CERT, ca_directory / KEY)
        if existing is None:
            yield f"created a CA in {ca_directory}"
        else:
            yield f"renewed the CA certificate in {ca_directory}; the certificates that it issued remain valid"
    for change in changes:
        yield from _apply(directory / change.request.name, change, ca, owner)


def _load_ca(directory: Path) -> KeyPair | None:
    """None if it does not exist. Raises StartError if it is unusable: a CA is never replaced, even with --force."""
    cert_path, key_path = directory / CERT, directory / KEY
    if not exists(cert_path) and not exists(key_path):
        return None
    start_over = f"move {directory} away to create a new CA, which every member and client must then trust"
    for path in (cert_path, key_path):
        if not exists(path):
            raise StartError(f"the CA is incomplete: {path} is missing", f"Restore it, or {start_over}")
    try:
        cert = x509.load_pem_x509_certificate(cert_path.read_bytes())
        key = load_pem_private_key(key_path.read_bytes(), None)
    except (ValueError, TypeError, UnsupportedAlgorithm):
        raise StartError(
            f"cannot load the CA in {directory}", f"{CERT} and {KEY} must be PEM files without a password"
        ) from None
    if not isinstance(key, ec.EllipticCurvePrivateKey):
        raise StartError(f"{key_path} is not an elliptic-curve key", "Use the tool that created this CA")
    if key.public_key() != cert.public_key():
        raise StartError(f"{key_path} is not the key of {cert_path}", f"Restore it, or {start_over}")
    if certificates.remaining_lifetime(cert) <= timedelta(0):
        raise StartError(f"the CA expired on {cert.not_valid_after_utc:%Y-%m-%d}", f"To continue, {start_over}")
    return KeyPair(cert, key)


def _lacks_key_usage(ca: KeyPair) -> bool:
    """The first releases created such a CA. Clients on Python 3.13 and newer reject it."""
    has_usage = any(extension.oid == x509.KeyUsage.oid for extension in ca.cert.extensions)
    return not has_usage and ca.cert.subject == certificates.subject(_CA_NAME)


def _plan(directory: Path, request: Request, ca: KeyPair, force: bool) -> _Change:
    """Raises StartError if something would be overwritten without `force`."""
    trusted = directory / TRUSTED
    writes_trusted = not exists(trusted) or ca.cert_pem not in trusted.read_bytes()  # a bundle of CAs is kept
    is_new = not exists(directory / CERT) and not exists(directory / KEY)
    conflict = "" if is_new else _conflict(directory, request, ca)
    if not conflict and writes_trusted and exists(trusted) and not _has_only_key_of(trusted, ca):
        conflict = f"{trusted} is not the certificate of this CA"
    if conflict and not force:
        raise StartError(conflict, "Nothing was changed. To replace it, add --force")
    if is_new or conflict:
        return _Change(request, "replaced" if conflict else "created", writes_trusted)
    cert = x509.load_pem_x509_certificate((directory / CERT).read_bytes())
    is_expiring = certificates.remaining_lifetime(cert) <= _RENEW_BEFORE
    return _Change(request, "renewed" if is_expiring else "kept", writes_trusted)


def _conflict(directory: Path, request: Request, ca: KeyPair) -> str:
    """Why the existing certificate and key do not satisfy the request. Empty if they do."""
    cert_path, key_path = directory / CERT, directory / KEY
    if not exists(cert_path) or not exists(key_path):
        return f"{directory} has only one of {CERT} and {KEY}"
    try:
        cert = x509.load_pem_x509_certificate(cert_path.read_bytes())
        cert.verify_directly_issued_by(ca.cert)
    except (ValueError, TypeError, InvalidSignature):
        return f"{cert_path} was not issued by this CA"
    try:
        names = list(cert.extensions.get_extension_for_class(x509.SubjectAlternativeName).value)
    except x509.ExtensionNotFound:
        names = []
    found = Request(request.name, tuple(str(name.value) for name in names), exists(directory / ARCHIVE))
    if set(names) != set(map(certificates.alternative_name, request.hosts)) or found.is_browser != request.is_browser:
        return f"{cert_path} is for {_describe(found)}, not for {_describe(request)}"
    try:
        is_matching = load_pem_private_key(key_path.read_bytes(), None).public_key() == cert.public_key()
    except TypeError:
        is_matching = True  # the user has added a password, so it cannot be checked
    except (ValueError, UnsupportedAlgorithm):
        is_matching = False
    return "" if is_matching else f"{key_path} is not the key of {cert_path}"


def _has_only_key_of(path: Path, ca: KeyPair) -> bool:
    """Whether the file is an earlier certificate of the same CA."""
    try:
        return all(
            cert.public_key() == ca.cert.public_key() for cert in x509.load_pem_x509_certificates(path.read_bytes())
        )
    except ValueError:
        return False


def _apply(directory: Path, change: _Change, ca: KeyPair, owner: int | None) -> Iterator[str]:
    request = change.request
    if not exists(directory):
        directory.mkdir(mode=0o700)
        if owner is not None:
            os.chown(directory, owner, owner)
    if change.writes_trusted:  # first, so that whoever reads the new certificate can already verify it
        certificates.write_private(directory / TRUSTED, ca.cert_pem, owner)
    if change.action != "kept":
        _issue(directory, request, ca, owner)
    yield f"{change.action} the certificate in {directory}, for {_describe(request)}"


def _issue(directory: Path, request: Request, ca: KeyPair, owner: int | None) -> None:
    if request.is_browser:
        pair, password = certificates.issue_for_browser(ca, request.name, _LIFETIME), secrets.token_hex(12).encode()
        certificates.write_private(directory / ARCHIVE_PASSWORD, password + b"\n", owner)
        certificates.write_private(directory / ARCHIVE, certificates.pkcs12_of(pair, request.name, password), owner)
    else:
        pair = certificates.issue(ca, request.name, request.hosts, _LIFETIME)
        for name in (ARCHIVE, ARCHIVE_PASSWORD):
            (directory / name).unlink(missing_ok=True)
    pair.save(directory / CERT, directory / KEY, owner=owner)


def _describe(request: Request) -> str:
    return "a browser" if request.is_browser else ", ".join(request.hosts) or "a client"
