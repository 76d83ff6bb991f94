"""Sends gRPC messages on a stream. Shared by server and client calls.

Decides whether a message goes straight into the outbox or into the stream's queue.
"""

from __future__ import annotations

from struct import Struct
from typing import Final

from raftkv.rpc.grpc.protocol import PREFIX
from raftkv.rpc.http2.connection import Stream

COPIED_BYTES: Final = 4096
"""A queued message below this size is joined with its prefix. A larger one is only copied when it is sent."""

MESSAGE_HEAD: Final = Struct(">IBIBI")
"""Head of a DATA frame with one whole message, and the message's prefix. The type of the frame is 0, so the first word
is `length << 8`."""


def write_message(stream: Stream, message: bytes) -> bool:
    """False: the queue is above the high watermark, and `on_writable` will be called."""
    size = len(message)
    framed = size + 5
    outbox = stream.outbox
    if (
        framed <= outbox.fast_bytes
        and not stream.queued_bytes
        and framed <= outbox.window
        and framed <= stream.send_window
        and outbox.bypass_bytes > 0
    ):
        outbox.send_message(stream, (MESSAGE_HEAD.pack(framed << 8, 0, stream.id, 0, size), message), framed)
        return True
    enqueue_message(stream, message)
    return stream.has_capacity()


def enqueue_message(stream: Stream, message: bytes) -> None:
    if stream.queued_bytes:
        # As with etcd, no DATA frame holds two messages: some clients read only one of each frame (eetcd for Erlang,
        # etcdex for Elixir).
        stream.outbox.begin_frame(stream)
    prefix = PREFIX.pack(0, len(message))
    if len(message) < COPIED_BYTES:
        stream.outbox.enqueue(stream, prefix + message)
    else:
        stream.outbox.enqueue(stream, prefix)
        stream.outbox.enqueue(stream, message)
