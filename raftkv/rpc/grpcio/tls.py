"""TLS for the grpcio server: the same files and the same checks as the native server, as far as grpcio allows.

Changed files are reloaded. grpcio has no hook after the handshake, so revoked certificates and disallowed names are
rejected on each call instead.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from functools import lru_cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.x509.oid import NameOID

from raftkv.rpc.tls.chains import UNREADABLE
from raftkv.rpc.tls.checks import Names, rejection

if TYPE_CHECKING:
    import grpc

    from raftkv.rpc.tls.contexts import Loaded, Tls

MAX_CACHED_CERTIFICATES: Final = 1024
"""Size of the cache of certificate checks. It is cleared when full."""


class GrpcioTls:
    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self._loaded = tls.loaded
        self._rejections: dict[bytes, str | None] = {}

    def credentials(self) -> grpc.ServerCredentials:
        import grpc

        first = self._configuration()
        return grpc.dynamic_ssl_server_credentials(first, self._on_handshake, self._tls.settings.wants_client_cert)

    def rejection(self, auth_context: Mapping[str, Sequence[bytes]]) -> str | None:
        """Why the client of a connection is rejected, or None. `auth_context` is grpcio's description of the
        connection."""
        settings, loaded = self._tls.settings, self._tls.current()
        if not (loaded.revoked or settings.allowed_hostnames or settings.allowed_cns):
            return None
        self._renew(loaded)
        pem = _pem(auth_context)
        if pem not in self._rejections:
            if len(self._rejections) >= MAX_CACHED_CERTIFICATES:
                self._rejections.clear()
            self._rejections[pem] = self._check(loaded, pem)
        return self._rejections[pem]

    def _check(self, loaded: Loaded, pem: bytes) -> str | None:
        if not pem:
            return None  # no client certificate is required
        try:
            certificate = x509.load_pem_x509_certificate(pem)
            names = _names_in(certificate)
        except UNREADABLE as failure:
            return f"the certificate cannot be read: {failure}"
        return rejection(self._tls.settings, loaded, names, [certificate.serial_number])

    def _renew(self, loaded: Loaded) -> bool:
        """Whether the files have changed. If so, clear the cached checks."""
        if loaded is self._loaded:
            return False
        self._loaded = loaded
        self._rejections.clear()
        return True

    def _on_handshake(self) -> grpc.ServerCertificateConfiguration | None:
        """The new configuration. None: it has not changed."""
        return self._configuration() if self._renew(self._tls.current()) else None

    def _configuration(self) -> grpc.ServerCertificateConfiguration:
        import grpc

        settings = self._tls.settings
        pair = Path(settings.key_file).read_bytes(), Path(settings.cert_file).read_bytes()
        ca = Path(settings.ca_file).read_bytes() if settings.ca_file else None
        return grpc.ssl_server_certificate_configuration([pair], ca)


def _pem(auth_context: Mapping[str, Sequence[bytes]]) -> bytes:
    return next(iter(auth_context.get("x509_pem_cert", ())), b"")


def common_name_in(auth_context: Mapping[str, Sequence[bytes]]) -> str | None:
    """The common name of the client's certificate. grpcio itself reports only the first of several."""
    pem = _pem(auth_context)
    return _common_name(pem) if pem else None


@lru_cache(MAX_CACHED_CERTIFICATES)
def _common_name(pem: bytes) -> str | None:
    try:
        return _last_common_name(x509.load_pem_x509_certificate(pem))
    except UNREADABLE:  # treat it as naming no user
        return None


def _last_common_name(certificate: x509.Certificate) -> str:
    """The last common name, as in the native server. Empty if there is none."""
    names = certificate.subject.get_attributes_for_oid(NameOID.COMMON_NAME)
    return str(names[-1].value) if names else ""


def _names_in(certificate: x509.Certificate) -> Names:
    try:
        names = certificate.extensions.get_extension_for_class(x509.SubjectAlternativeName).value
    except x509.ExtensionNotFound:
        return Names(_last_common_name(certificate), (), ())
    dns: Any = names.get_values_for_type(x509.DNSName)
    addresses: Any = names.get_values_for_type(x509.IPAddress)
    return Names(
        _last_common_name(certificate),
        tuple(each.lower() for each in dns),
        tuple(str(each) for each in addresses),
    )
