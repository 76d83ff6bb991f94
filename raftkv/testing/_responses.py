"""Drops the responses to a program's writes, in the proxy process.

Dropping all bytes from the member would not do: a new connection could not finish its handshakes or log in, and a
program could not read before it writes, so no write would be sent. A connection therefore works until a write has
been sent on it. To see that, the proxy terminates TLS, and makes its own TLS connection to the member.
"""

from __future__ import annotations

import asyncio
import socket
import ssl
from contextlib import closing, suppress
from typing import Final

from raftkv.rpc.http2.frames import Http2Error
from raftkv.system.launcher.ports import HOST
from raftkv.testing._writes import WriteDetector

_CHUNK_BYTES: Final = 1 << 18
_PROTOCOLS: Final = ("h2", "http/1.1")

Stream = tuple[asyncio.StreamReader, asyncio.StreamWriter]


class ProxyTls:
    """Presents the members' certificate to programs, and the clients' certificate to members."""

    def __init__(self, ca: str, server: list[str], client: list[str], is_mutual: bool) -> None:
        """`server` and `client` are the paths of a certificate and its key."""
        self.to_program: Final = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=ca)
        self.to_program.load_cert_chain(server[0], server[1])
        self.to_program.set_alpn_protocols(_PROTOCOLS)
        if is_mutual:
            self.to_program.verify_mode = ssl.CERT_REQUIRED
        self.to_member: Final = {protocol: ssl.create_default_context(cafile=ca) for protocol in (*_PROTOCOLS, None)}
        """By the protocol that the program has negotiated."""
        for protocol, context in self.to_member.items():
            context.load_cert_chain(client[0], client[1])
            context.set_alpn_protocols([protocol] if protocol else [])


class ResponseDropper:
    """The last stage of a route to one member's client port."""

    def __init__(self, port: int, tls: ProxyTls | None) -> None:
        self._port, self._tls = port, tls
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
        member = await asyncio.to_thread(socket.create_connection, (HOST, self._port))
        outer, inner = socket.socketpair()
        relay = asyncio.create_task(self._relay(inner, member))
        self._relays.add(relay)
        relay.add_done_callback(self._relays.discard)
        return await asyncio.open_connection(sock=outer)

    async def _relay(self, program_socket: socket.socket, member_socket: socket.socket) -> None:
        try:
            from_program, program = await _accept(program_socket, self._tls.to_program if self._tls else None)
        except OSError:
            member_socket.close()
            return
        with closing(program), suppress(OSError):
            session = program.get_extra_info("ssl_object")
            context = self._tls.to_member[session.selected_alpn_protocol()] if self._tls else None
            from_member, member = await asyncio.open_connection(
                sock=member_socket, ssl=context, server_hostname=HOST if context else None
            )
            await asyncio.gather(self._requests(from_program, member, program), self._responses(from_member, program))
        self._muted.discard(program)

    async def _requests(
        self, source: asyncio.StreamReader, member: asyncio.StreamWriter, program: asyncio.StreamWriter
    ) -> None:
        writes = WriteDetector()
        with closing(member), suppress(OSError, Http2Error):
            while data := await source.read(_CHUNK_BYTES):
                if writes.completes_write(data) and self._is_dropping:
                    self._muted.add(program)
                member.write(data)
                await member.drain()

    async def _responses(self, source: asyncio.StreamReader, program: asyncio.StreamWriter) -> None:
        with closing(program), suppress(OSError):
            while data := await source.read(_CHUNK_BYTES):
                if program not in self._muted:
                    program.write(data)
                    await program.drain()


async def _accept(connection: socket.socket, context: ssl.SSLContext | None) -> Stream:
    """Like `asyncio.open_connection`, for the server's side of the TLS handshake."""
    loop = asyncio.get_running_loop()
    reader = asyncio.StreamReader()
    transport, protocol = await loop.connect_accepted_socket(
        lambda: asyncio.StreamReaderProtocol(reader), connection, ssl=context
    )
    return reader, asyncio.StreamWriter(transport, protocol, reader, loop)
