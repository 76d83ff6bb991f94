"""The client's side of an HTTP/2 connection: opens streams within the server's limit, pings, and obeys GOAWAY.

Has no socket and never reconnects: the channel does that.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from raftkv.rpc.causes import not_sent
from raftkv.rpc.codes import Code
from raftkv.rpc.grpc.client_call import ClientCall, ResponseHead
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.connection import Http2Connection
from raftkv.rpc.http2.flood import FloodLimit
from raftkv.rpc.http2.frames import END_HEADERS, HEADER, HEADERS, ErrorCode, Http2Error
from raftkv.rpc.http2.headers import HeaderReader, HeaderWriter
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats

TEXT_CLOSING: Final = "grpc: the client connection is closing"

SERVER_PINGS_BURST: Final = 100_000
SERVER_PINGS_PER_S: Final = 20_000.0


class ClientConnection(Http2Connection[ClientCall]):
    __slots__ = (
        "_header_cache",
        "_next_stream_id",
        "_on_ready",
        "_reader",
        "max_streams",
        "writer",
    )

    def __init__(
        self,
        limits: Limits,
        stats: Stats,
        wake: Callable[[], None],
        on_ready: Callable[[], None],
        now: float,
    ) -> None:
        super().__init__(limits, stats, wake, now)
        # grpc-go's servers measure the round trip with a ping per burst of data: thousands a second on a fast network.
        self._flood_limits["pings"] = FloodLimit("pings", SERVER_PINGS_BURST, SERVER_PINGS_PER_S)
        self._on_ready = on_ready
        """Called when the server's first SETTINGS have arrived, and again when it changes how many streams it
        allows."""
        self._reader = HeaderReader(ResponseHead, limits.max_header_list_bytes)
        self._header_cache: dict[bytes, ResponseHead] = self._reader.cache
        self.writer = HeaderWriter()
        self._next_stream_id = 1
        self.max_streams: int = frames.MAX_STREAM_ID
        """How many open streams the server allows."""

    def _on_ping(self, opaque: bytes) -> None:
        self._flood_limits["pings"].hit(self.now)
        super()._on_ping(opaque)

    @property
    def usable(self) -> bool:
        """The connection accepts new calls, though perhaps only after others have finished."""
        return not (self.closing or self.closed or self.peer_gone or self._next_stream_id > frames.MAX_STREAM_ID)

    @property
    def has_capacity(self) -> bool:
        return len(self.streams) < self.max_streams

    @property
    def finished(self) -> bool:
        return self.closing or (not self.usable and not self.streams)

    def open(self, call: ClientCall, block: bytes) -> None:
        """Give the call a stream; send its head and the messages that it holds. The caller has checked
        `has_capacity`."""
        stream_id = self._next_stream_id
        self._next_stream_id = stream_id + 2
        self.streams[stream_id] = call
        if len(block) <= frames.DEFAULT_FRAME_BYTES:
            head = HEADER.pack(len(block) << 8 | HEADERS, END_HEADERS, stream_id) + block
        else:
            self.outbox.headers(stream_id, block, end_stream=False)
            head = b""
        call.attach(self, stream_id, head)

    def on_tick(self, now: float) -> None:
        """Ping an idle connection, but only while calls wait on it: servers count other pings as abuse."""
        super().on_tick(now)
        self._keep_alive(now, may_ping=bool(self.streams))

    def shut_down(self) -> None:
        """The channel is closing: fail its calls with CANCELLED and send GOAWAY."""
        for call in list(self.streams.values()):
            if call.id in self.streams:
                self.forget(call)
                call.fail_unsent(Code.CANCELLED, TEXT_CLOSING)
        self.fail(ErrorCode.NO_ERROR, "channel closed")

    # --- client-specific hooks of Http2Connection

    def _announce(self) -> bytes:
        limits = self.limits
        self.outbox.control(
            frames.PREFACE
            + frames.settings(
                {
                    frames.SETTINGS_ENABLE_PUSH: 0,
                    frames.SETTINGS_INITIAL_WINDOW_SIZE: limits.recv_window_bytes,
                    frames.SETTINGS_MAX_FRAME_SIZE: frames.LARGEST_FRAME_BYTES,
                    frames.SETTINGS_MAX_HEADER_LIST_SIZE: limits.max_header_list_bytes,
                }
            )
        )
        return b""

    def _on_first_settings(self) -> None:
        self._on_ready()

    def _on_header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        head = self._header_cache.get(block)
        if head is None:
            head = self._reader.read(block)
        call = self.streams.get(stream_id)
        if call is None:
            self._check_not_idle(stream_id)  # otherwise the response crossed our reset
        elif call.remote_closed:
            self.stream_error(stream_id, ErrorCode.STREAM_CLOSED)
        else:
            if end_stream:
                call.remote_closed = True
            call.on_head(head, end_stream)

    def _on_stray(self, stream_id: int, half_closed: bool) -> None:
        if half_closed:
            super()._on_stray(stream_id, half_closed)
        else:
            self._check_not_idle(stream_id)  # otherwise the response crossed our reset

    def _is_idle(self, stream_id: int) -> bool:
        # The server may not open streams (push is off), so an even id is always idle.
        return not stream_id & 1 or stream_id >= self._next_stream_id

    def _on_setting(self, key: int, value: int) -> None:
        if key == frames.SETTINGS_MAX_CONCURRENT_STREAMS:
            self.max_streams = value
            if self._settings_seen:
                self._on_ready()
        elif key == frames.SETTINGS_HEADER_TABLE_SIZE:
            self.writer.resize_table(value)
        elif key == frames.SETTINGS_ENABLE_PUSH and value:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "a server may not enable push")

    def _on_goaway(self, last_stream_id: int, code: int, debug: bytes) -> None:
        """The server has not processed calls beyond the last id, and will not."""
        for call in [call for stream_id, call in self.streams.items() if stream_id > last_stream_id]:
            self.forget(call)
            call.fail_unsent(Code.UNAVAILABLE, not_sent(debug.decode("utf-8", "replace")))
