"""TLS for the grpcio server: the same files and the same checks as the native server, as far as grpcio allows.

Changed files are reloaded. grpcio has no hook after the handshake, so revoked certificates and disallowed names are
rejected at a connection's first call instead. A connection that is not accepted, or no longer, is also closed: its
client would otherwise never present a renewed certificate.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Mapping, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING, Any, Final

from cryptography import x509
from cryptography.x509.oid import NameOID

from raftkv.rpc.grpcio.sockets import UNIX_PEER, Peer, connections, disconnect, parse_peer
from raftkv.rpc.tls.bundles import certificates_in
from raftkv.rpc.tls.chains import UNREADABLE
from raftkv.rpc.tls.checks import Names, chain_rejection, name_rejection

if TYPE_CHECKING:
    import grpc

    from raftkv.rpc.tls.contexts import Tls
    from raftkv.rpc.tls.loading import Loaded

_log = logging.getLogger(__name__)

MAX_CACHED_CERTIFICATES: Final = 1024
"""Size of the cache of common names. Also the number of new connections after which closed ones are forgotten."""
RECHECK_S: Final = 1.0

_Client = tuple[str, bytes]
"""grpcio's name for a connection's peer, and the chain that it sent, in PEM."""


class GrpcioTls:
    def __init__(self, tls: Tls) -> None:
        self._tls = tls
        self.listening: Final[set[int | str]] = set()
        """The ports and socket paths that use TLS."""
        self._checked = tls.loaded
        """The files against which open connections were last checked."""
        self._accepted: set[_Client] = set()
        self._rejected: set[Peer] = set()
        """Connections to close."""
        self._forget_at = MAX_CACHED_CERTIFICATES

    def credentials(self) -> grpc.ServerCredentials:
        """For one port: grpcio keeps a configuration for each."""
        import grpc

        in_use = self._tls.loaded

        def on_handshake() -> grpc.ServerCertificateConfiguration | None:
            nonlocal in_use
            before, in_use = in_use, self._tls.current()
            return None if in_use is before else _configuration(in_use)

        wants_cert = self._tls.settings.wants_client_cert
        return grpc.dynamic_ssl_server_credentials(_configuration(in_use), on_handshake, wants_cert)

    def rejection(self, peer: str, auth_context: Mapping[str, Sequence[bytes]]) -> str | None:
        """Why the client of a call is rejected, or None. The arguments are grpcio's description of the connection."""
        leaf = _pem(auth_context)
        client = peer, leaf + next(iter(auth_context.get("x509_pem_cert_chain", ())), b"")
        if not leaf or client in self._accepted:
            return None
        why = chain_rejection(self._tls.current(), certificates_in(client[1])) or self._check_names(leaf)
        if why is None:
            self._accepted.add(client)
        elif (address := parse_peer(peer)) != UNIX_PEER:
            self._rejected.add(address)
        return why

    async def watch(self) -> None:
        """Close the connections that are not accepted. Runs until it is cancelled."""
        while True:
            await asyncio.sleep(RECHECK_S)
            loaded = self._tls.current()
            if loaded is not self._checked or self._rejected or len(self._accepted) >= self._forget_at:
                try:
                    await self._recheck(loaded)
                except OSError as failure:
                    _log.error("failed to list connections, retrying", extra={"kv": {"error": str(failure)}})

    async def _recheck(self, loaded: Loaded) -> None:
        lost_cas = self._checked.kept_cas - loaded.kept_cas
        earlier = set(self._accepted)
        live = await asyncio.to_thread(connections, self.listening)
        peers = set(live.values())
        self._accepted -= {client for client in earlier if parse_peer(client[0]) not in peers}
        verdicts: dict[bytes, str | None] = {}
        # Connections may make their first call while this yields, so go on until all are covered.
        while loaded is not self._checked and (chains := {pem for _, pem in self._accepted} - verdicts.keys()):
            for pem in chains:
                verdicts[pem] = chain_rejection(loaded, certificates_in(pem), lost_cas)
                await asyncio.sleep(0)
        for client in [each for each in self._accepted if verdicts.get(each[1])]:
            self._accepted.remove(client)
            self._rejected.add(parse_peer(client[0]))
            fields = {"remote": parse_peer(client[0])[0], "reason": verdicts[client[1]]}
            _log.warning("closing connection whose certificate is no longer accepted", extra={"kv": fields})
        if lost_cas:  # the certificate of a connection without a call is unknown: a new handshake decides
            self._rejected |= peers - ({parse_peer(peer) for peer, _ in self._accepted} - {UNIX_PEER})
        for number, address in live.items():
            if address in self._rejected:
                disconnect(number, address, self.listening)
        self._rejected.clear()
        self._checked, self._forget_at = loaded, len(self._accepted) + MAX_CACHED_CERTIFICATES

    def _check_names(self, pem: bytes) -> str | None:
        settings = self._tls.settings
        if not (settings.allowed_hostnames or settings.allowed_cns):
            return None
        try:
            return name_rejection(settings, _names_in(x509.load_pem_x509_certificate(pem)))
        except UNREADABLE as failure:
            return f"the certificate cannot be read: {failure}"


def _configuration(loaded: Loaded) -> grpc.ServerCertificateConfiguration:
    """From the content that was checked: by now the files may be half written."""
    import grpc

    assert loaded.pair is not None, "a server has a certificate"
    cas = "".join(map(ssl.DER_cert_to_PEM_cert, loaded.cas)).encode()
    return grpc.ssl_server_certificate_configuration([(loaded.pair.key, loaded.pair.cert)], cas or None)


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
