"""Drops the responses to a program's writes.

Dropping all bytes from the member would not do: a new connection could not finish its handshakes or log in, and a
program could not read before it writes, so no write would be sent. A connection therefore works until a write has
been sent on it. To see that, the proxy terminates TLS, and makes its own TLS connection to the member.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import TYPE_CHECKING, Final

from raftkv.config.urls import Url
from raftkv.proxy.writes import WriteDetector
from raftkv.rpc.causes import Cause, cause_of
from raftkv.rpc.http2.frames import Http2Error

if TYPE_CHECKING:
    from raftkv.proxy.tls import ProxyTls

_CHUNK_BYTES: Final = 1 << 18
_TLS_HANDSHAKE: Final = b"\x16"
"""The first byte of a TLS connection."""

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class ResponseDropper:
    """The last stage of a route to one member's client port."""

    def __init__(self, target: Url, tls: ProxyTls | None, warn: Callable[[str], None]) -> None:
        self._target = target
        self._tls = tls if target.is_tls else None
        self._warn = warn
        self.sees_writes: Final = tls is not None or not target.is_tls
        """False if TLS passes through, for lack of a certificate. Then no response can be dropped."""
        self.dropped = 0
        """The number of writes that get no response."""
        self._is_dropping = False
        self._muted: set[asyncio.StreamWriter] = set()
        """The connections to programs that get no more data."""
        self._relays: set[asyncio.Task[None]] = set()

    def configure(self, is_dropping: bool) -> None:
        self._is_dropping = is_dropping
        if not is_dropping:
            for program in self._muted:
                program.transport.abort()  # with bytes missing, the connection cannot continue

    async def connect(self) -> Stream:
        """Open a connection to the member. Raises OSError before any handshake if the member is down."""
        try:
            if self._target.is_unix:
                from_member, member = await asyncio.open_unix_connection(self._target.path)
            else:
                from_member, member = await asyncio.open_connection(self._target.host, self._target.port)
        except OSError as failure:
            self._warn(f"cannot connect to {self._target}: {failure}. Check that the member is running")
            raise
        outer, inner = socket.socketpair()
        relay = asyncio.create_task(self._relay(inner, from_member, member))
        self._relays.add(relay)
        relay.add_done_callback(self._relays.discard)
        return await asyncio.open_connection(sock=outer)

    async def _relay(
        self,
        program_socket: socket.socket,
        from_member: asyncio.StreamReader,
        member: asyncio.StreamWriter,
    ) -> None:
        with closing(member), self._until_disconnected("a program"):
            from_program, program = await _accept(program_socket, self._tls.to_program if self._tls else None)
            with closing(program), self._until_disconnected(self._target):
                if self._tls:
                    context = self._tls.to_member[program.get_extra_info("ssl_object").selected_alpn_protocol()]
                    await member.start_tls(context, server_hostname=self._target.host or "localhost")
                await asyncio.gather(
                    self._requests(from_program, member, program), self._responses(from_member, program)
                )
            self._muted.discard(program)

    async def _requests(
        self, source: asyncio.StreamReader, member: asyncio.StreamWriter, program: asyncio.StreamWriter
    ) -> None:
        detector = WriteDetector()
        with closing(member), suppress(OSError, Http2Error):
            data = await source.read(_CHUNK_BYTES)
            if data.startswith(_TLS_HANDSHAKE) and not self._target.is_tls:
                # If this worked, its writes would go unnoticed and keep their responses.
                self._warn(f"rejected a TLS connection to {self._target}. If the member uses TLS, write https://")
                return
            while data:
                writes = detector.count_writes(data) if self.sees_writes else 0
                if writes and self._is_dropping:
                    self._muted.add(program)
                    self.dropped += writes
                member.write(data)
                await member.drain()
                data = await source.read(_CHUNK_BYTES)

    async def _responses(self, source: asyncio.StreamReader, program: asyncio.StreamWriter) -> None:
        with closing(program), self._until_disconnected(self._target):
            while data := await source.read(_CHUNK_BYTES):
                if program not in self._muted:
                    program.write(data)
                    await program.drain()

    @contextmanager
    def _until_disconnected(self, peer: Url | str) -> Iterator[None]:
        """Suppresses the errors of a connection, but warns if a certificate is the cause."""
        try:
            yield
        except OSError as failure:
            if cause_of(failure) is Cause.CERTIFICATE:
                self._warn(f"TLS with {peer} failed: {failure}. Check the certificates of both sides")


async def _accept(connection: socket.socket, context: ssl.SSLContext | None) -> Stream:
    """Like `asyncio.open_connection`, for the server's side of the TLS handshake."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    transport, protocol = await loop.connect_accepted_socket(
        lambda: asyncio.StreamReaderProtocol(reader), connection, ssl=context
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)
