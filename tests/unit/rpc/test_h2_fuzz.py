"""Whatever a peer sends, the connection raises nothing, and the result does not depend on how the bytes are split."""

from __future__ import annotations

import os
import random
from functools import partial
from itertools import pairwise

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from raftkv.rpc.grpc.client_connection import ClientConnection
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.frames import END_HEADERS, END_STREAM, PREFACE, frame
from raftkv.rpc.limits import DEFAULT_LIMITS
from raftkv.rpc.stats import Stats
from tests.support.call_count import calls_during
from tests.support.examples import examples
from tests.unit.rpc.kit import Peer, message, plain_block, request

BLOCKS = [plain_block(request(f"/test.Echo/{name}")) for name in ("Unary", "Hold", "Bidi", "Count", "None")]
IDS = st.integers(0, 9)
CALLS_PER_BYTE = 10
"""Function calls that each received byte may cost. 100 bytes are added to the number received."""

valid_frames = st.one_of(
    st.builds(
        lambda sid, block, flags: frame(frames.HEADERS, flags, sid, block),
        IDS,
        st.sampled_from(BLOCKS),
        st.sampled_from([END_HEADERS, END_HEADERS | END_STREAM, 0]),
    ),
    st.builds(
        lambda sid, body, flags: frame(frames.DATA, flags, sid, message(body)),
        IDS,
        st.sampled_from([b"", b"3", b"70000"]),
        st.sampled_from([0, END_STREAM]),
    ),
    st.builds(frames.window_update, IDS, st.integers(0, 2**31 - 1)),
    st.builds(frames.rst_stream, IDS, st.integers(0, 20)),
    st.builds(lambda key, value: frames.settings({key: value}), st.integers(0, 7), st.integers(0, 2**32 - 1)),
    st.builds(frame, st.integers(0, 12), st.integers(0, 255), IDS, st.binary(max_size=40)),
)
sessions = st.lists(valid_frames, max_size=25).map(lambda parts: b"".join(parts))


def feed(data: bytes, cuts: list[int]) -> bytes:
    peer = Peer()
    written = b""
    edges = sorted({0, len(data), *(cut for cut in cuts if cut < len(data))})
    for start, end in pairwise(edges):
        peer.send(data[start:end])
    for _ in range(50):
        written += peer.connection.take_output()
    peer.connection.connection_lost()
    assert peer.stats.handler_errors <= 25
    assert peer.connection.partial_bytes == 0
    assert peer.connection.outbox.queued_bytes == 0
    assert not peer.connection.streams
    assert all(stream.closed == 1 for stream in peer.service.streams)
    return written


@settings(max_examples=examples(300))
@given(sessions, st.lists(st.integers(1, 400), max_size=8))
def test_chunking_changes_nothing(data: bytes, cuts: list[int]) -> None:
    assert feed(data, cuts) == feed(data, [])


@settings(max_examples=examples(200))
@given(sessions, st.lists(st.tuples(st.integers(0, 600), st.integers(0, 255)), max_size=6))
def test_corrupt_sessions(data: bytes, mutations: list[tuple[int, int]]) -> None:
    mutated = bytearray(data)
    for at, octet in mutations:
        if at < len(mutated):
            mutated[at] = octet
    feed(bytes(mutated), [])


@settings(max_examples=examples(200))
@given(st.binary(max_size=300), st.booleans())
def test_noise(data: bytes, after_preface: bool) -> None:
    peer = Peer(start=False)
    peer.send((PREFACE if after_preface else b"") + data)
    peer.connection.connection_lost()


@settings(max_examples=examples(200))
@given(sessions)
def test_noise_for_a_client(data: bytes) -> None:
    connection = ClientConnection(DEFAULT_LIMITS, Stats(), lambda: None, lambda: None, 0.0)
    connection.receive_data(frames.settings({}) + data, 0.0)
    connection.connection_lost()


def _mutated(rng: random.Random, seeds: list[bytes]) -> bytes:
    """Fragments of valid sessions, with a few bytes changed, removed or inserted."""
    data = bytearray()
    for _ in range(rng.randint(1, 6)):
        data += rng.choice(seeds)
    for _ in range(rng.randint(0, 4)):
        at = rng.randrange(len(data))
        kind = rng.randrange(4)
        if kind == 0:
            data[at] = rng.randrange(256)
        elif kind == 1:
            data[at] ^= 1 << rng.randrange(8)
        elif kind == 2:
            del data[at : at + rng.randint(1, 9)]
        else:
            data[at:at] = rng.randbytes(rng.randint(1, 9))
        if not data:
            return b"\0"
    return bytes(data)


@pytest.mark.slow
def test_many_corrupt_sessions() -> None:
    """RAFTKV_FUZZ_INPUTS sets their number, 2000 by default. A million take about five minutes.

    Whatever arrives, the connection leaks nothing and uses little CPU.
    """
    seeds = [
        *(frame(frames.HEADERS, END_HEADERS, stream_id, block) for block in BLOCKS for stream_id in (1, 3, 5)),
        *(frame(frames.DATA, END_STREAM, stream_id, message(b"3")) for stream_id in (1, 3, 5)),
        frame(frames.HEADERS, 0, 7, BLOCKS[0][:20]) + frame(frames.CONTINUATION, END_HEADERS, 7, BLOCKS[0][20:]),
        frame(frames.HEADERS, END_HEADERS, 9, b"\x40\x01a\x01b\x83\xbe\x3f\xe1\x1f"),
        frame(frames.DATA, frames.PADDED, 1, b"\x02" + message(b"x") + b"\0\0"),
        frame(frames.PRIORITY, 0, 1, bytes(5)),
        frames.settings({1: 100, 4: 70_000, 5: 20_000}),
        frames.window_update(0, 1000) + frames.window_update(1, 1000),
        frames.rst_stream(1, 8),
        frames.ping(bytes(8), ack=False) + frames.ping(bytes(8), ack=True),
        frames.goaway(0, 0),
    ]
    inputs = int(os.environ.get("RAFTKV_FUZZ_INPUTS", "2000"))
    for number in range(inputs):
        data = _mutated(random.Random(number), seeds)
        try:
            calls = calls_during(partial(feed, data, [len(data) // 2]))
        except BaseException as error:  # the HPACK decoder panics in native code with one of these
            error.add_note(f"input {number}: {data.hex()}")
            raise
        assert calls < CALLS_PER_BYTE * (len(data) + 100), f"input {number}: {data.hex()}"
