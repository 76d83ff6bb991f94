"""Everything that one connection will write: finished frames, and streams that take turns at the send windows.

Owns the send windows and the order of frames on the wire. Others queue frames and messages with its methods. They may
read its fields, but never change them. Knows nothing of parsing and never touches a socket: `wake` asks the owner to
call `take`, which returns the bytes.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable
from struct import Struct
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

TAKE_BYTES: Final = 512 * 1024
"""Most that one `take` moves from stream queues, so that a large reply does not hold up the event loop. Also the most
that may skip the queues between two of them."""
TURN_BYTES: Final = 2 * 1024 * 1024
"""The same when it is this connection's turn, because then no other one sends much. Writing it takes up to a
millisecond."""

SEPARATE_BYTES: Final = 6 * 1024
"""If the parts of an output are larger than this on average, it costs less to write them one by one than to join them
first."""

_DATA_HEAD: Final = Struct(">IBI")
_FRAME_END: Final = b""
"""Between the chunks of a stream's queue: the DATA frame ends here, even if there is room for more."""


class OutboundStream:
    """The sending side of a stream. Only the outbox changes its window and its queue."""

    __slots__ = ("chunks", "ending", "id", "in_ring", "queued_bytes", "send_window", "throttled", "trailers")

    def __init__(self, stream_id: int, send_window: int) -> None:
        self.id = stream_id
        self.send_window = send_window
        """Negative after the peer shrank its initial window (section 6.9.2)."""
        self.chunks: deque[bytes | memoryview] | None = None
        """DATA that waits for windows. Bounded by the sender: `has_room` returns False beyond the high mark, and a
        unary call has one reply."""
        self.queued_bytes = 0
        self.in_ring = False
        self.ending = False
        """Our side closes as soon as the queue is empty, with `trailers` or else with END_STREAM on DATA."""
        self.trailers = b""
        self.throttled = False
        """The sender was told to stop, and must be told by `on_writable` when it may go on."""

    def on_end_sent(self) -> None:
        """Our END_STREAM is in the outbox."""
        raise NotImplementedError

    def on_writable(self) -> None:
        """The queue fell below the low mark."""
        raise NotImplementedError


class Outbox:
    """Frames go out in the order in which they were queued. A stream whose message does not fit the windows waits in
    the ring, and sends as much as fits into one DATA frame per turn."""

    __slots__ = (
        "_awake",
        "_block_start",
        "_has_turn",
        "_max_frame_bytes",
        "_moved_bytes",
        "_parts",
        "_paused",
        "_payload_sent",
        "_reports",
        "_request_turn",
        "_ring",
        "_stream_low_bytes",
        "_wake",
        "_writable",
        "control_bytes",
        "counted_bytes",
        "fast_bytes",
        "in_flight",
        "initial_window",
        "queued_bytes",
        "turn_room",
        "waits_for_turn",
        "window",
    )

    def __init__(
        self, wake: Callable[[], None], stream_low_bytes: int, request_turn: Callable[[], None] | None
    ) -> None:
        self._wake = wake
        """Asks the owner to call `take` soon; called once until it does."""
        self._awake = False
        """`wake` was called, and `take` has not been called since."""
        self._stream_low_bytes = stream_low_bytes
        """Limits.stream_low_bytes: a throttled stream may go on below it."""
        self._request_turn = request_turn
        """None unless connections with much to send take turns. The owner calls `begin_turn` and `take` when it is this
        connection's turn."""
        self.waits_for_turn = False
        """A turn was requested and has not begun. Until then the streams in the ring send nothing."""
        self._has_turn = False
        """It is this connection's turn, until the next `take`."""
        self._parts: list[bytes | memoryview] = []
        """Finished frames in order: control frames and small replies alike."""
        self.window = DEFAULT_WINDOW
        """What the peer lets the connection send. Never negative: only DATA that fits is built."""
        self.initial_window = DEFAULT_WINDOW
        """The peer's window for a new stream."""
        self._max_frame_bytes = DEFAULT_FRAME_BYTES
        """Payload of our DATA and HEADERS frames; the peer may allow more, never less (section 4.2)."""
        self.fast_bytes = DEFAULT_FRAME_BYTES
        """A message up to this size may skip the stream's queue if the windows let it; 0 while paused, and while
        `_block_start` waits, because finished frames do not begin with it."""
        self._block_start = b""
        """The next header block must begin with this."""
        self._paused = False
        """The transport's buffer is full."""
        self.turn_room = TAKE_BYTES
        """Stream messages that may still skip the queue before the next `take`; the rest queue, so that a fast
        producer reaches its high mark. May go below zero by one message."""
        self._ring: deque[OutboundStream] = deque()
        """Streams with something queued and a window to send it. Bounded by the number of streams."""
        self._moved_bytes = 0
        """From the streams' queues to `_parts`."""
        self.queued_bytes = 0
        """All streams' queues together. New streams are refused beyond Limits.max_queued_bytes."""
        self._writable: list[OutboundStream] = []
        """Streams to be told that they may send again."""
        self._reports: dict[int, deque[tuple[Release, int]]] = {}
        """By stream: callbacks for parts of its queue, in order, each with the size of its part."""
        self.counted_bytes = 0
        """All these parts together: what counts towards a budget."""
        self.in_flight = BytesInFlight()
        self._payload_sent = False
        """HEADERS or DATA went out since `take_payload_sent` was last called."""
        self.control_bytes = 0
        """Bytes that no window holds back, queued since the last `take`: control frames, and while paused also answers
        without a body. The connection ends beyond a limit."""

    # --- sending

    def control(self, frame: bytes) -> None:
        """Queue a frame that no window holds back."""
        self._parts.append(frame)
        self.control_bytes += len(frame)
        if not self._awake:
            self._awake = True
            self._wake()

    def headers(self, stream_id: int, block: bytes, end_stream: bool) -> None:
        self._add_block(stream_id, block, end_stream)
        self._payload_sent = True
        if end_stream and self._paused:
            # The stream is forgotten at once, so a peer that reads nothing could make us keep any number of them.
            self.control_bytes += len(block) + FRAME_HEADER_BYTES
        if not self._awake:
            self._awake = True
            self._wake()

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
        """The same for a stream that stays open. `turn_room` must be positive."""
        self.turn_room -= data_bytes
        self.window -= data_bytes
        stream.send_window -= data_bytes
        self._parts += frames
        self._payload_sent = True
        if not self._awake:
            self._awake = True
            self._wake()

    def enqueue(self, stream: OutboundStream, chunk: bytes) -> None:
        """Queue bytes of a stream's DATA; they are cut into frames as windows allow."""
        chunks = stream.chunks
        if chunks is None:
            chunks = stream.chunks = deque()
        chunks.append(chunk)
        size = len(chunk)
        stream.queued_bytes += size
        self.queued_bytes += size
        self._schedule(stream)

    def begin_frame(self, stream: OutboundStream) -> None:
        """The next bytes of the stream go into a new DATA frame. Only for a stream that has bytes in its queue."""
        assert stream.chunks is not None, "a stream with queued bytes has chunks"
        stream.chunks.append(_FRAME_END)

    def end(self, stream: OutboundStream, trailers: bytes) -> None:
        """Close our side of a stream behind what it has queued: with `trailers`, or else with END_STREAM on DATA."""
        stream.trailers = trailers
        stream.ending = True
        self._schedule(stream)
        if not stream.queued_bytes and not self._awake:
            # It was in the ring already: what it had queued waited there for the connection's window, and was dropped.
            self._awake = True
            self._wake()

    def report(self, stream: OutboundStream, release: Release, size_bytes: int) -> None:
        """Call `release` when the last `size_bytes` of the stream's queue are sent or dropped, perhaps in several
        parts."""
        self._reports.setdefault(stream.id, deque()).append((release, size_bytes))
        self.counted_bytes += size_bytes

    def promise_space(self, stream: OutboundStream) -> None:
        """Tell a stream with an empty queue at the next `take` that it may send again."""
        self._writable.append(stream)

    def drop(self, stream: OutboundStream) -> None:
        """Forget what a stream has queued. Its place in the ring lapses at its turn."""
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
    def counted_streams(self) -> int:
        """How many streams `counted_bytes` belong to."""
        return len(self._reports)

    def take_payload_sent(self) -> bool:
        """Whether HEADERS or DATA went out since the last call. A server forgives pings that follow them."""
        sent, self._payload_sent = self._payload_sent, False
        return sent

    # --- what the peer allows

    def set_initial_window(self, size_bytes: int, streams: Iterable[OutboundStream]) -> None:
        """The peer's SETTINGS_INITIAL_WINDOW_SIZE, which moves the windows of open streams too (section 6.9.2). Raises
        Http2Error."""
        change_bytes = size_bytes - self.initial_window
        self.initial_window = size_bytes
        for stream in streams:
            if not self.widen_stream(stream, change_bytes):
                raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "stream window too large")

    def set_max_frame(self, size_bytes: int) -> None:
        """The peer's SETTINGS_MAX_FRAME_SIZE."""
        self._max_frame_bytes = min(size_bytes, LARGEST_FRAME_BYTES)
        self._set_fast_bytes()

    def begin_next_block(self, start: bytes) -> None:
        """The next header block, of whichever stream, must begin with `start`."""
        self._block_start = start
        self._set_fast_bytes()

    def widen(self, increment: int) -> None:
        """WINDOW_UPDATE for the connection. Raises Http2Error."""
        self.window += increment
        if self.window > MAX_WINDOW:
            raise Http2Error(ErrorCode.FLOW_CONTROL_ERROR, "connection window too large")
        if self._ring and not self._awake:
            self._awake = True
            self._wake()

    def widen_stream(self, stream: OutboundStream, increment: int) -> bool:
        """WINDOW_UPDATE for a stream. False: the window is now larger than HTTP/2 allows."""
        stream.send_window += increment
        if stream.send_window > MAX_WINDOW:
            return False
        if stream.queued_bytes:
            self._schedule(stream)
        return True

    # --- what the transport's owner calls

    def pause(self) -> None:
        self._paused = True
        self._set_fast_bytes()

    def resume(self) -> None:
        self._paused = False
        self._set_fast_bytes()
        if not self._awake:
            self._awake = True
            self._wake()

    def begin_turn(self) -> None:
        """It is this connection's turn: the streams in the ring may send at the next `take`."""
        self.waits_for_turn = False
        self._has_turn = True

    def take(self) -> list[bytes | memoryview]:
        """What to write now: one part, or several large ones. None while the transport is paused."""
        self._awake = False
        if self._paused:
            return []
        if (self._ring or self._writable) and self.window >= 0 and not self.waits_for_turn:
            self._turn_ring()
        parts = self._parts
        if not parts:
            return []
        self._parts = []
        self.control_bytes = 0
        self.turn_room = TAKE_BYTES
        moved_bytes, self._moved_bytes = self._moved_bytes, 0
        return parts if moved_bytes > SEPARATE_BYTES * len(parts) else [b"".join(parts)]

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
        if not self._awake:
            self._awake = True
            self._wake()

    def _turn_ring(self) -> None:
        """Let the streams in the ring send as much as fits into one frame each, in turn, until a window or the turn is
        used up. If there is only one, it sends all its frames at once."""
        ring = self._ring
        budget = TURN_BYTES if self._has_turn else TAKE_BYTES
        self._has_turn = False
        blocked = 0
        while ring and budget > 0 and blocked < len(ring):
            stream = ring.popleft()
            if stream.queued_bytes and self.window <= 0:
                # Only streams that are left with nothing but their end can move: look at the rest once.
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
            if self._request_turn is None:
                self._awake = True
                self._wake()
            else:
                self.waits_for_turn = True
                self._request_turn()
        if self._writable:
            streams, self._writable = self._writable, []
            for stream in streams:
                stream.on_writable()

    def _send_queued(self, stream: OutboundStream, max_bytes: int) -> int:
        """At most so many bytes as DATA frames, if the windows allow it, and the stream's end behind its last byte."""
        sent = min(max_bytes, self.window, stream.send_window, stream.queued_bytes)
        if sent > 0:
            self.window -= sent
            self._moved_bytes += sent
            self.queued_bytes -= sent
            stream.send_window -= sent
            stream.queued_bytes -= sent
            # A client's stream ends with its last DATA frame; a server's with trailers.
            flags = END_STREAM if stream.ending and not stream.queued_bytes and not stream.trailers else 0
            self._cut_frames(stream, sent, flags)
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

    def _cut_frames(self, stream: OutboundStream, size_bytes: int, last_flags: int) -> None:
        """Take so many bytes from the stream's queue, as DATA frames. `last_flags`: of the last one."""
        chunks, parts, stream_id = stream.chunks, self._parts, stream.id
        assert chunks is not None, "a stream with queued bytes has chunks"
        while size_bytes:
            room = left = min(size_bytes, self._max_frame_bytes)
            head_at = len(parts)
            parts.append(b"")  # the frame's head, as soon as its size is known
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
                elif left < room:  # _FRAME_END
                    break
            sent = room - left
            size_bytes -= sent
            parts[head_at] = _DATA_HEAD.pack(sent << 8 | DATA, 0 if size_bytes else last_flags, stream_id)

    def _count_in_flight(self, stream: OutboundStream, sent: int) -> None:
        """Keep bytes counted that go from the stream's queue to the transport, until the kernel has them."""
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
