"""Every limit of the rpc layer, with its default and what happens when it is reached.

The listener receives one immutable object. Every number in rpc that an operator might want to change is here.
"""

from __future__ import annotations

from typing import Final, NamedTuple

KIB: Final = 1024
MIB: Final = 1024 * KIB


class Limits(NamedTuple):
    max_message_bytes: int = 2 * MIB
    """Largest request message, after decompression. If exceeded: RESOURCE_EXHAUSTED."""

    max_concurrent_streams: int = 65536
    """Open streams of one connection, announced in SETTINGS so that clients wait. Each call that waits, for a lock for
    example, takes memory. If exceeded: RST_STREAM REFUSED_STREAM."""

    max_connections: int = 16384
    """Open connections of one listener. Further ones are closed before a byte is read, unless there are
    `probe_paths`."""

    probe_paths: tuple[str, ...] = ()
    """HTTP paths, with those below them, that a few connections beyond `max_connections` may still request."""

    max_header_block_bytes: int = 64 * KIB
    """An encoded header block, HEADERS and CONTINUATION together. If exceeded: GOAWAY ENHANCE_YOUR_CALM."""

    max_header_list_bytes: int = 64 * KIB
    """A decoded header block, counted as in RFC 9113 section 6.5.2. If exceeded: GOAWAY ENHANCE_YOUR_CALM."""

    recv_window_bytes: int = MIB
    """Flow-control window of the connection and of each stream. At least 16 KiB, the frame size of most peers."""

    max_partial_bytes: int = 256 * MIB
    """All incomplete messages of one connection. If exceeded, the call that received the last bytes fails with
    RESOURCE_EXHAUSTED."""

    request_budget_bytes: int = 0
    """Large writes of all connections of one listener, until their calls end. If exceeded, further ones get no
    flow-control window: see `request_budget`. 0: no limit, and streams start with `recv_window_bytes`."""

    stream_high_bytes: int = MIB
    """High watermark of the messages queued for one call: from here on `send` returns False."""

    stream_low_bytes: int = 256 * KIB
    """Low watermark: when the queue falls below this, `on_writable` is called."""

    max_queued_bytes: int = 256 * MIB
    """Responses queued for one connection, plus 1 KiB per stream. If exceeded, new streams get REFUSED_STREAM. A single
    response that counts towards a memory budget is exempt: responses have no size limit, as in etcd."""

    max_control_bytes: int = MIB
    """Control frames queued for a peer that does not read. If exceeded, the connection is closed."""

    flood_burst: int = 2000
    """Allowed burst of each kind of frame that is cheap to send (resets, SETTINGS, empty DATA, ...)."""

    flood_per_s: float = 500.0
    """Allowed sustained rate of such frames. If both are exceeded: GOAWAY ENHANCE_YOUR_CALM."""

    handshake_timeout_s: float = 10.0
    """From accept to a complete HTTP/2 preface with SETTINGS, or to a complete HTTP/1.1 request head. Also how long a
    header block, or each 16 KiB of a frame, may stay incomplete, how long a peer may take to read our GOAWAY after an
    error, and how long a client may take to close its side of a connection that we have half-closed. If exceeded, it is
    closed."""

    keepalive_min_time_s: float = 5.0
    """A client with an open stream may not ping more often than this. Otherwise: GOAWAY "too_many_pings", as in
    etcd."""

    keepalive_interval_s: float = 7200.0
    """An idle connection is pinged after this long. 0: never."""

    keepalive_timeout_s: float = 20.0
    """The connection is closed if a ping is not acknowledged for this long. 0: no pings are sent."""

    idle_http_timeout_s: float = 120.0
    """An HTTP/1.1 connection is closed after this long without a request."""

    max_http_body_bytes: int = 4 * MIB
    """Body of an HTTP request. If exceeded: 413."""

    drain_timeout_s: float = 5.0
    """How long open calls may take to finish once the listener drains. After that, their connections are closed."""


DEFAULT_LIMITS: Final = Limits()
