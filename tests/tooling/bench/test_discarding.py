"""The client that discards answers, given some that are cut at every byte."""

from typing import Any

import hpack
import pytest

from bench.load import discarding
from bench.load.discarding import DiscardingChannel
from raftkv.rpc.codes import Code
from raftkv.rpc.http2 import frames


class Transport:
    written = b""

    def is_closing(self) -> bool:
        return False

    def write(self, data: bytes) -> None:
        self.written += data


def answer(encoder: hpack.Encoder, stream_id: int, status: bytes, *sizes: int) -> bytes:
    head = frames.frame(frames.HEADERS, frames.END_HEADERS, stream_id, encoder.encode([(b":status", b"200")]))
    trailers = encoder.encode([(b"grpc-status", status), (b"grpc-message", b"too%20large")])
    data = b"".join(frames.frame(frames.DATA, 0, stream_id, bytes(size)) for size in sizes)
    return head + data + frames.frame(frames.HEADERS, frames.END_HEADERS | frames.END_STREAM, stream_id, trailers)


@pytest.mark.parametrize("size", [1, 7, 100, 100_000])
def test_answers_are_counted_whatever_the_pieces_are_they_come_in(size: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(discarding, "REFILL_BYTES", 5000)
    encoder, transport, ends = hpack.Encoder(), Transport(), []
    client = DiscardingChannel()
    client._transport = transport  # type: ignore[assignment]
    client.unary(
        b"/", b"", lambda _ctx, code, text, _answer: ends.append((code, text, client.received_bytes)), None, None
    )
    transport.written = b""
    received = (
        frames.settings({})
        + answer(encoder, 1, b"0", 3005, 2000)
        + frames.ping(b"are you?", ack=False)
        + answer(encoder, 3, b"8", 10)
    )
    for at in range(0, len(received), size):
        piece = received[at : at + size]
        client.get_buffer(-1)[: len(piece)] = piece
        client.buffer_updated(len(piece))
    assert ends == [(Code.OK, "too large", 5005), (Code.RESOURCE_EXHAUSTED, "too large", 5015)]
    assert transport.written == frames.SETTINGS_ACK + frames.window_update(0, 5005) + frames.ping(b"are you?", ack=True)


def test_a_lost_connection_ends_the_call() -> None:
    ends: list[Any] = []
    client = DiscardingChannel()
    client._transport = Transport()  # type: ignore[assignment]
    client.unary(b"/", b"", lambda _ctx, code, text, _answer: ends.append((code, text)), None, None)
    client.connection_lost(ConnectionResetError("gone"))
    assert ends == [(Code.UNAVAILABLE, "connection lost: gone")]
