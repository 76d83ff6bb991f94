"""The TLS files of a server or client, and the SSL contexts built from them. Changed files are reloaded.

    tls = server_tls(settings)          raises TlsFilesError if a file cannot be used
    context = tls.current().context     for the next handshake

The files are certificate, key, CA bundle and revocation list. If a changed file cannot be used, that is logged, and its
last good content stays in use, while changes to the others take effect. Has no sockets (see `layer`), and does not
decide which clients may connect (see `checks`).
"""

from __future__ import annotations

import datetime
import logging
import math
import os
import ssl
import threading
from collections.abc import Callable, Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from time import monotonic
from typing import Final, Generic, NamedTuple, TypeVar

from cryptography import x509
from cryptography.exceptions import UnsupportedAlgorithm
from cryptography.hazmat.primitives.serialization import Encoding, PublicFormat, load_pem_private_key
from cryptography.x509.oid import ExtendedKeyUsageOID

from raftkv.rpc.tls.bundles import certificates_in
from raftkv.rpc.tls.chains import UNREADABLE, USAGES, Authorities, difference, parse_pem, short_key
from raftkv.rpc.tls.expiry import Validity, most_urgent, needed_cas, validity_of
from raftkv.rpc.tls.names import ALPN_HTTP2
from raftkv.rpc.tls.revocation import RevocationList, Revoked, parse_lists
from raftkv.rpc.tls.trust import Trust
from raftkv.system.cipher_suites import openssl_list

_log = logging.getLogger(__name__)

MAX_PINNED: Final = 4096
"""Pinned certificates (see `trust`) after which the files are reloaded, because a context cannot forget any."""
SETTLE_S: Final = 5.0
"""How long a CA must be missing from its file before its connections are closed, and a revocation list before it stops
counting. Also the interval between attempts to load a file that cannot be used."""
_Entry = TypeVar("_Entry")
_VERSIONS: Final = {"TLS1.2": ssl.TLSVersion.TLSv1_2, "TLS1.3": ssl.TLSVersion.TLSv1_3}


class TlsFilesError(Exception):
    """A certificate, key, CA bundle or revocation list cannot be used.

    text: which file and why, in one sentence. hint: what to do about it.
    """

    def __init__(self, text: str, hint: str) -> None:
        super().__init__(f"{text}. {hint}")
        self.text = text
        self.hint = hint


class FileNames(NamedTuple):
    """Names of the files in error messages: the flags that set them."""

    cert: str = "--cert-file"
    key: str = "--key-file"
    ca: str = "--trusted-ca-file"
    crl: str = "--client-crl-file"


class TlsSettings(NamedTuple):
    """The TLS settings of a server or client. An empty path means that there is no such file."""

    cert_file: str = ""
    key_file: str = ""
    ca_file: str = ""
    """Empty: the CAs that the operating system trusts."""
    crl_file: str = ""
    """Revocation lists in PEM or DER form."""
    wants_client_cert: bool = False
    """Only for a server: reject clients without a valid certificate."""
    allowed_cns: tuple[str, ...] = ()
    """The peer's certificate must have one of these common names. Empty: any."""
    allowed_hostnames: tuple[str, ...] = ()
    """The peer's certificate must be valid for one of these names. Empty: any."""
    checks_address: bool = False
    """Only for a server: the client's certificate must be valid for the address that it connects from."""
    skips_verification: bool = False
    """Only for a client: do not verify the server's certificate."""
    rechecks_servers: bool = False
    """Only for a client: close a connection if changed files reject its server. Servers always do that to clients."""
    min_version: str = "TLS1.2"
    max_version: str = ""
    """Empty: the newest that OpenSSL supports."""
    cipher_suites: tuple[str, ...] = ()
    """Go's names of cipher suites, already checked. Only those for TLS 1.2 have an effect."""
    alpn: tuple[str, ...] = (ALPN_HTTP2,)
    usages: tuple[str, ...] = ()
    """What the certificate is used for: `serverAuth`, `clientAuth`. A certificate that forbids it causes a warning."""
    names: FileNames = FileNames()

    @property
    def files(self) -> tuple[str, ...]:
        return tuple(each for each in (self.cert_file, self.key_file, self.ca_file, self.crl_file) if each)


class OwnPair(NamedTuple):
    """The content of the certificate file and of the key file."""

    cert: bytes
    key: bytes
    certificate: x509.Certificate | None
    """None if its encoding is too lax for `cryptography`."""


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
    validity: Validity | None
    """Of our own certificate. None without a certificate that can be parsed."""
    serial: int | None
    """Serial number of our own certificate."""
    ca_validities: tuple[Validity, ...]
    """Of the CAs whose expiry would hurt: in the CA file, or in our own chain."""
    crl_next_update_s: float | None
    """Unix time at which the next revocation list is due. The old one stays in use until it is replaced. None without a
    list, or if it does not say."""

    @property
    def not_after_s(self) -> float | None:
        """Unix time at which our own certificate expires."""
        return None if self.validity is None else self.validity.not_after_s

    @property
    def lifetime_s(self) -> float | None:
        return None if self.validity is None else self.validity.lifetime_s

    @property
    def ca_not_after_s(self) -> float | None:
        """Unix time at which the CA expires that must be renewed first."""
        ca = most_urgent(self.ca_validities)
        return None if ca is None else ca.not_after_s

    @property
    def ca_lifetime_s(self) -> float | None:
        """Of the same CA as `ca_not_after_s`."""
        ca = most_urgent(self.ca_validities)
        return None if ca is None else ca.lifetime_s


class _Bundle(Generic[_Entry]):
    """The entries of a CA file or a revocation file, and those that it had until recently.

    A file that is being written may end after any of its entries, and looks valid then.
    """

    def __init__(self, name: str, path: str, parse: Callable[[str, bytes], list[_Entry]]) -> None:
        self._name: Final = name
        self._path: Final = path
        self._parse: Final = parse
        self._raw: bytes | None = None
        self._inode: int | None = None
        self._is_complete = True
        """The file was replaced by another, rather than written in place."""
        self.entries: list[_Entry] = []
        self.missing: dict[_Entry, float] = {}
        """Entries that have left the file, and when they count as removed."""

    @property
    def in_force(self) -> tuple[_Entry, ...]:
        return (*self.entries, *(() if self._is_complete else self.missing))

    def read(self, now: float) -> None:
        """Raises TlsFilesError, and then keeps all entries."""
        if not self._path:
            return
        signature = _file_signature(self._path)
        try:
            raw = _read(self._name, self._path)
            entries = self.entries if raw == self._raw else self._parse(f"{self._name} {self._path}", raw)
        except TlsFilesError:
            self._inode = None
            self.missing = dict.fromkeys(self.missing, now + SETTLE_S)
            raise
        inode = None if signature is None else signature[0]
        if raw != self._raw:
            self._is_complete = self._inode is not None and inode != self._inode
        missing, present = dict.fromkeys(self.entries, now + SETTLE_S) | self.missing, set(entries)
        self.missing = {each: until for each, until in missing.items() if each not in present and now < until}
        self._raw, self._inode, self.entries = raw, inode, entries


class Tls:
    """The TLS files in use. The metrics read its counters."""

    def __init__(self, settings: TlsSettings, make_context: Callable[[TlsSettings], ssl.SSLContext]) -> None:
        self.settings: Final = settings
        self._make_context: Final = make_context
        self._lock: Final = threading.Lock()
        """grpcio and the blocking client call `current` from their threads."""
        # Taken before the files are read, so that a change during reading is noticed at the next check.
        self._signature = _signature(settings)
        ca_file = "" if settings.skips_verification else settings.ca_file
        self._cas: Final = _Bundle(settings.names.ca, ca_file, _parse_cas)
        self._lists: Final = _Bundle(settings.names.crl, settings.crl_file, _parse_lists)
        pair = _checked_pair(settings) if settings.cert_file else None
        self._cas.read(monotonic())
        self._lists.read(monotonic())
        self._built_from: object = None
        self._loaded = self._build(pair)
        self._reload_at_pinned = MAX_PINNED
        self._reload_at_s = math.inf
        self.reloads = 0
        self.reload_failures = 0
        """Changed files that could not be used."""
        self.problem = ""
        """Why the files on disk are not the ones in use, as of the last call of `current`. Empty if they are."""

    @property
    def loaded(self) -> Loaded:
        """The files in use, without checking for changes."""
        return self._loaded

    def current(self) -> Loaded:
        """The files in use, reloaded if they have changed. Costs one `stat` per file."""
        if self._is_due(_signature(self.settings)):
            with self._lock:
                signature, now = _signature(self.settings), monotonic()
                if self._is_due(signature):
                    failures = self._reload(now)
                    self.problem = failures[0].text if failures else ""
                    self._reload_at_pinned = len(self._loaded.trust.pinned) + MAX_PINNED
                    retry_at_s = now + SETTLE_S if failures else math.inf  # a read error may pass without a change
                    self._reload_at_s = min([retry_at_s, *self._cas.missing.values(), *self._lists.missing.values()])
                    if signature != self._signature:
                        self._report(failures)
                    self._signature = signature
        return self._loaded

    def _is_due(self, signature: object) -> bool:
        is_full = len(self._loaded.trust.pinned) >= self._reload_at_pinned
        return signature != self._signature or is_full or monotonic() >= self._reload_at_s

    def _reload(self, now: float) -> list[TlsFilesError]:
        """Load each file that can be used: a broken key file must not hold up a revocation."""
        failures: list[TlsFilesError] = []
        for bundle in (self._cas, self._lists):
            try:
                bundle.read(now)
            except TlsFilesError as failure:
                failures.append(failure)
        is_stale = self._content() != self._built_from or len(self._loaded.trust.pinned) >= self._reload_at_pinned
        old = self._loaded.pair
        try:
            pair = None if old is None else _checked_pair(self.settings, old)
            if is_stale or pair is not old:
                self._loaded = self._build(pair)
        except TlsFilesError as failure:
            failures.append(failure)
            if is_stale:
                with suppress(TlsFilesError):
                    self._loaded = self._build(old, is_on_disk=False)
        return failures

    def _content(self) -> object:
        return tuple(self._cas.entries), set(self._cas.missing), self._lists.in_force

    def _build(self, pair: OwnPair | None, *, is_on_disk: bool = True) -> Loaded:
        settings, cas = self.settings, tuple(self._cas.entries)
        context = self._make_context(settings)
        if pair is not None:
            _present(context, settings, pair, is_on_disk)
        if cas and context.verify_mode != ssl.CERT_NONE:
            context.load_verify_locations(cadata=b"".join(cas))
        revoked = Revoked(self._lists.in_force)
        trust = Trust(context, revoked)
        validity, serial = None, None
        if pair is not None and pair.certificate is not None:
            _warn_about_differences(settings, pair, trust)
            validity, serial = validity_of(pair.certificate), pair.certificate.serial_number
        kept_cas = frozenset((*cas, *self._cas.missing))
        due_s = _next_update_s(self._lists.entries)
        self._built_from = self._content()
        return Loaded(
            context,
            trust,
            pair,
            cas,
            kept_cas,
            Authorities(list(kept_cas)),
            revoked,
            validity,
            serial,
            needed_cas(cas, pair.cert if pair is not None else b""),
            due_s,
        )

    def _report(self, failures: Sequence[TlsFilesError]) -> None:
        for failure in failures:
            fields = {"problem": failure.text, "hint": failure.hint}
            _log.error("failed to reload TLS files; keeping the previous ones", extra={"kv": fields})
        if failures:
            self.reload_failures += 1
            return
        self.reloads += 1
        fields = {"files": ",".join(self.settings.files)}
        if self._loaded.serial is not None:
            fields["serial"] = f"{self._loaded.serial:x}"
        _log.info("reloaded TLS files", extra={"kv": fields})


def server_tls(settings: TlsSettings) -> Tls:
    """Raises TlsFilesError."""
    return Tls(settings, _server_context)


def client_tls(settings: TlsSettings) -> Tls:
    """Raises TlsFilesError."""
    return Tls(settings, _client_context)


def _signature(settings: TlsSettings) -> tuple[tuple[int, int, int] | None, ...]:
    return tuple(_file_signature(path) for path in settings.files)


def _file_signature(path: str) -> tuple[int, int, int] | None:
    try:
        status = os.stat(path)
    except OSError:
        return None
    return status.st_ino, status.st_size, status.st_ctime_ns  # unlike mtime, ctime also changes with permissions


# --- contexts ---------------------------------------------------------------------------------------------------------


def _next_update_s(lists: Sequence[RevocationList]) -> float | None:
    """The earliest among the CAs. A CA's newer list supersedes an older one that is still in the file."""
    dated = sorted((each.next_update_s, each.issuer) for each in lists if each.next_update_s is not None)
    return min({name: due_s for due_s, name in dated}.values(), default=None)


def _server_context(settings: TlsSettings) -> ssl.SSLContext:
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    _set_up(context, settings)
    # No session tickets: a resumed session would skip the check of certificates. Clients stay connected for hours, so
    # full handshakes are cheap enough.
    context.options |= ssl.OP_NO_TICKET | ssl.OP_CIPHER_SERVER_PREFERENCE
    context.num_tickets = 0
    if settings.wants_client_cert:
        context.verify_mode = ssl.CERT_REQUIRED
        if not settings.ca_file:
            context.load_default_certs(ssl.Purpose.CLIENT_AUTH)
    return context


def _client_context(settings: TlsSettings) -> ssl.SSLContext:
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


def _present(context: ssl.SSLContext, settings: TlsSettings, pair: OwnPair, is_on_disk: bool) -> None:
    """Give the context our certificate and key. `ssl` takes them only from files."""
    try:
        if is_on_disk:
            context.load_cert_chain(settings.cert_file, settings.key_file)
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


def reason_of(failure: Exception) -> str:
    """OpenSSL's reason, without the location in its source code."""
    if isinstance(failure, ssl.SSLCertVerificationError):
        return failure.verify_message
    if isinstance(failure, ssl.SSLError) and failure.reason:
        return failure.reason.lower().replace("_", " ")
    if isinstance(failure, OSError) and failure.strerror:
        return failure.strerror
    return str(failure) or type(failure).__name__


# --- files ------------------------------------------------------------------------------------------------------------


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


def _checked_pair(settings: TlsSettings, known: OwnPair | None = None) -> OwnPair:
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
    if key.public_key().public_bytes(*form) != certificate.public_key().public_bytes(*form):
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


def _warn_about_differences(settings: TlsSettings, pair: OwnPair, trust: Trust) -> None:
    """Only a warning, because Go's clients accept the certificate. Assumes that peers have the same CA file."""
    for usage in settings.usages:
        with suppress(*UNREADABLE):
            if why := difference(parse_pem(pair.cert), trust.authorities, usage):
                fields = {"flag": settings.names.cert, "file": settings.cert_file, "usage": usage, "problem": why}
                _log.warning(
                    "certificate fails OpenSSL's checks; peers and clients may reject it", extra={"kv": fields}
                )


def _parse_cas(file: str, raw: bytes) -> list[bytes]:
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


def _parse_lists(file: str, raw: bytes) -> list[RevocationList]:
    hint = "It must contain one or more complete CRLs in PEM or DER form"
    try:
        lists = parse_lists(raw)
    except UNREADABLE as failure:
        raise TlsFilesError(f"{file} cannot be used: {failure}", hint) from failure
    if not lists:
        raise TlsFilesError(f"{file} contains no revocation list", hint)
    return lists
