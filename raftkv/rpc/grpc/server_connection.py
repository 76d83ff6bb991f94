"""The server's side of an HTTP/2 connection: new streams, the limit on pings, keepalive, draining.

Decides whether a header block opens a gRPC call or an HTTP request, or is rejected, and when the connection may close.
Has no socket. `server_call` handles the messages of a call.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable
from typing import Final

from raftkv.observability.limit_hits import HITS, Limit
from raftkv.rpc.grpc.http_stream import HttpStream
from raftkv.rpc.grpc.server_call import ServerCall, ServerStream, TimedServerCall
from raftkv.rpc.grpc.server_context import CallHead, ConnectionInfo, ServerContext
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.connection import Http2Connection
from raftkv.rpc.http2.frames import ErrorCode, Http2Error
from raftkv.rpc.http2.headers import NO_TABLE, HeaderReader
from raftkv.scheduler import Flow

MAX_PING_STRIKES: Final = 2
IDLE_PING_MIN_S: Final = 7200.0
"""A client without a stream may not ping more often than this."""
DRAIN_ROUND_TRIP_S: Final = 1.0
"""How long to wait for the ping ACK, which shows that the client has read the first GOAWAY."""
MAX_SKIPPED_RANGES: Final = 64
"""How many ranges of skipped stream ids are tracked. When the oldest is evicted, HEADERS for such a stream get
STREAM_CLOSED instead of PROTOCOL_ERROR."""
STREAM_COST_BYTES: Final = 1024
"""Counted for each open stream in addition to its queue, once the connection has responses that it cannot send."""

_DRAIN_PING: Final = b"draining"


class ServerConnection(Http2Connection[ServerStream]):
    __slots__ = (
        "_accept_until",
        "_drain_started_at",
        "_header_cache",
        "_info",
        "_last_ping_at",
        "_make_call",
        "_max_streams",
        "_reader",
        "_skipped",
        "_strikes",
    )

    def __init__(
        self,
        context: ServerContext,
        peer: str,
        is_tls: bool,
        tls_common_name: str | None,
        wake: Callable[[], None],
        now: float,
        request_step: Callable[[], None] | None = None,
        flow: Flow | None = None,
    ) -> None:
        super().__init__(context.limits, context.stats, wake, now, request_step, flow)
        self._info = ConnectionInfo(context, peer, is_tls, tls_common_name)
        self._reader = HeaderReader(context.interpret, context.limits.max_header_list_bytes)
        self._header_cache: dict[bytes, tuple[CallHead, float | None]] = self._reader.cache
        self._skipped: deque[tuple[int, int]] = deque(maxlen=MAX_SKIPPED_RANGES)
        self._accept_until = frames.MAX_STREAM_ID
        """Last stream that we serve: the id in our last GOAWAY (section 6.8)."""
        self._drain_started_at: float | None = None
        self._make_call = TimedServerCall if context.stats.duration_bounds else ServerCall
        self._max_streams = context.limits.max_concurrent_streams
        self._strikes = 0
        self._last_ping_at = float("-inf")

    @property
    def finished(self) -> bool:
        """Nothing is left to do but close the transport."""
        if self.closing:
            return True
        leaving = self._accept_until < frames.MAX_STREAM_ID or self.peer_gone
        return leaving and not self.streams and self.outbox.is_empty

    @property
    def is_interrupted(self) -> bool:
        return not self.closing  # while it reads the last response, the client sends WINDOW_UPDATEs

    @property
    def idle_until(self) -> float:
        if self.is_waiting or self.peer_gone or self._drain_started_at is not None:
            return 0.0
        limits = self.limits
        pings = limits.keepalive_interval_s > 0 and limits.keepalive_timeout_s > 0
        return self.last_received_at + limits.keepalive_interval_s if pings else float("inf")

    def drain(self, now: float) -> None:
        """Start a graceful shutdown: tell the client to open no more streams, and finish its calls.

        This takes two GOAWAYs, because the client may open streams before it has read the first one (section 6.8).
        """
        if self._drain_started_at is not None or self.closing or self.closed:
            return
        self.now = self._drain_started_at = now
        self.outbox.control(frames.goaway(frames.MAX_STREAM_ID, ErrorCode.NO_ERROR, b"server is shutting down"))
        self.outbox.control(frames.ping(_DRAIN_PING, ack=False))

    def on_tick(self, now: float) -> None:
        super().on_tick(now)
        if self.closing or self.closed:
            return
        if self._drain_started_at is not None and now - self._drain_started_at >= DRAIN_ROUND_TRIP_S:
            self._stop_accepting()
        self._keep_alive(now, may_ping=self.limits.keepalive_timeout_s > 0)

    # --- server-specific hooks of Http2Connection

    def _announce(self) -> bytes:
        limits = self.limits
        self.outbox.control(
            frames.settings(
                {
                    frames.SETTINGS_MAX_CONCURRENT_STREAMS: limits.max_concurrent_streams,
                    frames.SETTINGS_INITIAL_WINDOW_SIZE: self.first_window_bytes,
                    frames.SETTINGS_MAX_FRAME_SIZE: frames.LARGEST_FRAME_BYTES,
                    frames.SETTINGS_MAX_HEADER_LIST_SIZE: limits.max_header_list_bytes,
                }
            )
        )
        return frames.PREFACE

    def _on_setting(self, key: int, value: int) -> None:
        if key == frames.SETTINGS_HEADER_TABLE_SIZE and value < frames.DEFAULT_TABLE_BYTES:
            # Our blocks use no table, but the client must be told that it is smaller (section 4.3.1).
            self.outbox.begin_next_block(NO_TABLE)

    def _on_header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        known = self._header_cache.get(block)
        if known is None:
            known = self._reader.read(block)
        if stream_id <= self.last_peer_stream:
            self._on_late_headers(stream_id, known[0], end_stream)
            return
        if not stream_id & 1:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "client opened an even stream")
        if stream_id > self._accept_until:
            return
        if stream_id > self.last_peer_stream + 2:
            self._skipped.append((self.last_peer_stream + 1, stream_id - 1))
        self.last_peer_stream = stream_id
        head, timeout_s = known
        if len(self.streams) >= self._max_streams or (self.outbox.queued_bytes and self._is_full()):
            self._flood_limits["stream errors"].hit(self.now)
            self.stats.streams_refused += 1
            HITS.add(Limit.STREAMS if len(self.streams) >= self._max_streams else Limit.UNREAD_BYTES)
            self.reset(stream_id, ErrorCode.REFUSED_STREAM)
        elif head.method is not None:
            call = self._make_call(self, self._info, stream_id, head)
            self.streams[stream_id] = call
            self._started_calls += 1
            head.stats.started += 1
            if timeout_s is not None:
                call.expire_at(self.now + timeout_s)
            if not head.fast:
                call.open()
            if end_stream:
                self._end_request(stream_id)
        else:
            self._open_other(stream_id, head, end_stream)

    def _open_other(self, stream_id: int, head: CallHead, end_stream: bool) -> None:
        """Handle a header block that does not start a served gRPC call."""
        if head.rejection is not None:
            call = ServerCall(self, self._info, stream_id, head)
            self.streams[stream_id] = call
            call.remote_closed = end_stream
            call.open()
        elif head.fields is not None:
            self.streams[stream_id] = HttpStream(self, self._info, stream_id, head.fields)
            if end_stream:
                self._end_request(stream_id)
        else:
            self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR)

    def _is_full(self) -> bool:
        """Too much is queued for a client that does not read. One response may exceed this limit, such as a large
        revision for a watch, and must not lock out other calls. So may a single budgeted one. Several of those are
        subject to it, because some may not have waited for the budget."""
        queued_bytes = self.outbox.unbudgeted_bytes
        if self.outbox.counted_streams > 1:
            queued_bytes += self.outbox.counted_bytes
        # With tiny responses, it is the waiting streams that use up memory.
        return queued_bytes + len(self.streams) * STREAM_COST_BYTES > self.limits.max_queued_bytes

    def _end_request(self, stream_id: int) -> None:
        """A header block with END_STREAM has ended the request."""
        stream = self.streams.get(stream_id)
        if stream is not None:
            stream.remote_closed = True
            stream.on_data(b"", True)

    def _on_late_headers(self, stream_id: int, head: CallHead, end_stream: bool) -> None:
        """A header block on a stream that was opened before: trailers, or an error (section 5.1)."""
        stream = self.streams.get(stream_id)
        if stream is not None:
            if stream.remote_closed:
                self.stream_error(stream_id, ErrorCode.STREAM_CLOSED)
            elif not end_stream or not head.is_trailers:
                self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR)
            else:
                self._end_request(stream_id)
        elif stream_id not in self._reset_by_us:
            if self._was_never_open(stream_id):
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "stream id lower than one already used")
            raise Http2Error(ErrorCode.STREAM_CLOSED, "HEADERS for a closed stream")

    def _on_stray(self, stream_id: int, half_closed: bool) -> None:
        if stream_id <= self._accept_until:
            super()._on_stray(stream_id, half_closed)

    def _was_never_open(self, stream_id: int) -> bool:
        return not stream_id & 1 or any(low <= stream_id <= high for low, high in self._skipped)

    def _is_idle(self, stream_id: int) -> bool:
        # Frames for streams that we did not accept after GOAWAY are not a client error.
        return not stream_id & 1 or self.last_peer_stream < stream_id <= self._accept_until

    def _on_ping(self, opaque: bytes) -> None:
        super()._on_ping(opaque)
        since_last_s = self.now - self._last_ping_at
        self._last_ping_at = self.now
        if self.outbox.take_payload_sent():
            self._strikes = 0  # grpc-go pings to measure the round trip while it receives data
            return
        if since_last_s < (self.limits.keepalive_min_time_s if self.streams else IDLE_PING_MIN_S):
            self._strikes += 1
            self.stats.ping_strikes += 1
            if self._strikes > MAX_PING_STRIKES:
                self.fail(ErrorCode.ENHANCE_YOUR_CALM, "too_many_pings")

    def _on_pong(self, opaque: bytes) -> None:
        if opaque == _DRAIN_PING and self._drain_started_at is not None:
            self._stop_accepting()

    def _stop_accepting(self) -> None:
        if self._accept_until == frames.MAX_STREAM_ID:
            self._accept_until = self.last_peer_stream
            self.outbox.control(frames.goaway(self.last_peer_stream, ErrorCode.NO_ERROR, b"server is shutting down"))
