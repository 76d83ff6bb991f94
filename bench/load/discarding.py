"""A client for large responses: it counts their bytes and discards them.

An ordinary client copies a response several times until it is a message. For a list of 20 MB that takes longer than
the server needs to send it.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Callable, Sized
from typing import Final, TypeAlias, cast

import hpack

from raftkv.rpc.codes import Code
from raftkv.rpc.grpc.protocol import PREFIX, PREFIX_BYTES, percent_decode
from raftkv.rpc.http2 import frames

RECEIVE_BYTES: Final = 1 << 18
REFILL_BYTES: Final = 1 << 30
"""The flow-control window is replenished after this many bytes."""
_REQUEST_FIELDS: Final = (
    (b":method", b"POST"),
    (b":scheme", b"http"),
    (b":authority", b"bench"),
    (b"content-type", b"application/grpc"),
    (b"te", b"trailers"),
)

OnDone: TypeAlias = Callable[[object, Code, str, Sized], None]
"""Like the callback of a Channel, but the response only has a length."""


class DiscardingChannel(asyncio.BufferedProtocol):
    """One connection with one call at a time, without deadlines. Otherwise `unary` is that of a Channel."""

    _buffer: Final = bytearray(RECEIVE_BYTES)
    """Shared by all connections, because data is processed as soon as it is read."""

    def __init__(self) -> None:
        self.received_bytes = 0
        """The total size of all responses, including their gRPC prefix."""
        self._received_before = 0
        """Its value at the start of the current call."""
        self._on_done: OnDone = lambda _ctx, _code, _text, _response: None
        self._ctx: object = None
        self._transport: asyncio.Transport = cast(asyncio.Transport, None)
        self._encoder = hpack.Encoder()
        self._decoder = hpack.Decoder()
        self._stream_id = -1
        self._unacknowledged = 0
        """Received since the window of the connection was last filled."""
        self._rest = b""
        """An incomplete frame header, or an incomplete frame other than DATA."""
        self._skip = 0
        """Remaining bytes of the current DATA frame."""

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        self._transport = cast(asyncio.Transport, transport)
        sock: socket.socket = transport.get_extra_info("socket")
        sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        settings = {
            frames.SETTINGS_INITIAL_WINDOW_SIZE: frames.MAX_WINDOW,
            frames.SETTINGS_MAX_FRAME_SIZE: frames.LARGEST_FRAME_BYTES,
        }
        window = frames.window_update(0, frames.MAX_WINDOW - frames.DEFAULT_WINDOW)
        self._transport.write(frames.PREFACE + frames.settings(settings) + window)

    def unary(self, path: bytes, message: bytes, on_done: OnDone, ctx: object, _timeout_s: float | None) -> None:
        self._on_done, self._ctx = on_done, ctx
        self._received_before = self.received_bytes
        if self._transport.is_closing():
            asyncio.get_running_loop().call_soon(self._end, Code.UNAVAILABLE, "the connection is closed")
            return
        self._stream_id += 2
        block = self._encoder.encode(((b":path", path), *_REQUEST_FIELDS), huffman=False)
        head = frames.frame(frames.HEADERS, frames.END_HEADERS, self._stream_id, block)
        data = PREFIX.pack(0, len(message)) + message
        self._transport.write(head + frames.frame(frames.DATA, frames.END_STREAM, self._stream_id, data))

    def _end(self, code: Code, text: str) -> None:
        size = max(self.received_bytes - self._received_before - PREFIX_BYTES, 0)
        self._on_done(self._ctx, code, text, range(size))

    def get_buffer(self, sizehint: int) -> bytearray:
        return self._buffer

    def buffer_updated(self, nbytes: int) -> None:
        at = min(self._skip, nbytes)
        self._skip -= at
        data: bytes | bytearray = self._buffer
        end = nbytes
        if self._rest:
            data = self._rest + data[at:end]
            at, end = 0, len(data)
        while end - at >= frames.FRAME_HEADER_BYTES:
            word, flags, _ = frames.HEADER.unpack_from(data, at)
            size, kind = word >> 8, word & 0xFF
            start = at + frames.FRAME_HEADER_BYTES
            if kind == frames.DATA:
                self._count(size)
                at = min(start + size, end)
                self._skip = start + size - at
            elif start + size <= end:
                at = start + size
                self._on_frame(kind, flags, bytes(data[start:at]))
            else:
                break
        self._rest = bytes(data[at:end])

    def _count(self, size: int) -> None:
        self.received_bytes += size
        self._unacknowledged += size
        if self._unacknowledged >= REFILL_BYTES:
            self._transport.write(frames.window_update(0, self._unacknowledged))
            self._unacknowledged = 0

    def _on_frame(self, kind: int, flags: int, payload: bytes) -> None:
        if kind == frames.SETTINGS and not flags & frames.ACK:
            self._transport.write(frames.SETTINGS_ACK)
        elif kind == frames.PING and not flags & frames.ACK:
            self._transport.write(frames.ping(payload, ack=True))
        elif kind == frames.HEADERS:
            fields = dict(self._decoder.decode(payload, raw=True))
            if flags & frames.END_STREAM:
                text = percent_decode(fields.get(b"grpc-message", b""))
                self._end(Code(int(fields[b"grpc-status"])), text)
        elif kind == frames.RST_STREAM:
            self._end(Code.UNAVAILABLE, "the server has reset the stream")

    def connection_lost(self, exc: Exception | None) -> None:
        self._end(Code.UNAVAILABLE, f"connection lost: {exc}")

    def close(self) -> None:
        self._transport.abort()


async def connect_discarding(host: str, port: int, count: int) -> list[DiscardingChannel]:
    """Raises OSError."""
    loop = asyncio.get_running_loop()
    return [(await loop.create_connection(DiscardingChannel, host, port))[1] for _ in range(count)]
