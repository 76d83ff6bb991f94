"""The pending output of one connection: finished frames, and streams that share the send windows round-robin.

Owns the send windows and the order of frames on the wire. Others queue frames and messages with its methods. They may
read its fields, but never change them. Knows nothing of parsing and never touches a socket: `wake` asks the owner to
call `take`, which returns the bytes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from typing import TYPE_CHECKING, Final

from raftkv.rpc.http2.frames import (
    DATA,
    DEFAULT_FRAME_BYTES,
    DEFAULT_WINDOW,
    END_STREAM,
    FRAME_HEADER_BYTES,
    HEADER,
    LARGEST_FRAME_BYTES,
    MAX_WINDOW,
    ErrorCode,
    Http2Error,
    header_frames,
)
from raftkv.rpc.http2.in_flight import BytesInFlight

if TYPE_CHECKING:
    from raftkv.rpc.service import Release

MAX_TAKE_BYTES: Final = 512 * 1024
"""The most that one `take` moves from stream queues, so that a large response does not hold up the event loop. Also the
most that may bypass the queues between two calls of `take`."""
BYTES_PER_STEP: Final = 2 * 1024 * 1024
"""The limit of `take` during this connection's scheduler step, when no other connection sends much. Writing this much
takes up to a millisecond."""

SEPARATE_BYTES: Final = 6 * 1024
"""If the parts of an output are larger than this on average, it costs less to write them one by one than to join them
first."""

_FRAME_END: Final = b""
"""A marker between the chunks of a stream's queue: the DATA frame ends here, even if more would fit."""


class OutboundStream:
    """The sending side of a stream. Only the outbox changes its window and its queue."""

    __slots__ = ("chunks", "ending", "id", "in_ring", "queued_bytes", "send_window", "throttled", "trailers")

    def __init__(self, stream_id: int, send_window: int) -> None:
        self.id = stream_id
        self.send_window = send_window
        """Negative after the peer shrank its initial window (section 6.9.2)."""
        self.chunks: deque[bytes | memoryview] | None = None
        """DATA that waits for flow control. Bounded by the sender: `has_capacity` returns False above the high
        watermark, and a unary call has one response."""
        self.queued_bytes = 0
        self.in_ring = False
        self.ending = False
        """Our side closes as soon as the queue is empty, with `trailers` or else with END_STREAM on DATA."""
        self.trailers = b""
        self.throttled = False
        """The sender had to stop, so `on_writable` must be called when it may resume."""

    def on_end_sent(self) -> None:
        """Our END_STREAM is in the outbox."""
        raise NotImplementedError

    def on_writable(self) -> None:
        """The queue fell below the low watermark."""
        raise NotImplementedError


class Outbox:
    """Frames go out in the order in which they were queued. A stream whose message does not fit the windows waits in
    a round-robin ring, and sends one DATA frame per round."""

    __slots__ = (
        "_awake",
        "_block_start",
        "_in_step",
        "_longest",
        "_max_frame_bytes",
        "_moved_bytes",
        "_parts",
        "_paused",
        "_payload_sent",
        "_reports",
        "_request_step",
        "_ring",
        "_stream_low_bytes",
        "_wake",
        "_writable",
        "bypass_bytes",
        "control_bytes",
        "counted_bytes",
        "fast_bytes",
        "in_flight",
        "initial_window",
        "queued_bytes",
        "waits_for_step",
        "window",
    )

    def __init__(
        self, wake: Callable[[], None], stream_low_bytes: int, request_step: Callable[[], None] | None
    ) -> None:
        self._wake = wake
        """Asks the owner to call `take` soon; called once until it does."""
        self._awake = False
        """`wake` was called, and `take` has not been called since."""
        self._stream_low_bytes = stream_low_bytes
        """Limits.stream_low_bytes: a throttled stream may resume below it."""
        self._request_step = request_step
        """None unless connections with much to send share a scheduler. In this connection's step, the owner calls
        `begin_step` and `take`."""
        self.waits_for_step = False
        """A step was requested and has not started. Until then the streams in the ring send nothing."""
        self._in_step = False
        """This connection's step is in progress, until the next `take`."""
        self._parts: list[bytes | memoryview] = []
        """Finished frames in order: control frames and small responses alike."""
        self.window = DEFAULT_WINDOW
        """The connection's send window. Never negative: only DATA that fits is built."""
        self.initial_window = DEFAULT_WINDOW
        """The peer's window for a new stream."""
        self._max_frame_bytes = DEFAULT_FRAME_BYTES
        """Payload of our DATA and HEADERS frames; the peer may allow more, never less (section 4.2)."""
        self.fast_bytes = DEFAULT_FRAME_BYTES
        """A message up to this size may bypass the stream's queue if the windows allow it. 0 while paused, and while
        `_block_start` is pending, because prebuilt frames do not start with it."""
        self._block_start = b""
        """The next header block must start with this."""
        self._paused = False
        """The transport's buffer is full."""
        self.bypass_bytes = MAX_TAKE_BYTES
        """Bytes of stream messages that may still bypass the queue before the next `take`. The rest are queued, so that
        a fast producer reaches its high watermark. May go below zero by one message."""
        self._ring: deque[OutboundStream] = deque()
        """Streams with something queued and a window to send it. Bounded by the number of streams."""
        self._moved_bytes = 0
        """Bytes moved from the streams' queues to `_parts`."""
        self.queued_bytes = 0
        """All streams' queues together. New streams are rejected above Limits.max_queued_bytes."""
        self._longest: OutboundStream | None = None
        """The stream that had the longest queue when it last grew, not counting those with a budget."""
        self._writable: list[OutboundStream] = []
        """Streams that are due an `on_writable`."""
        self._reports: dict[int, deque[tuple[Release, int]]] = {}
        """By stream: callbacks for parts of its queue, in order, each with the size of its part."""
        self.counted_bytes = 0
        """Total size of these parts, which counts towards a memory budget."""
        self.in_flight = BytesInFlight()
        self._payload_sent = False
        """HEADERS or DATA went out since `take_payload_sent` was last called."""
        self.control_bytes = 0
        """Bytes exempt from flow control that were queued since the last `take`: control frames and, while paused,
        responses without a body. Above a limit, the connection is closed."""

    # --- sending

    def control(self, frame: bytes) -> None:
        """Queue a frame that is exempt from flow control."""
        self._parts.append(frame)
        self.control_bytes += len(frame)
        self._wake_once()

    def headers(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        self._add_block(stream_id, block, end_stream)
        self._payload_sent = True
        if end_stream and self._paused:
            # The stream is removed immediately, so a peer that never reads could make us buffer any number of these.
            self.control_bytes += len(block) + FRAME_HEADER_BYTES
        self._wake_once()

    def send_whole(self, frames: tuple[bytes, ...], data_bytes: int) -> None:
        """Queue finished frames that begin or end a stream. The caller has checked that `data_bytes`, the payload of
        their DATA frames, is within `fast_bytes` and both windows."""
        self.window -= data_bytes
        self._parts += frames
        self._payload_sent = True
        if not self._awake:
            self._awake = True
            self._wake()

    def send_message(self, stream: OutboundStream, frames: tuple[bytes, ...], data_bytes: int) -> None:
        """Like `send_whole`, for a stream that stays open. `bypass_bytes` must be positive."""
        self.bypass_bytes -= data_bytes
        self.window -= data_bytes
        stream.send_window -= data_bytes
        self._parts += frames
        self._payload_sent = True
        if not self._awake:
            self._awake = True
            self._wake()

    def enqueue(self, stream: OutboundStream, chunk: bytes) -> None:
        """Queue bytes of a stream's DATA; they are split into frames as windows allow."""
        chunks = stream.chunks
        if chunks is None:
            chunks = stream.chunks = deque()
        chunks.append(chunk)
        size = len(chunk)
        stream.queued_bytes += size
        self.queued_bytes += size
        longest = self._longest
        if (longest is None or stream.queued_bytes > longest.queued_bytes) and stream.id not in self._reports:
            self._longest = stream
        self._schedule(stream)

    def begin_frame(self, stream: OutboundStream) -> None:
        """The next bytes of the stream go into a new DATA frame. Only for a stream that has bytes in its queue."""
        assert stream.chunks is not None, "a stream with queued bytes has chunks"
        stream.chunks.append(_FRAME_END)

    def end(self, stream: OutboundStream, trailers: bytes) -> None:
        """Close our side of a stream after its queued data: with `trailers`, or else with END_STREAM on DATA."""
        stream.trailers = trailers
        stream.ending = True
        self._schedule(stream)
        if not stream.queued_bytes:
            # It was already in the ring: its data was waiting for the connection's window, and was dropped.
            self._wake_once()

    def report(self, stream: OutboundStream, release: Release, size_bytes: int) -> None:
        """Call `release` when the last `size_bytes` of the stream's queue are sent or dropped, perhaps in several
        parts."""
        self._reports.setdefault(stream.id, deque()).append((release, size_bytes))
        self.counted_bytes += size_bytes

    def schedule_writable(self, stream: OutboundStream) -> None:
        """Call `on_writable` of a stream with an empty queue at the next `take`."""
        self._writable.append(stream)

    def drop(self, stream: OutboundStream) -> None:
        """Discard a stream's queue. It leaves the ring in the next round."""
        if stream.chunks is not None:
            self.queued_bytes -= stream.queued_bytes
            stream.queued_bytes = 0
            stream.chunks = None
        stream.ending = False
        for release, size_bytes in self._reports.pop(stream.id, ()):
            self.counted_bytes -= size_bytes
            release(size_bytes)

    def abandon(self) -> None:
        """The peer reads nothing: when the connection closes, do not wait until its output is sent."""
        self.in_flight.is_abandoned = True

    def clear(self) -> None:
        """The transport is gone: nothing more will be sent."""
        self._parts.clear()
        self.in_flight.settle(0)

    @property
    def is_empty(self) -> bool:
        """No finished frame waits. Streams may still have something queued."""
        return not self._parts

    @property
    def unbudgeted_bytes(self) -> int:
        """Bytes queued outside a memory budget. The longest queue is excluded, because one response may be any size."""
        longest = self._longest
        exempt_bytes = 0 if longest is None or longest.id in self._reports else longest.queued_bytes
        return self.queued_bytes - self.counted_bytes - exempt_bytes

    @property
    def counted_streams(self) -> int:
        """How many streams `counted_bytes` belong to."""
        return len(self._reports)

    def take_payload_sent(self) -> bool:
        """Whether HEADERS or DATA went out since the last call. A server forgives pings that follow them."""
        sent, self._payload_sent = self._payload_sent, False
        return sent

    # --- flow control and peer settings

    def set_initial_window(self, size_bytes: int, streams: Iterable[OutboundStream]) -> None:
        """The peer's SETTINGS_INITIAL_WINDOW_SIZE, which moves the windows of open streams too (section 6.9.2). Raises
        Http2Error."""
        change_bytes = size_bytes - self.initial_window
        self.initial_window = size_bytes
        for stream in streams:
            if not self.grow_stream_window(stream, change_bytes):
                raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "stream window too large")

    def set_max_frame(self, size_bytes: int) -> None:
        """The peer's SETTINGS_MAX_FRAME_SIZE."""
        self._max_frame_bytes = min(size_bytes, LARGEST_FRAME_BYTES)
        self._set_fast_bytes()

    def begin_next_block(self, start: bytes) -> None:
        """The next header block, of whichever stream, must start with `start`."""
        self._block_start = start
        self._set_fast_bytes()

    def grow_window(self, increment: int) -> None:
        """WINDOW_UPDATE for the connection. Raises Http2Error."""
        self.window += increment
        if self.window > MAX_WINDOW:
            raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "connection window too large")
        if self._ring:
            self._wake_once()

    def grow_stream_window(self, stream: OutboundStream, increment: int) -> bool:
        """WINDOW_UPDATE for a stream. False: the window is now larger than HTTP/2 allows."""
        stream.send_window += increment
        if stream.send_window > MAX_WINDOW:
            return False
        if stream.queued_bytes:
            self._schedule(stream)
        return True

    # --- called by the owner of the transport

    def pause(self) -> None:
        self._paused = True
        self._set_fast_bytes()

    def resume(self) -> None:
        self._paused = False
        self._set_fast_bytes()
        self._wake_once()

    def begin_step(self) -> None:
        """This connection's scheduler step starts: the streams in the ring may send at the next `take`."""
        self.waits_for_step = False
        self._in_step = True

    def take(self) -> list[bytes | memoryview]:
        """What to write now: one part, or several large ones. Empty while the transport is paused."""
        self._awake = False
        if self._paused:
            return []
        if (self._ring or self._writable) and self.window >= 0 and not self.waits_for_step:
            self._serve_ring()
        parts = self._parts
        if not parts:
            return []
        self._parts = []
        self.control_bytes = 0
        self.bypass_bytes = MAX_TAKE_BYTES
        moved_bytes, self._moved_bytes = self._moved_bytes, 0
        return parts if moved_bytes > SEPARATE_BYTES * len(parts) else [b"".join(parts)]

    def _wake_once(self) -> None:
        """`send_whole` and `send_message` have this inline, because they run for each message."""
        if not self._awake:
            self._awake = True
            self._wake()

    def _set_fast_bytes(self) -> None:
        self.fast_bytes = 0 if self._paused or self._block_start else self._max_frame_bytes

    def _add_block(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        if self._block_start:
            block = self._block_start + block
            self.begin_next_block(b"")
        self._parts.append(header_frames(stream_id, block, end_stream, self._max_frame_bytes))

    # --- the ring

    def _schedule(self, stream: OutboundStream) -> None:
        """Give the stream a place in the ring if it has something that may be sent."""
        if stream.in_ring or not (stream.send_window > 0 or (stream.ending and not stream.queued_bytes)):
            return
        stream.in_ring = True
        self._ring.append(stream)
        self._wake_once()

    def _serve_ring(self) -> None:
        """Let the streams in the ring send one frame each, round-robin, until a window or the byte budget is used up. A
        single stream sends all its frames in one go."""
        ring = self._ring
        budget = BYTES_PER_STEP if self._in_step else MAX_TAKE_BYTES
        self._in_step = False
        blocked = 0
        while ring and budget > 0 and blocked < len(ring):
            stream = ring.popleft()
            if stream.queued_bytes and self.window <= 0:
                # Only streams with nothing left but their end can progress: visit each of the others once.
                ring.append(stream)
                blocked += 1
                continue
            blocked = 0
            budget -= self._send_queued(stream, self._max_frame_bytes if ring else max(budget, self._max_frame_bytes))
            if stream.queued_bytes and stream.send_window > 0:
                ring.append(stream)
            else:
                stream.in_ring = False
        if ring and self.window > 0:
            if self._request_step is None:
                self._wake_once()
            else:
                self.waits_for_step = True
                self._request_step()
        if self._writable:
            streams, self._writable = self._writable, []
            for stream in streams:
                stream.on_writable()

    def _send_queued(self, stream: OutboundStream, max_bytes: int) -> int:
        """Send up to `max_bytes` as DATA frames, as the windows allow, and end the stream after its last byte."""
        sent = min(max_bytes, self.window, stream.send_window, stream.queued_bytes)
        if sent > 0:
            self.window -= sent
            self._moved_bytes += sent
            self.queued_bytes -= sent
            stream.send_window -= sent
            stream.queued_bytes -= sent
            # A client's stream ends with its last DATA frame; a server's with trailers.
            flags = END_STREAM if stream.ending and not stream.queued_bytes and not stream.trailers else 0
            self._build_frames(stream, sent, flags)
            self._payload_sent = True
            if self._reports:
                self._count_in_flight(stream, sent)
            if stream.throttled and stream.queued_bytes < self._stream_low_bytes:
                stream.throttled = False
                self._writable.append(stream)
            if flags:
                stream.ending = False
                stream.on_end_sent()
        if stream.ending and not stream.queued_bytes:
            stream.ending = False
            if stream.trailers:
                self._add_block(stream.id, stream.trailers, end_stream=True)
            else:
                self._parts.append(HEADER.pack(DATA, END_STREAM, stream.id))
            self._payload_sent = True
            stream.on_end_sent()
        return max(sent, 0) + FRAME_HEADER_BYTES

    def _build_frames(self, stream: OutboundStream, size_bytes: int, last_flags: int) -> None:
        """Move `size_bytes` from the stream's queue into DATA frames. The last frame gets `last_flags`."""
        chunks, parts, stream_id = stream.chunks, self._parts, stream.id
        assert chunks is not None, "a stream with queued bytes has chunks"
        while size_bytes:
            capacity = left = min(size_bytes, self._max_frame_bytes)
            head_at = len(parts)
            parts.append(b"")  # placeholder for the frame header, until the size is known
            while left:
                chunk = chunks[0]
                size = len(chunk)
                if size > left:
                    view = memoryview(chunk)
                    parts.append(view[:left])
                    chunks[0] = view[left:]
                    left = 0
                    break
                chunks.popleft()
                if size:
                    parts.append(chunk)
                    left -= size
                elif left < capacity:  # _FRAME_END
                    break
            sent = capacity - left
            size_bytes -= sent
            parts[head_at] = HEADER.pack(sent << 8 | DATA, 0 if size_bytes else last_flags, stream_id)

    def _count_in_flight(self, stream: OutboundStream, sent: int) -> None:
        """Keep counting bytes that move from the stream's queue to the transport, until the kernel has them."""
        waiting = self._reports.get(stream.id)
        while waiting and sent:
            release, size_bytes = waiting.popleft()
            part_bytes = min(sent, size_bytes)
            if part_bytes < size_bytes:
                waiting.appendleft((release, size_bytes - part_bytes))
            self.in_flight.add(release, part_bytes)
            self.counted_bytes -= part_bytes
            sent -= part_bytes
        if not waiting:
            self._reports.pop(stream.id, None)
