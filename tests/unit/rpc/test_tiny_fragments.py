"""A body takes about as much memory as it has bytes, even if it arrives in two-byte fragments.

As separate objects they would take 25 times as much, which would defeat the limits on bodies.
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

FRAGMENTS = 5000
FRAGMENT = b"ab"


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
    data = FRAGMENT if kind is BytesMessage else FRAGMENT.decode()
    return http1(UPGRADE), [client.send(kind(data=data, message_finished=False)) for _ in range(FRAGMENTS)]


CHUNKED = b"POST / HTTP/1.1\r\nHost: x\r\nTransfer-Encoding: chunked\r\n\r\n"
PROTOCOLS: dict[str, Callable[[], tuple[Callable[[bytes], None], Iterable[bytes]]]] = {
    "HTTP/1.1": lambda: (http1(CHUNKED), [b"2\r\n" + FRAGMENT + b"\r\n"] * FRAGMENTS),
    "HTTP/2": lambda: (http2(), [frame(DATA, 0, 1, FRAGMENT)] * FRAGMENTS),
    "WebSocket, text": lambda: websocket(TextMessage),
    "WebSocket, binary": lambda: websocket(BytesMessage),
}


@pytest.mark.slow
@pytest.mark.parametrize("protocol", PROTOCOLS)
def test_body_in_tiny_fragments_takes_little_memory(protocol: str) -> None:
    send, fragments = PROTOCOLS[protocol]()
    tracemalloc.start()
    try:
        for fragment in fragments:
            send(fragment)
        taken_bytes, _ = tracemalloc.get_traced_memory()
    finally:
        tracemalloc.stop()
    assert taken_bytes < 3 * FRAGMENTS * len(FRAGMENT)
