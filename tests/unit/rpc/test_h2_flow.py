"""Flow control in both directions (RFC 9113 section 6.9) and the order in which streams are served."""

from __future__ import annotations

import struct
from itertools import accumulate
from random import Random
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.rpc.grpc.client_call import StreamCall
from raftkv.rpc.grpc.client_connection import ClientConnection
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import DATA, END_STREAM, HEADERS, RST_STREAM, WINDOW_UPDATE
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats
from tests.unit.rpc.kit import Peer, message, request, split_frames


def body_of(peer: Peer, stream_id: int) -> bytes:
    return b"".join(p for kind, _, sid, p in peer.frames() if kind == DATA and sid == stream_id)


def test_a_reply_larger_than_the_windows_waits_for_them() -> None:
    peer = Peer()
    peer.call(1, b"100000", "/test.Echo/Size")
    got = body_of(peer, 1)
    assert len(got) == 65535
    peer.send(frames.window_update(1, 100_000))
    assert peer.frames() == []
    peer.send(frames.window_update(0, 100_000))
    last = peer.frames()
    got += b"".join(payload for kind, _, _, payload in last if kind == DATA)
    assert got == message(bytes(100_000))
    assert last[-1][:3] == (HEADERS, 5, 1)
    assert peer.connection.outbox.queued_bytes == 0


def test_large_responses_are_not_joined() -> None:
    """Small ones are, which is cheaper than writing each part."""
    peer = Peer()
    peer.send(frames.window_update(0, 1 << 20) + frames.settings({4: 1 << 20, 5: 1 << 16}))
    peer.frames()
    for stream_id, size in ((1, b"100"), (3, b"200000")):
        peer.call(stream_id, size, "/test.Echo/Size")
        parts = peer.connection.take_parts()
        assert (len(parts) > 1) is (stream_id == 3)
        kinds = [(kind, len(payload)) for kind, _, _, payload in split_frames(b"".join(parts)) if kind == DATA]
        assert sum(size for _, size in kinds) == int(size) + 5
    assert peer.connection.take_parts() == []


def test_no_frame_holds_two_messages() -> None:
    """Erlang and Elixir clients read one message per frame, and see the next one only when more data arrives."""
    peer = Peer()
    peer.headers(1, request("/test.Echo/Bidi"))
    bodies = [b"first", bytes(20_000), b"second", b"", bytes(range(256)) * 100, bytes(16_379), b"last"]
    peer.data(1, b"".join(map(message, bodies)))
    sent = [payload for kind, _, _, payload in peer.frames() if kind == DATA]
    peer.send(frames.window_update(0, 100_000) + frames.window_update(1, 100_000))
    sent += [payload for kind, _, _, payload in peer.frames() if kind == DATA]
    assert b"".join(sent) == b"".join(map(message, bodies))
    ends = set(accumulate(map(len, sent)))
    assert ends >= set(accumulate(len(message(body)) for body in bodies))


@pytest.mark.parametrize("frame_bytes", [16_000, 40_000])
@pytest.mark.parametrize("read_bytes", [1000, 16_384, 16_393, 50_000, 262_144])
@pytest.mark.parametrize("padding", [b"", bytes(7)])
def test_interleaved_large_messages(read_bytes: int, padding: bytes, frame_bytes: int) -> None:
    """The frames of two streams alternate, and reads end anywhere in a frame."""
    rng = Random(1)
    peer = Peer(Limits(recv_window_bytes=1 << 20))
    bodies = {stream_id: rng.randbytes(200_000 + stream_id) for stream_id in (1, 3)}
    for stream_id in bodies:
        peer.headers(stream_id, request("/test.Echo/Bidi"))
    sent = b""
    for at in range(0, 400_100, frame_bytes):
        for stream_id, body in bodies.items():
            part = (message(body) * 2)[at : at + frame_bytes]
            flags = END_STREAM if at + frame_bytes > 400_100 else 0
            if padding:
                part, flags = bytes((len(padding),)) + part + padding, flags | frames.PADDED
            sent += frames.frame(DATA, flags, stream_id, part)
    for at in range(0, len(sent), read_bytes):
        peer.send(sent[at : at + read_bytes])
    assert [stream.messages for stream in peer.service.streams] == [[body] * 2 for body in bodies.values()]
    assert all(stream.half_closed for stream in peer.service.streams)


def test_6_9_2_a_smaller_initial_window_makes_windows_negative() -> None:
    peer = Peer()
    peer.call(1, b"100000", "/test.Echo/Size")
    assert len(body_of(peer, 1)) == 65535
    peer.send(frames.settings({4: 1000}) + frames.window_update(0, 2**20))
    peer.send(frames.window_update(1, 64535))
    assert body_of(peer, 1) == b""
    peer.send(frames.window_update(1, 7))
    assert len(body_of(peer, 1)) == 7
    peer.send(frames.settings({4: 2**20}))
    assert len(body_of(peer, 1)) == 100_005 - 65535 - 7


def test_call_that_expires_while_blocked_by_flow_control_ends_immediately() -> None:
    """Trailers are exempt from flow control."""
    peer = Peer()
    peer.send(frames.settings({4: 1 << 20}))
    peer.headers(1, request("/test.Echo/Bidi", (b"grpc-timeout", b"1S")))
    peer.service.streams[0].call.send(bytes(100_000))
    assert len(body_of(peer, 1)) == 65535
    wakes = peer.wakes
    peer.context.deadlines.sweep(peer.now + 2)
    assert peer.wakes == wakes + 1
    assert peer.replies()[1][0][b"grpc-status"] == b"4"


def test_a_huge_reply_does_not_starve_small_ones() -> None:
    peer = Peer()
    peer.send(frames.settings({4: 2**30}) + frames.window_update(0, 2**30))
    peer.call(1, b"5000000", "/test.Echo/Size")
    peer.call(3, b"40000", "/test.Echo/Size")
    peer.call(5, b"small")
    ended = [sid for kind, flags, sid, _ in peer.frames() if kind == HEADERS and flags & END_STREAM]
    assert ended == [5, 3]
    while peer.connection.outbox._awake:
        peer.frames()
    assert not peer.connection.streams


def test_5_1_a_reset_stream_frees_its_queue() -> None:
    peer = Peer()
    peer.call(1, b"1000000", "/test.Echo/Size")
    peer.frames()
    peer.send(frames.rst_stream(1, 8))
    assert peer.connection.outbox.queued_bytes == 0
    peer.send(frames.window_update(0, 2**20))
    assert peer.frames() == []


def test_paused_transport_delays_responses() -> None:
    peer = Peer()
    peer.connection.pause()
    peer.call(1, b"x")
    assert peer.frames() == []
    peer.connection.resume()
    assert peer.replies()[1][1] == message(b"x")


def test_new_streams_are_rejected_while_too_much_is_queued() -> None:
    peer = Peer(Limits(max_queued_bytes=100_000))
    peer.call(1, b"1000000", "/test.Echo/Size")
    peer.call(3, b"500000", "/test.Echo/Size")
    peer.frames()
    assert peer.stats.streams_refused == 0, "one unread response of any size locks out no other call"
    peer.call(5, b"x")
    assert peer.frames()[-1][0] == RST_STREAM
    assert peer.stats.streams_refused == 1


class Sender:
    """The caller's side of a stream. Counts the calls of `on_writable`."""

    def __init__(self) -> None:
        self.writable = 0

    def on_writable(self) -> None:
        self.writable += 1


def test_sender_throttled_before_the_stream_opened_is_resumed() -> None:
    """Even if all that it sent went out immediately, so that no queue ever drains."""
    sender: Any = Sender()
    owner: Any = SimpleNamespace(limits=Limits(stream_high_bytes=1000))
    connection = ClientConnection(owner.limits, Stats(), lambda: None, lambda: None, 0.0)
    call = StreamCall(owner, b"/test.Echo/Bidi", (), None, sender)
    assert not call.send(bytes(1000))
    connection.open(call, b"")
    connection.take_output()
    assert sender.writable == 1


def test_receive_windows_are_refilled_in_batches() -> None:
    peer = Peer()
    peer.headers(1, request("/test.Echo/Bidi"))
    peer.frames()
    chunk = message(bytes(10_000))
    updates: list[tuple[int, int]] = []
    for _ in range(200):
        peer.data(1, chunk)
        peer.send(frames.window_update(0, len(chunk)) + frames.window_update(1, len(chunk)))
        updates += [(sid, struct.unpack(">I", p)[0]) for k, _, sid, p in peer.frames() if k == WINDOW_UPDATE]
    assert {sid for sid, _ in updates} == {0, 1}
    assert len(updates) <= 8
    assert not peer.connection.closing


def test_6_9_2_the_window_of_a_connection_is_never_smaller_than_the_default() -> None:
    peer = Peer(Limits(recv_window_bytes=16_384))
    for stream_id, size in ((1, 5000), (3, 16_384)):
        peer.headers(stream_id, request("/test.Echo/Hold"))
        peer.data(stream_id, message(bytes(20_000))[:size])
    assert peer.errors() == []
    assert len(peer.connection.streams) == 2


def test_6_9_1_windows_may_not_be_exceeded() -> None:
    peer = Peer(Limits(recv_window_bytes=20_000))
    peer.headers(1, request("/test.Echo/Hold"))
    peer.connection.streams[1].recv_window = 5
    peer.data(1, b"123456")
    assert peer.errors() == [(1, frames.ErrorCode.FLOW_CONTROL_ERROR)]
    peer.connection._recv_window = 5
    peer.data(1, b"123456")
    assert peer.goaway_code() == frames.ErrorCode.FLOW_CONTROL_ERROR
