"""The TLS contexts of a link that decrypts its connections. Only such a link imports this slow module."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Final

from raftkv.rpc.tls.contexts import client_tls, server_tls
from raftkv.rpc.tls.settings import FileNames, TlsSettings

_PROTOCOLS: Final = ("h2", "http/1.1")


class ProxyTls:
    """Presents a server certificate to programs, and a client certificate to members."""

    def __init__(self, ca: str, server: Sequence[str], client: Sequence[str], is_mutual: bool) -> None:
        """Loads the files. Raises TlsFilesError, which names them by the flags of `raftkv link serve`.

        `server` and `client` are the paths of a certificate and its key. Those of `client` may be empty.
        `is_mutual`: programs must present a certificate of `ca`.
        """
        as_server = TlsSettings(
            server[0], server[1], ca, wants_client_cert=is_mutual, alpn=_PROTOCOLS, names=FileNames(ca="--cacert")
        )
        as_client = TlsSettings(client[0], client[1], ca, names=FileNames("--cert", "--key", "--cacert"))
        self.to_program: Final = server_tls(as_server).loaded.context
        self.to_member: Final = {
            protocol: client_tls(as_client._replace(alpn=(protocol,) if protocol else ())).loaded.context
            for protocol in (*_PROTOCOLS, None)
        }
        """The contexts for connections to a member, by the protocol that the program has negotiated."""
