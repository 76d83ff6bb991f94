"""Makes an SSL context accept certificates whose CA OpenSSL overlooks, and explain other rejections (see `chains`).

OpenSSL verifies every handshake, and Python cannot override its verdict. But Python's message callback shows the peer's
certificates just before. If a trusted CA signed the leaf and OpenSSL would not find that CA, the leaf is *pinned*:
added to the trusted certificates, for as long as the CA is valid. OpenSSL still checks its dates, usages, names and
key size, and that the peer has its key.

The callback is not public API. Without it nothing would be pinned, so a failure here can only reject.
"""

from __future__ import annotations

import math
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from contextvars import ContextVar
from typing import Any, Final

from raftkv.rpc.tls.chains import MAX_CHAIN, UNREADABLE, Authorities, difference, overlooked_issuer, parse
from raftkv.rpc.tls.revocation import Revoked

_HANDSHAKE: Final = 22
_CERTIFICATE: Final = 11
_OP_NO_RX_CERTIFICATE_COMPRESSION: Final = 1 << 33
_EXPIRED: Final = 10
_HOSTNAME_MISMATCH: Final = 62
_FIXES: Final = {
    47: "Name constraints also apply to the subject, and to a common name with a dot. Reissue it with permitted names",
    _HOSTNAME_MISMATCH: "A wildcard needs two labels after it, and matches no underscore. Reissue it with this name",
}
"""By OpenSSL's error code."""

_presented: Final[ContextVar[tuple[bytes, ...]]] = ContextVar("presented", default=())
"""The chain that the peer sent during the current call of `do_handshake`."""


_ESTABLISHED: Final = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
"""The context of connections after their handshake. It has no callback, which would run for every record. It requires
certificates, or else `getpeercert` would return none."""

_Connection = ssl.SSLObject | ssl.SSLSocket


class Trust:
    """Takes part in the handshakes of a context whose CAs are loaded."""

    def __init__(self, context: ssl.SSLContext, revoked: Revoked) -> None:
        self._context: Final = context
        self._revoked: Final = revoked
        self.authorities: Final = Authorities(context.get_ca_certs(binary_form=True))
        self.pinned: Final[dict[bytes, float]] = {}
        """The Unix time at which the CA of each pinned certificate expires."""
        if context.verify_mode == ssl.CERT_NONE:
            return
        context.sslobject_class = self._extended(context.sslobject_class)
        context.sslsocket_class = self._extended(context.sslsocket_class)
        context._msg_callback = self._on_message  # type: ignore[attr-defined]  # noqa: SLF001
        if ssl.OPENSSL_VERSION_INFO >= (3, 2):
            context.options |= _OP_NO_RX_CERTIFICATE_COMPRESSION

    def _extended(self, base: Any) -> Any:
        """Not derived at import, because gevent may replace the classes of `ssl` later."""

        def do_handshake(connection: _Connection, *args: Any, **kwargs: Any) -> None:
            with self._verifying(connection):
                base.do_handshake(connection, *args, **kwargs)

        return type(base.__name__, (base,), {"do_handshake": do_handshake})

    @contextmanager
    def _verifying(self, connection: _Connection) -> Iterator[None]:
        token = _presented.set(())
        try:
            yield
        except ssl.SSLCertVerificationError as failure:
            with suppress(*UNREADABLE):
                if why := _explain(failure.verify_code, connection, self.authorities):
                    failure.verify_message = f"{failure.verify_message.rstrip('.')}: {why}"
            raise
        finally:
            _presented.reset(token)
        if self.pinned and self.pinned.get(connection.getpeercert(True) or b"", math.inf) <= time.time():
            expired = ssl.SSLCertVerificationError(ssl.SSL_ERROR_SSL, "certificate has expired")
            expired.verify_code, expired.verify_message = _EXPIRED, expired.args[1]
            raise expired
        connection.context = _ESTABLISHED

    def _on_message(self, _owner: object, direction: str, version: int, content: int, kind: int, data: bytes) -> None:
        if kind != _CERTIFICATE or content != _HANDSHAKE or direction != "read":
            return
        chain = _certificates_in(data, version)
        _presented.set(chain)
        if chain:
            with suppress(ssl.SSLError, *UNREADABLE):
                self._pin(chain[0])

    def _pin(self, leaf: bytes) -> None:
        issuer = overlooked_issuer(parse(leaf), self.authorities, self._revoked)
        if issuer is not None:
            self.pinned[leaf] = issuer.not_valid_after_utc.timestamp()
            self._context.load_verify_locations(cadata=leaf)


def _explain(code: int, connection: _Connection, authorities: Authorities) -> str | None:
    chain = _presented.get()
    if not chain:
        return None
    if code == _HOSTNAME_MISMATCH:
        wildcard = "*." + (connection.server_hostname or "").partition(".")[2]
        return _FIXES[code] if bytes([0x82, len(wildcard)]) + wildcard.encode() in chain[0] else None  # a dNSName
    usage = "clientAuth" if connection.server_side else "serverAuth"
    return _FIXES.get(code) or difference([parse(each) for each in chain], authorities, usage)


def _certificates_in(message: bytes, version: int) -> tuple[bytes, ...]:
    """Splits a Certificate message (RFC 8446, 4.4.2; RFC 5246, 7.4.2). OpenSSL rejects a malformed one afterwards."""
    is_tls13 = version == ssl.TLSVersion.TLSv1_3
    at = 4  # type and length

    def field(length_bytes: int) -> bytes:
        nonlocal at
        start = at + length_bytes
        at = start + int.from_bytes(message[at:start], "big")
        return message[start:at]

    if is_tls13:
        field(1)  # request context
    at += 3  # length of the list
    chain: list[bytes] = []
    while at < len(message) and len(chain) < MAX_CHAIN:
        chain.append(field(3))
        if is_tls13:
            field(2)  # extensions
    return tuple(chain)
