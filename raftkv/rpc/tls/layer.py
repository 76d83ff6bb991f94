"""A transparent TLS layer between a socket's transport and its protocol.

    transport <-> TlsLayer <-> protocol

The layer is a protocol for the transport, and a transport for the protocol. It does the handshake, the records and the
closing, for servers and clients. The protocol learns of the connection only after the handshake and the checks of the
certificate (see `checks`). A layer that also accepts plain text inspects the first byte. If that is not TLS, it removes
itself and connects transport and protocol directly.
"""

from __future__ import annotations

import asyncio
import logging
import ssl
from collections.abc import Awaitable
from enum import Enum
from typing import Any, Final, Protocol, cast

from raftkv.rpc.addresses import host_of
from raftkv.rpc.causes import Cause, cause_of
from raftkv.rpc.resolver import running_resolver
from raftkv.rpc.tls.checks import check_peer, recheck_peer
from raftkv.rpc.tls.contexts import Tls
from raftkv.rpc.tls.settings import reason_of

_log = logging.getLogger(__name__)

RECHECK_S: Final = 1.0
"""Interval at which a client with `rechecks_servers` looks for changed files."""
RECORD_BYTES: Final = 16 * 1024
"""Largest payload of a TLS record."""
HANDSHAKE_RECORD: Final = 0x16
"""First byte of every TLS connection; no HTTP request and no HTTP/2 preface begins with it."""
MAX_EARLY_BYTES: Final = 256 * 1024
"""Bytes that a peer may send before it is accepted. If exceeded, it is disconnected. A certificate chain is far
smaller."""


class Owner(Protocol):
    """Receives the outcome of each handshake: exactly one of `on_secured`, `on_plain` and `on_handshake_failed`."""

    def on_layer(self, layer: TlsLayer) -> bool:
        """The transport is connected. False: close it, because there are too many or it is no longer needed."""

    def on_handshake_due(self, layer: TlsLayer) -> None:
        """Handshake bytes have arrived: call `do_handshake` now or soon. It takes about a millisecond of CPU."""

    def on_secured(self, layer: TlsLayer) -> None: ...

    def on_plain(self, layer: TlsLayer) -> None:
        """The connection is plain text, which is allowed here."""

    def on_handshake_failed(self, layer: TlsLayer, why: str) -> None:
        """The handshake failed, or the peer's certificate was rejected. The transport is closing."""


class _State(Enum):
    WAITING = "waiting"
    """Waiting for the transport, or for the first byte."""
    HANDSHAKE = "handshake"
    CHECKING = "checking"
    """The handshake is done, and the peer's certificate is being checked."""
    OPEN = "open"
    CLOSING = "closing"
    """We have shut down the TLS session. Queued output is still written."""
    CLOSED = "closed"


class TlsLayer(asyncio.Protocol):
    """`server_hostname`: for a client, the name or address that the server's certificate must have. None: we are the
    server.

    It is the inner protocol's transport, but not an `asyncio.Transport`: a compiled class has only one base."""

    __slots__ = (
        "_allow_plaintext",
        "_check",
        "_early_bytes",
        "_failure",
        "_incoming",
        "_inner",
        "_loaded",
        "_loop",
        "_outgoing",
        "_owner",
        "_server_hostname",
        "_session",
        "_state",
        "_tls",
        "_transport",
        "_unconfirmed",
        "cause",
        "is_half_done",
        "started_at",
        "was_dropped",
    )

    def __init__(
        self,
        loop: asyncio.AbstractEventLoop,
        owner: Owner,
        inner: asyncio.Protocol,
        tls: Tls,
        *,
        server_hostname: str | None = None,
        allow_plaintext: bool = False,
    ) -> None:
        self._loop = loop
        self.was_dropped = False
        """The other end closed the connection during the handshake, without an alert."""
        self.cause = Cause.TLS
        """Why the handshake has failed, if it has."""
        self._owner = owner
        self._inner = inner
        self._tls = tls
        self._loaded = tls.loaded
        self._server_hostname = server_hostname
        self._allow_plaintext = allow_plaintext
        self._state = _State.WAITING
        self._transport: asyncio.Transport = cast(asyncio.Transport, None)
        self._session: ssl.SSLObject = cast(ssl.SSLObject, None)
        """Created with the first byte, so that idle connections cost little."""
        self._incoming = ssl.MemoryBIO()
        self._outgoing = ssl.MemoryBIO()
        self._early_bytes = 0
        self._check: asyncio.Future[str | None] | None = None
        """A check of the certificate that waits for DNS."""
        self._failure: ssl.SSLError | None = None
        """Why an open connection failed."""
        self._unconfirmed: list[str] = []
        """Keys of the resolver's earlier results by which the peer was accepted."""
        self.started_at = loop.time()
        self.is_half_done = False
        """We have sent our first part of the handshake and wait for the peer's response."""

    # --- called by the transport

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        if not self._owner.on_layer(self):
            self._state = _State.CLOSED
            self._transport.abort()
        elif self._server_hostname is not None:
            try:
                self._begin()
            except ValueError as failure:  # `server_hostname` is not a valid name
                self._fail(str(failure))
            else:
                self.do_handshake()

    def data_received(self, data: bytes) -> None:
        if self._state is _State.OPEN:
            self._incoming.write(data)
            self._read()
        elif self._state not in (_State.CLOSING, _State.CLOSED):
            self._receive_early(data)

    def eof_received(self) -> None:
        """The transport closes itself, so there is nothing to do."""

    def connection_lost(self, exc: Exception | None) -> None:
        state = self._state
        if state in (_State.OPEN, _State.CLOSING):
            self._state = _State.CLOSED
            # The protocol refers to this layer, and a cycle would keep the session's buffers until a collection.
            inner, self._inner = self._inner, asyncio.Protocol()
            inner.connection_lost(self._failure or exc)
        elif state is not _State.CLOSED:
            self.was_dropped, self.cause = True, Cause.TLS_DROPPED
            self._fail("connection lost" if exc is None else str(exc))

    def pause_writing(self) -> None:
        if self._state is _State.OPEN:
            self._inner.pause_writing()

    def resume_writing(self) -> None:
        if self._state is _State.OPEN:
            self._inner.resume_writing()

    # --- called by the inner protocol

    def write(self, data: bytes | bytearray | memoryview) -> None:
        if self._state is not _State.OPEN:
            return
        try:
            self._session.write(data)
        except ssl.SSLError as failure:
            self._break(failure)
            return
        self._transport.write(self._outgoing.read())

    def writelines(self, parts: list[bytes | memoryview]) -> None:
        self.write(b"".join(parts))

    def close(self) -> None:
        """Shut down the TLS session, write queued output and close."""
        self._end_session()
        self._transport.close()

    def write_eof(self) -> None:
        """Like `close`, but closes only our side. What the peer still sends is ignored."""
        self._end_session()
        self._transport.write_eof()

    def _end_session(self) -> None:
        if self._state is _State.OPEN:
            try:
                self._session.unwrap()
            except ssl.SSLError:
                pass  # OpenSSL wants the peer's close_notify too, but we do not wait for it
            self._flush()
            self._state = _State.CLOSING

    def abort(self) -> None:
        self._transport.abort()

    def is_closing(self) -> bool:
        return self._transport.is_closing()

    def get_extra_info(self, name: str, default: Any = None) -> Any:
        if name == "ssl_object":
            return self._session
        if name == "peercert":
            return self._session.getpeercert()
        return self._transport.get_extra_info(name, default)

    def set_write_buffer_limits(self, high: int | None = None, low: int | None = None) -> None:
        self._transport.set_write_buffer_limits(high, low)

    def get_write_buffer_size(self) -> int:
        return self._transport.get_write_buffer_size()

    def pause_reading(self) -> None:
        self._transport.pause_reading()

    def resume_reading(self) -> None:
        self._transport.resume_reading()

    # --- called by the owner

    @property
    def is_silent(self) -> bool:
        """The peer has sent nothing. It may be a TCP health probe."""
        return not self._early_bytes

    def do_handshake(self) -> None:
        """Continue the handshake with the bytes received so far."""
        if self._state is not _State.HANDSHAKE:
            return
        try:
            self._session.do_handshake()
        except ssl.SSLWantReadError:
            self.is_half_done = bool(self._outgoing.pending) or self.is_half_done
            self._flush()
        except (ssl.SSLError, ValueError) as failure:
            self._flush()  # sends the TLS alert with the reason
            self.cause = cause_of(failure) if isinstance(failure, ssl.SSLError) else Cause.TLS
            self._fail(reason_of(failure))
        else:
            self._flush()
            self._state, self.cause = _State.CHECKING, Cause.CERTIFICATE
            self._check_certificate()

    def reject(self, why: str) -> None:
        """Close a connection that has not been accepted yet."""
        if self._state not in (_State.OPEN, _State.CLOSED):
            self._fail(why)

    @property
    def needs_recheck(self) -> bool:
        return self._state is _State.OPEN and (self._loaded is not self._tls.loaded or bool(self._unconfirmed))

    def recheck(self) -> str | None:
        """Why the peer of this open connection is no longer accepted, or None."""
        before, self._loaded = self._loaded, self._tls.loaded
        if self._unconfirmed:
            resolver = running_resolver()
            if not any(map(resolver.knows, self._unconfirmed)):
                return "the name in the certificate no longer resolves to this address"
            if any(resolver.knows(key) and not resolver.is_failing(key) for key in self._unconfirmed):
                self._unconfirmed.clear()
        return None if before is self._loaded else recheck_peer(before, self._loaded, self._session)

    # --- internal

    def _recheck_server(self) -> None:
        if self._state is not _State.OPEN:
            return
        self._tls.current()
        if why := self.recheck():
            fields = {"remote": self._server_hostname, "reason": why}
            _log.warning("closing connection whose certificate is no longer accepted", extra={"kv": fields})
            self.abort()
        else:
            self._loop.call_later(RECHECK_S, self._recheck_server)

    def _receive_early(self, data: bytes) -> None:
        if self._state is _State.WAITING:
            if self._allow_plaintext and data[0] != HANDSHAKE_RECORD:
                self._connect_directly(data)
                return
            self._begin()
        self._incoming.write(data)
        self._early_bytes += len(data)
        if self._early_bytes > MAX_EARLY_BYTES:
            self._fail("too much data before the handshake completed")
        elif self._state is _State.HANDSHAKE:
            self._owner.on_handshake_due(self)

    def _begin(self) -> None:
        """Start TLS with the current files. They may have changed since the last connection."""
        self._loaded = self._tls.current()
        name = self._server_hostname
        self._session = self._loaded.context.wrap_bio(
            self._incoming, self._outgoing, server_side=name is None, server_hostname=name or None
        )
        self._state = _State.HANDSHAKE

    def _connect_directly(self, data: bytes) -> None:
        self._state = _State.CLOSED
        self._owner.on_plain(self)
        self._transport.set_protocol(self._inner)
        self._inner.connection_made(self._transport)
        self._inner.data_received(data)

    def _check_certificate(self) -> None:
        rejection = check_peer(self._tls.settings, self._loaded, self._session, self._remote(), self._unconfirmed)
        if isinstance(rejection, Awaitable):
            self._check = asyncio.ensure_future(rejection, loop=self._loop)
            self._check.add_done_callback(self._on_checked)
        else:
            self._conclude(rejection)

    def _remote(self) -> str:
        return host_of(self._transport.get_extra_info("peername")) if self._server_hostname is None else ""

    def _on_checked(self, check: asyncio.Future[str | None]) -> None:
        if self._state is _State.CHECKING and not check.cancelled():
            failure = check.exception()
            self._conclude(check.result() if failure is None else str(failure))

    def _conclude(self, rejection: str | None) -> None:
        if rejection is not None:
            is_server = self._server_hostname is None
            self._fail(f"client certificate authentication failed: {rejection}" if is_server else rejection)
            return
        self._state = _State.OPEN
        if self._tls.settings.rechecks_servers:
            self._loop.call_later(RECHECK_S, self._recheck_server)
        self._owner.on_secured(self)
        self._inner.connection_made(cast("Any", self))
        if self._incoming.pending and not self._transport.is_closing():
            self._read()  # data that came together with the end of the handshake

    def _read(self) -> None:
        """Pass on all complete records in one call."""
        incoming, read = self._incoming, self._session.read
        parts: list[bytes] = []
        is_end, failure = False, None
        try:
            while incoming.pending and not is_end:
                part = read(RECORD_BYTES)
                if part:
                    parts.append(part)
                else:
                    is_end = True
        except ssl.SSLWantReadError:
            pass  # the last record is incomplete
        except ssl.SSLError as broken:
            failure = broken
        if parts:
            self._inner.data_received(parts[0] if len(parts) == 1 else b"".join(parts))
        if failure is not None:
            self._break(failure)
        elif is_end:
            self.close()
        else:
            self._flush()

    def _flush(self) -> None:
        if self._outgoing.pending:
            self._transport.write(self._outgoing.read())

    def _break(self, failure: ssl.SSLError) -> None:
        """The peer has sent an alert, or something that is not TLS."""
        self._failure = failure
        self._flush()
        self._transport.abort()

    def _fail(self, why: str) -> None:
        self._state = _State.CLOSED
        if self._check is not None:
            self._check.cancel()
        if self._transport is not None:  # if it is still connecting, `connection_made` will close it
            self._transport.close()
        self._owner.on_handshake_failed(self, why)
