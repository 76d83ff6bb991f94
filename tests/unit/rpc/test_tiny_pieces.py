"""A body takes as much memory as it has bytes, even if it comes in pieces of two.

As objects they would take 25 times as much, and the limits for bodies would not hold.
"""

from __future__ import annotations

import tracemalloc
from collections.abc import Callable, Iterable

import pytest
from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, TextMessage

from raftkv.rpc.http1.connection import Http1Connection
from raftkv.rpc.http2.frames import DATA, frame
from raftkv.rpc.limits import Limits
from raftkv.rpc.stats import Stats
from tests.unit.rpc.kit import HTTP_REQUEST, Peer
from tests.unit.rpc.test_http_streams import UPGRADE

PIECES = 5000
PIECE = b"ab"


def http1(opening: bytes) -> Callable[[bytes], None]:
    connection = Http1Connection(
        lambda exchange: exchange.open_socket(None, lambda _text: None),
        *(Limits(), Stats(), "peer:1", False, None, lambda: None, 0.0),
    )
    connection.receive_data(opening, 0.0)
    return lambda data: connection.receive_data(data, 0.0)


def http2() -> Callable[[bytes], None]:
    peer = Peer(is_tls=True)
    peer.headers(1, HTTP_REQUEST)
    return peer.send


def websocket(kind: type[BytesMessage | TextMessage]) -> tuple[Callable[[bytes], None], Iterable[bytes]]:
    client = Connection(ConnectionType.CLIENT)
    data = PIECE if kind is BytesMessage else PIECE.decode()
    return http1(UPGRADE), [client.send(kind(data=data, message_finished=False)) for _ in range(PIECES)]


CHUNKED = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
WAYS: dict[str, Callable[[], tuple[Callable[[bytes], None], Iterable[bytes]]]] = {
    "HTTP/1.1": lambda: (http1(CHUNKED), [b"2\r\n" + PIECE + b"\r\n"] * PIECES),
    "HTTP/2": lambda: (http2(), [frame(DATA, 0, 1, PIECE)] * PIECES),
    "WebSocket, text": lambda: websocket(TextMessage),
    "WebSocket, binary": lambda: websocket(BytesMessage),
}


@pytest.mark.parametrize("way", WAYS)
def test_a_body_in_tiny_pieces_takes_little_memory(way: str) -> None:
    send, pieces = WAYS[way]()
    tracemalloc.start()
    try:
        for piece in pieces:
            send(piece)
        taken_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken_bytes < 3 * PIECES * len(PIECE)
