"""The TLS settings of a server or client, and the error for files that cannot be used."""

from __future__ import annotations

import ssl
from typing import NamedTuple

from raftkv.rpc.tls.names import ALPN_HTTP2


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
    """Empty: a client trusts the CAs of the operating system, and a server none."""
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
    is_peer: bool = False
    """Other members have the same CA file, so it must go on accepting our own certificate (see `renewal`)."""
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


def reason_of(failure: Exception) -> str:
    """OpenSSL's reason, without the location in its source code."""
    if isinstance(failure, ssl.SSLCertVerificationError):
        return failure.verify_message
    if isinstance(failure, ssl.SSLError) and failure.reason:
        return failure.reason.lower().replace("_", " ")
    if isinstance(failure, OSError) and failure.strerror:
        return failure.strerror
    return str(failure) or type(failure).__name__
