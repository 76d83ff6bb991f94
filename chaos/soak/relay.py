"""A TCP relay between one client and its member, so that the client can vanish as if it had been killed."""

from __future__ import annotations

import asyncio
import socket
import struct
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from typing import Final

from chaos.harness.hosts import LOOPBACK

_NO_LINGER: Final = struct.pack("ii", 1, 0)
_CHUNK_BYTES: Final = 1 << 16


class Relay:
    """`spent` is set when the client has sent `budget_bytes`. The member gets no more, so that a connection can end in
    the middle of a handshake or a frame."""

    def __init__(self, endpoint: str, budget_bytes: int) -> None:
        self._host, _, self._port = endpoint.rpartition(":")
        self._left_bytes = budget_bytes
        self._writers: list[asyncio.StreamWriter] = []
        self._is_cut = False
        self.spent: Final = asyncio.Event()

    @asynccontextmanager
    async def listening(self) -> AsyncIterator[str]:
        """Yields the address for the client."""
        server = await asyncio.start_server(self._serve, LOOPBACK, 0)
        try:
            yield f"{LOOPBACK}:{server.sockets[0].getsockname()[1]}"
        finally:
            server.close()
            self.cut(reset=False)

    def cut(self, *, reset: bool) -> None:
        """Ends all connections, with RST or with FIN, and relays no new ones."""
        self._is_cut = True
        while self._writers:
            writer = self._writers.pop()
            if reset and not writer.is_closing():
                writer.get_extra_info("socket").setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
            writer.transport.abort()

    async def _serve(self, from_client: asyncio.StreamReader, to_client: asyncio.StreamWriter) -> None:
        try:
            from_member, to_member = await asyncio.open_connection(self._host, int(self._port))
        except OSError:
            to_client.transport.abort()
            return
        self._writers += (to_client, to_member)
        if self._is_cut:
            self.cut(reset=True)
            return
        await asyncio.gather(
            self._copy(from_client, to_member, is_limited=True), self._copy(from_member, to_client, is_limited=False)
        )

    async def _copy(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, *, is_limited: bool) -> None:
        with suppress(OSError):
            while (data := await reader.read(_CHUNK_BYTES)) and not writer.is_closing():
                if is_limited:
                    data = data[: self._left_bytes]
                    self._left_bytes -= len(data)
                    if not self._left_bytes:
                        self.spent.set()
                writer.write(data)
                await writer.drain()
        writer.close()
