"""One HTTP/2 connection without a socket: bytes in, method calls and bytes out (RFC 9113).

Owns the frame loop, settings, the receive windows, the table of open streams, and the reaction to protocol violations:
GOAWAY and close for a connection error, RST_STREAM for a stream error. `receive_data` never raises, whatever the peer
sends. The server and client connections subclass it and define what a header block, a ping and a GOAWAY mean.

Knows nothing of gRPC or sockets, and reads no clock: callers pass the time as `now`.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Any, Final, Generic, TypeVar

from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.flood import FloodLimit
from raftkv.rpc.http2.frames import ErrorCode, Http2Error
from raftkv.rpc.http2.outbox import OutboundStream, Outbox
from raftkv.rpc.limits import Limits
from raftkv.rpc.request_budget import FIRST_WINDOW_BYTES
from raftkv.rpc.stats import Stats
from raftkv.scheduler import Flow

MAX_RECENT_RESETS: Final = 16_384
"""How many recently reset streams are tracked, so that late frames for them are ignored. When full, the older half is
evicted, and a late frame for such a stream gets STREAM_CLOSED."""
CONTINUATION_COST_BYTES: Final = 32
"""Counted for each frame of a header block in addition to its payload, so that empty frames reach the limit too."""

LARGE_DATA_BYTES: Final = 16 * 1024
"""The payload of larger DATA frames is passed on as a view of what was read, so that it is copied only once."""
KEEPALIVE_PING: Final = b"keepaliv"
STREAMS_PER_TOKEN: Final = 100
"""Changing the initial window touches every open stream, so this many streams count as one more SETTINGS frame."""


class Stream(OutboundStream):
    """One open stream. It leaves its connection's table when both sides have closed, or at a reset.

    A server's call, an HTTP exchange and a client's call derive from it. It knows nothing of messages.
    """

    __slots__ = ("connection", "local_closed", "outbox", "recv_window", "remote_closed")

    def __init__(self, connection: Http2Connection[Any], stream_id: int) -> None:
        outbox: Outbox = connection.outbox
        super().__init__(stream_id, outbox.initial_window)
        self.connection = connection
        self.outbox = outbox
        self.recv_window: int = connection.first_window_bytes
        self.local_closed = False
        self.remote_closed = False

    def has_capacity(self) -> bool:
        """False: the queue is above the high watermark, or the connection's queues are filling up. The sender must
        stop until `on_writable`."""
        limits, outbox = self.connection.limits, self.outbox
        is_congested = outbox.queued_bytes - outbox.counted_bytes > limits.max_queued_bytes // 4
        if self.queued_bytes < (1 if is_congested else limits.stream_high_bytes):
            return True
        self.throttled = True
        return False

    def accepts_more(self) -> bool:
        """False: the receiver is not keeping up, so its window is not reopened."""
        return True

    def on_end_sent(self) -> None:
        self.local_closed = True
        if self.remote_closed:
            self.connection.forget(self)

    def on_data(self, payload: bytes | memoryview, end_stream: bool) -> None:
        """DATA without padding. A view keeps more in memory than its own bytes: copy it, or use it soon.

        When `end_stream` is set, `remote_closed` is already true."""
        raise NotImplementedError

    def resume_data(self) -> None:
        """Continue with the DATA frame at which this stream made itself the connection's `interrupted`."""
        raise NotImplementedError

    def on_reset(self, code: int) -> None:
        """The peer reset the stream, or we did because the peer violated the protocol. It has already left the
        connection's table."""
        raise NotImplementedError

    def on_disconnect(self, text: str) -> None:
        """The connection is lost or aborted. The stream has already left its table."""
        raise NotImplementedError


S = TypeVar("S", bound=Stream)


class Http2Connection(Generic[S]):
    __slots__ = (
        "_announced",
        "_backlog",
        "_block",
        "_block_cost",
        "_block_flags",
        "_block_stream",
        "_flood_limits",
        "_incomplete_since",
        "_keepalive_sent_at",
        "_open_at_tick",
        "_opened_before",
        "_recv_full",
        "_recv_low",
        "_recv_window",
        "_reset_by_us",
        "_settings_acked",
        "_settings_seen",
        "_settings_sent_at",
        "_spare_resets",
        "_started_calls",
        "_tail",
        "closed",
        "closing",
        "first_window_bytes",
        "flow",
        "interrupted",
        "last_peer_stream",
        "last_received_at",
        "limits",
        "now",
        "outbox",
        "partial_bytes",
        "peer_gone",
        "stats",
        "stream_refill_bytes",
        "streams",
    )

    def __init__(
        self,
        limits: Limits,
        stats: Stats,
        wake: Callable[[], None],
        now: float,
        request_step: Callable[[], None] | None = None,
        flow: Flow | None = None,
    ) -> None:
        self.flow = flow
        """Parsing stops when this has used up its share of the event loop. None: never."""
        self._backlog = b""
        """Received but not parsed yet, for that reason."""
        self.interrupted: Stream | None = None
        """A stream that has stopped in the middle of a DATA frame, for that reason."""
        self.limits = limits
        self.stats = stats
        self.outbox = Outbox(wake, limits.stream_low_bytes, request_step)
        self.now = now
        """Loop time of the event being handled."""
        self.streams: dict[int, S] = {}
        """Open in either direction. Bounded by Limits.max_concurrent_streams and max_queued_bytes."""
        self.last_peer_stream = 0
        """Highest stream that the peer opened (never for a client)."""
        self.closing = False
        """We sent GOAWAY for an error: nothing more is parsed, the owner writes what is left and closes."""
        self.closed = False
        """The transport is closed."""
        self.peer_gone = False
        """The peer sent GOAWAY."""
        self.partial_bytes = 0
        """Incomplete messages and pending large requests of all streams. Bounded by Limits.max_partial_bytes."""
        self.last_received_at = now
        self.first_window_bytes: int = FIRST_WINDOW_BYTES if limits.request_budget_bytes else limits.recv_window_bytes
        self.stream_refill_bytes = self.first_window_bytes // 2
        # The connection's window can grow beyond the default, but not shrink below it (section 6.9.2).
        self._recv_full = max(limits.recv_window_bytes, frames.DEFAULT_WINDOW)
        self._recv_window = self._recv_full
        self._recv_low = self._recv_full // 2
        self._tail = b""
        """The start of an incomplete frame. Its size is bounded, because the frame length is checked first."""
        self._incomplete_since: float | None = None
        """When the frame or header block that is still incomplete started. None: everything received was complete."""
        self._block: list[bytes] | None = None
        """Fragments of an unfinished header block: no other frame may arrive before its end."""
        self._block_stream = 0
        self._block_flags = 0
        self._block_cost = 0
        self._reset_by_us: dict[int, None] = {}
        self._open_at_tick = 0
        """Number of open streams at the last `on_tick`."""
        self._opened_before = 0
        """`last_peer_stream` when the data being parsed arrived."""
        self._spare_resets = 0
        """Resets that may arrive before they count as a flood: see `on_tick`."""
        self._started_calls = 0
        """Calls that the peer has started since the last `on_tick`. A reset of each may cross our response."""
        self._settings_seen = False
        self._settings_acked = False
        self._settings_sent_at = now
        self._keepalive_sent_at: float | None = None
        """When the outstanding keepalive ping was sent."""
        self._flood_limits = {
            name: FloodLimit(name, limits.flood_burst, limits.flood_per_s)
            for name in ("resets", "settings", "empty frames", "pings", "ignored frames", "stream errors")
        }
        self._announced = self._announce()
        if self._recv_full > frames.DEFAULT_WINDOW:
            self.outbox.control(frames.window_update(0, self._recv_full - frames.DEFAULT_WINDOW))

    # --- called by the owner of the transport

    @property
    def has_backlog(self) -> bool:
        """Some input is not handled yet. Call `receive_data` without data until it is."""
        return not (self.closing or self.closed) and (bool(self._backlog) or self.interrupted is not None)

    def receive_data(self, data: bytes, now: float) -> None:
        """Handle what the transport read. Never raises: protocol errors result in GOAWAY or RST_STREAM."""
        if self.closing or self.closed:
            return
        self.now = self.last_received_at = now
        if data:
            self._opened_before = self.last_peer_stream
            self.stats.bytes_received += len(data)
        else:
            data, self._backlog = self._backlog, b""
        partial, block = self._tail, self._block
        at = 0
        try:
            if (stream := self.interrupted) is not None:
                self.interrupted = None
                stream.resume_data()
            elif partial:
                at = self._end_of_frame(data)
                self._tail = self._parse(partial + data[:at], 0)
            if self.interrupted is not None:
                self._backlog += data[at:]
            elif at < len(data) and not self.closing:
                self._tail = self._parse(data, at)
            if self.outbox.control_bytes > self.limits.max_control_bytes:
                raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, "peer does not read responses to control frames")
        except Http2Error as error:
            self.fail(error.code, error.text)
            return
        if not self._tail and self._block is None:
            self._incomplete_since = None
        elif self._incomplete_since is None or (
            # A different frame or block than before: the peer is making progress, so restart the timeout.
            len(self._tail) < len(partial) + len(data) and (self._block is None or self._block is not block)
        ):
            self._incomplete_since = now

    def take_output(self) -> bytes:
        """The bytes to write now; call it after each `wake` and after `resume`."""
        return b"".join(self.take_parts())

    def take_parts(self) -> list[bytes | memoryview]:
        """`take_output` for a transport's `writelines`: large parts are not joined."""
        parts = self.outbox.take()
        for part in parts:
            self.stats.bytes_sent += len(part)
        return parts

    def pause(self) -> None:
        """The transport's buffer is full: output waits in the streams' queues until `resume`."""
        self.outbox.pause()

    def resume(self) -> None:
        self.outbox.resume()

    def connection_lost(self) -> None:
        """The transport is closed: disconnect every open stream."""
        if self.closed:
            return
        self.closed = True
        self._disconnect_streams("connection lost")
        self.outbox.clear()

    def on_tick(self, now: float) -> None:
        """Called about once a second: disconnect a peer that leaves something incomplete for too long."""
        self.now = now
        # Long-lived calls may end together, because they time out or because we close them. The peer then resets each
        # of them.
        open_now = len(self.streams)
        self._spare_resets = max(open_now, self._open_at_tick)
        self._open_at_tick = open_now
        self._started_calls = 0
        timeout_s = self.limits.handshake_timeout_s
        if self.closing and now - self.last_received_at > timeout_s:
            self.outbox.abandon()  # a peer that does not read would keep the connection open
        if self.closing or self.closed:
            return
        waiting = not self._settings_acked and now - self._settings_sent_at > timeout_s
        # A client on a slow link needs longer for a large frame.
        frame_timeout_s = timeout_s * (1 + len(self._tail) // frames.DEFAULT_FRAME_BYTES)
        stuck = self._incomplete_since is not None and now - self._incomplete_since > frame_timeout_s
        if waiting or stuck:
            self.stats.handshake_timeouts += 1
            code = ErrorCode.SETTINGS_TIMEOUT if waiting and self._settings_seen else ErrorCode.ENHANCE_YOUR_CALM
            self.fail(code, "no SETTINGS acknowledgement" if waiting else "frame or header block incomplete")

    @property
    def is_waiting(self) -> bool:
        """It waits for something that has a time limit."""
        owes_input = not self._settings_acked or self._incomplete_since is not None
        return owes_input or self._keepalive_sent_at is not None or self.closing

    def _keep_alive(self, now: float, may_ping: bool) -> None:
        """Ping a peer that has been silent for a while, and disconnect it if it stays silent."""
        interval_s = self.limits.keepalive_interval_s
        if self.closing or self.closed or not interval_s:
            return
        if self._keepalive_sent_at is not None:
            if self.last_received_at >= self._keepalive_sent_at:
                self._keepalive_sent_at = None
            elif now - self._keepalive_sent_at >= self.limits.keepalive_timeout_s:
                self.stats.keepalive_timeouts += 1
                self.fail(ErrorCode.NO_ERROR, "keepalive ping timed out")
        elif may_ping and now - self.last_received_at >= interval_s:
            self._keepalive_sent_at = now
            self.outbox.control(frames.ping(KEEPALIVE_PING, ack=False))

    def fail(self, code: ErrorCode, text: str) -> None:
        """Abort the connection: send GOAWAY and disconnect every stream. The owner then closes the transport."""
        if self.closing or self.closed:
            return
        self.closing = True
        if code is ErrorCode.ENHANCE_YOUR_CALM:
            self.stats.floods += 1
        elif code is not ErrorCode.NO_ERROR:
            self.stats.protocol_errors += 1
        if code is not ErrorCode.NO_ERROR:
            fields = {"code": code.name, "reason": text}
            import logging  # slow to load, and a client that works does not need it

            logging.getLogger(__name__).info("closing HTTP/2 connection after protocol error", extra={"kv": fields})
        self.outbox.control(frames.goaway(self.last_peer_stream, code, text.encode()))
        self._disconnect_streams(f"connection closed: {text}")

    def _disconnect_streams(self, text: str) -> None:
        for stream in list(self.streams.values()):
            if stream.id in self.streams:
                self.forget(stream)
                stream.on_disconnect(text)

    # --- called by streams

    def forget(self, stream: Stream) -> None:
        """Both sides are closed, or the stream is reset."""
        if stream.queued_bytes or stream.in_ring:
            self.outbox.drop(stream)
        self.streams.pop(stream.id, None)

    def refill(self, stream: Stream, size_bytes: int = 0) -> None:
        """Open the stream's receive window to this size, by default its full one."""
        size_bytes = size_bytes or self.limits.recv_window_bytes
        self.outbox.control(frames.window_update(stream.id, size_bytes - stream.recv_window))
        stream.recv_window = size_bytes

    def reset(self, stream_id: int, code: int) -> None:
        """Send RST_STREAM and ignore late frames for the stream."""
        self.stats.streams_reset_by_us += 1
        self.outbox.control(frames.rst_stream(stream_id, code))
        memory = self._reset_by_us
        memory[stream_id] = None
        if len(memory) > MAX_RECENT_RESETS:
            for oldest in list(memory)[: MAX_RECENT_RESETS // 2]:
                del memory[oldest]

    def stream_error(self, stream_id: int, code: ErrorCode) -> None:
        """Handle a protocol violation that affects only one stream (section 5.4.2)."""
        self._flood_limits["stream errors"].hit(self.now)
        self.reset(stream_id, code)
        stream = self.streams.get(stream_id)
        if stream is not None:
            self.forget(stream)
            stream.on_reset(code)

    # --- hooks for the server and client connections

    def _announce(self) -> bytes:
        """Send our preface and SETTINGS; returns the preface that the peer must send first."""
        raise NotImplementedError

    def _on_header_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        raise NotImplementedError

    def _is_idle(self, stream_id: int) -> bool:
        """Neither side has opened the stream yet (section 5.1)."""
        raise NotImplementedError

    def _on_ping(self, opaque: bytes) -> None:
        self.outbox.control(frames.ping(opaque, ack=True))

    def _on_pong(self, opaque: bytes) -> None:
        """A keepalive ping needs nothing here: any received byte is a sign of life."""

    def _on_goaway(self, last_stream_id: int, code: int, debug: bytes) -> None:
        """A server needs nothing here: the client opens no more streams, and its calls are still served."""

    def _on_first_settings(self) -> None:
        """The peer's first SETTINGS have been applied."""

    def _on_setting(self, key: int, value: int) -> None:
        """A setting that concerns only a client or only a server."""

    # --- the frame loop

    def _end_of_frame(self, data: bytes) -> int:
        """The offset in `data` at which the frame in `_tail` ends. Only that part of `data` is copied."""
        size = len(self._tail)
        head = self._tail if size >= 9 else self._tail + data[: 9 - size]
        if self._announced or len(head) < 9:
            return len(data)
        word, _, _ = frames.HEADER.unpack_from(head)
        return min(9 + (word >> 8) - size, len(data))

    def _parse(self, data: bytes, pos: int) -> bytes:
        """Handle each whole frame from `pos` on; returns the rest."""
        end = len(data)
        if self._announced:
            preface = self._announced
            if not preface.startswith(data[: len(preface)]):
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "bad connection preface")
            if end < len(preface):
                return data
            self._announced = b""
            pos = len(preface)
        unpack = frames.HEADER.unpack_from
        handlers, flow = _HANDLERS, self.flow
        while end - pos >= 9:
            word, flags, stream_id = unpack(data, pos)
            length = word >> 8
            if length > 65536:  # LARGEST_FRAME_BYTES
                raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "frame larger than SETTINGS_MAX_FRAME_SIZE")
            start = pos + 9
            pos = start + length
            if pos > end:
                return data[start - 9 :]
            frame_type = word & 0xFF
            stream_id &= 0x7FFFFFFF
            if self._block is not None and (frame_type != 9 or stream_id != self._block_stream):
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "header block interrupted")
            if frame_type == 0 and length >= LARGE_DATA_BYTES:
                self._on_data(flags, stream_id, memoryview(data)[start:pos])
            elif frame_type < 10:
                handlers[frame_type](self, flags, stream_id, data[start:pos])
            else:
                self._require_settings()
                self._flood_limits["ignored frames"].hit(self.now)
            if self.closing:
                return b""
            if flow is not None and flow.is_exhausted():
                self._backlog = data[pos:]
                return b""
        return data[pos:]

    def _require_settings(self) -> None:
        if not self._settings_seen:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "first frame is not SETTINGS")

    def _on_data(self, flags: int, stream_id: int, payload: bytes | memoryview) -> None:
        size = len(payload)
        self._recv_window -= size
        if self._recv_window < self._recv_low:
            self._refill_connection()
        stream = self.streams.get(stream_id)
        if stream is None or stream.remote_closed:
            self._on_stray(stream_id, stream is not None)
            return
        stream.recv_window -= size
        if stream.recv_window < 0:
            self.stream_error(stream_id, ErrorCode.FLOW_CONTROL_ERROR)
            return
        if flags & 8:
            payload = frames.strip_padding(frames.PADDED, payload)
        if flags & 1:
            stream.remote_closed = True
            stream.on_data(payload, True)
            return
        if not payload:
            self._flood_limits["empty frames"].hit(self.now)
        stream.on_data(payload, False)
        if stream.recv_window < self.stream_refill_bytes and stream_id in self.streams and stream.accepts_more():
            self.refill(stream)

    def _refill_connection(self) -> None:
        """Reopen the connection's window immediately. Messages are bounded individually and in total, so withholding it
        could only deadlock two half-received messages."""
        if self._recv_window < 0:
            raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "connection window exceeded")
        self.outbox.control(frames.window_update(0, self._recv_full - self._recv_window))
        self._recv_window = self._recv_full

    def _on_stray(self, stream_id: int, half_closed: bool) -> None:
        """DATA for a stream on which the peer may not send any more (section 5.1)."""
        if stream_id in self._reset_by_us:
            return
        if not half_closed:
            self._check_not_idle(stream_id)
        self.stream_error(stream_id, ErrorCode.STREAM_CLOSED)

    def _check_not_idle(self, stream_id: int) -> None:
        if not self._settings_seen or stream_id == 0 or self._is_idle(stream_id):
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "frame for an idle stream")

    def _on_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        if not self._settings_seen or stream_id == 0:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "HEADERS on stream 0 or before SETTINGS")
        if flags & 0x28:
            # We ignore priorities, but a stream that depends on itself is still an error (RFC 7540 section 5.3.1;
            # RFC 9113 allows us to treat it as one).
            at = 1 if flags & frames.PADDED else 0
            depends_on = int.from_bytes(payload[at : at + 4], "big") & 0x7FFFFFFF
            payload = frames.strip_padding(flags & 0x28, payload)
            if flags & frames.PRIORITY_FLAG and depends_on == stream_id:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "stream depends on itself")
        if flags & frames.END_HEADERS:
            self._on_header_block(stream_id, payload, flags & 1 == 1)
            return
        self._block = [payload]
        self._block_stream = stream_id
        self._block_flags = flags
        self._block_cost = len(payload)

    def _on_continuation(self, flags: int, stream_id: int, payload: bytes) -> None:
        block = self._block
        if block is None:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "CONTINUATION without HEADERS")
        block.append(payload)
        self._block_cost += len(payload) + CONTINUATION_COST_BYTES
        if self._block_cost > self.limits.max_header_block_bytes:
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, "header block too large")
        if flags & frames.END_HEADERS:
            self._block = None
            self._on_header_block(stream_id, b"".join(block), self._block_flags & 1 == 1)

    def _on_priority(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._require_settings()
        if stream_id == 0:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "PRIORITY on stream 0")
        if len(payload) != 5:
            # RST_STREAM may not be sent for an idle stream, so this is a connection error.
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "PRIORITY is not five bytes")
        if int.from_bytes(payload[:4], "big") & 0x7FFFFFFF == stream_id:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "stream depends on itself")
        self._flood_limits["ignored frames"].hit(self.now)

    def _on_rst_stream(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "RST_STREAM is not four bytes")
        self._check_not_idle(stream_id)
        stream = self.streams.get(stream_id)
        if stream is not None and stream_id <= self._opened_before:
            pass  # the call would have cost us more without the reset
        elif stream is None and self._started_calls:
            self._started_calls -= 1
        elif self._spare_resets:
            self._spare_resets -= 1
        else:
            self._flood_limits["ignored frames" if stream is None else "resets"].hit(self.now)
        if stream is None:
            return
        self.stats.streams_reset_by_peer += 1
        self.forget(stream)
        stream.on_reset(int.from_bytes(payload, "big"))

    def _on_settings(self, flags: int, stream_id: int, payload: bytes) -> None:
        if stream_id:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "SETTINGS on a stream")
        self._flood_limits["settings"].hit(self.now)
        if flags & frames.ACK:
            if payload:
                raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "SETTINGS acknowledgement with a payload")
            self._require_settings()
            self._settings_acked = True
            return
        for key, value in frames.parse_settings(payload):
            self._apply_setting(key, value)
        self.outbox.control(frames.SETTINGS_ACK)
        if not self._settings_seen:
            self._settings_seen = True
            self._on_first_settings()

    def _apply_setting(self, key: int, value: int) -> None:
        """One setting of the peer, checked as section 6.5.2 says. Unknown ones are ignored."""
        outbox = self.outbox
        if key == frames.SETTINGS_INITIAL_WINDOW_SIZE:
            if value > frames.MAX_WINDOW:
                raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "initial window too large")
            if value == outbox.initial_window:
                return
            if self.streams:
                self._flood_limits["settings"].hit(self.now, len(self.streams) / STREAMS_PER_TOKEN)
            outbox.set_initial_window(value, self.streams.values())
        elif key == frames.SETTINGS_MAX_FRAME_SIZE:
            if not frames.DEFAULT_FRAME_BYTES <= value <= frames.MAX_FRAME_BYTES:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "bad SETTINGS_MAX_FRAME_SIZE")
            outbox.set_max_frame(value)
        elif key == frames.SETTINGS_ENABLE_PUSH and value > 1:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "bad SETTINGS_ENABLE_PUSH")
        else:
            self._on_setting(key, value)

    def _on_push_promise(self, flags: int, stream_id: int, payload: bytes) -> None:
        raise Http2Error(ErrorCode.PROTOCOL_ERROR, "PUSH_PROMISE is not allowed")

    def _on_ping_frame(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._require_settings()
        if stream_id:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "PING on a stream")
        if len(payload) != 8:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "PING is not eight bytes")
        if flags & frames.ACK:
            self._flood_limits["pings"].hit(self.now)
            self._on_pong(payload)
        else:
            self._on_ping(payload)

    def _on_goaway_frame(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._require_settings()
        if stream_id:
            raise Http2Error(ErrorCode.PROTOCOL_ERROR, "GOAWAY on a stream")
        if len(payload) < 8:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "GOAWAY is shorter than eight bytes")
        self.peer_gone = True
        last_stream_id = int.from_bytes(payload[:4], "big") & 0x7FFFFFFF
        self._on_goaway(last_stream_id, int.from_bytes(payload[4:8], "big"), payload[8:])

    def _on_window_update(self, flags: int, stream_id: int, payload: bytes) -> None:
        if len(payload) != 4:
            raise Http2Error(ErrorCode.FRAME_SIZE_ERROR, "WINDOW_UPDATE is not four bytes")
        increment = int.from_bytes(payload, "big") & 0x7FFFFFFF
        if not stream_id:
            self._require_settings()
            if not increment:
                raise Http2Error(ErrorCode.PROTOCOL_ERROR, "WINDOW_UPDATE of zero")
            self.outbox.grow_window(increment)
            return
        stream = self.streams.get(stream_id)
        if stream is None:
            self._check_not_idle(stream_id)
            return
        if not increment:
            self.stream_error(stream_id, ErrorCode.PROTOCOL_ERROR)
        elif not self.outbox.grow_stream_window(stream, increment):
            self.stream_error(stream_id, ErrorCode.FLOW_CONTROL_ERROR)


_HANDLERS: Final = tuple(
    getattr(Http2Connection, name)
    for name in (
        "_on_data",
        "_on_headers",
        "_on_priority",
        "_on_rst_stream",
        "_on_settings",
        "_on_push_promise",
        "_on_ping_frame",
        "_on_goaway_frame",
        "_on_window_update",
        "_on_continuation",
    )
)
"""Indexed by frame type (RFC 9113 section 6)."""
