"""A proxy for connections to a member, which can be cut or delayed.

A cut link forwards nothing and reports no error: new connections hang, and data on existing ones is held back. It is
delivered when the link is restored, as with TCP after a network outage.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable, Iterator
from contextlib import closing, contextmanager, suppress

_CHUNK_BYTES = 1 << 18
_MAX_DELAYED_CHUNKS = 256
_POLL_S = 0.05

Connect = Callable[[], Awaitable[tuple[asyncio.StreamReader, asyncio.StreamWriter]]]


class FaultyRoute:
    """Carries the connections that one member or program opens to a member."""

    def __init__(self) -> None:
        self._connected = asyncio.Event()
        self._connected.set()
        self._delay_s = 0.0
        self.waiting = 0
        """How many transfers are polling for the end of a fault. They notice it up to `_POLL_S` late."""

    def configure(self, is_cut: bool, delay_s: float = 0.0) -> None:
        (self._connected.clear if is_cut else self._connected.set)()
        self._delay_s = delay_s

    async def relay(
        self,
        connect: Connect,
        reader: asyncio.StreamReader,
        writer: asyncio.StreamWriter,
        on_data: Callable[[], None] = lambda: None,
    ) -> None:
        """Forwards an accepted connection until it is closed. Cancelling closes it, and discards what is held back.

        `on_data` is called wherever data passes a point at which a fault would hold it back.
        """
        with closing(writer), suppress(OSError):  # either end is gone
            # Reading on notices a dialer that gives up, whose sockets would pile up during a long partition.
            first = b""
            while not self._connected.is_set() and len(first) < _CHUNK_BYTES:
                with self._polling(), suppress(TimeoutError):
                    async with asyncio.timeout(_POLL_S):
                        first += await reader.read(_CHUNK_BYTES)
                if first:
                    on_data()
                if reader.at_eof():
                    return
            await self._connected.wait()
            peer_reader, peer_writer = await connect()
            with closing(peer_writer):
                peer_writer.write(first)
                await asyncio.gather(
                    self._forward(reader, peer_writer, on_data), self._forward(peer_reader, writer, on_data)
                )

    async def _forward(
        self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter, on_data: Callable[[], None]
    ) -> None:
        """Reads ahead, so that the delays of consecutive chunks overlap as they do on a long wire."""
        chunks: asyncio.Queue[tuple[float, bytes]] = asyncio.Queue(_MAX_DELAYED_CHUNKS)

        async def read() -> None:
            with suppress(OSError):
                while data := await reader.read(_CHUNK_BYTES):
                    on_data()
                    await self._connected.wait()
                    await chunks.put((time.monotonic(), data))
                    await writer.drain()
            await chunks.put((time.monotonic(), b""))

        reading = asyncio.create_task(read())
        try:
            while True:
                read_s, data = await chunks.get()
                while (left_s := read_s + self._delay_s - time.monotonic()) > 0:
                    with self._polling():
                        await asyncio.sleep(min(left_s, _POLL_S))
                if data:
                    on_data()  # a cut may have begun since it was read
                await self._connected.wait()
                if not data or writer.is_closing():
                    break
                writer.write(data)
        finally:
            reading.cancel()
            writer.close()

    @contextmanager
    def _polling(self) -> Iterator[None]:
        self.waiting += 1
        try:
            yield
        finally:
            self.waiting -= 1
