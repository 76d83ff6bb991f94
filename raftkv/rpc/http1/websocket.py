"""A WebSocket after an HTTP/1.1 upgrade (RFC 6455), with wsproto and without a socket: bytes in, messages out.

Handles frames, pings and the closing handshake. Does not interpret the messages.
"""

from __future__ import annotations

from collections.abc import Callable

from wsproto.connection import Connection, ConnectionType
from wsproto.events import BytesMessage, CloseConnection, Ping, TextMessage
from wsproto.frame_protocol import CloseReason
from wsproto.utilities import LocalProtocolError, RemoteProtocolError, generate_accept_token


def accept_token(key: str) -> str:
    """The `sec-websocket-accept` for the `sec-websocket-key` of a request."""
    return generate_accept_token(key.encode("latin-1")).decode("ascii")


class WebSocket:
    """The server's end of an open WebSocket. Once `closed`, nothing more is written or read."""

    __slots__ = ("_connection", "_max_text_bytes", "_on_text", "_text", "_write", "closed")

    def __init__(
        self, first: bytes, write: Callable[[bytes], None], on_text: Callable[[str], None], max_text_bytes: int
    ) -> None:
        """`first`: the bytes that came directly after the request."""
        self._connection = Connection(ConnectionType.SERVER, trailing_data=first)
        self._write = write
        self._on_text = on_text
        self._max_text_bytes = max_text_bytes
        self._text = bytearray()
        """The current message so far. If it exceeds `max_text_bytes`, the socket is closed with 1009."""
        self.closed = False

    def receive(self, data: bytes, may_respond: bool, must_pause: Callable[[], bool] = lambda: False) -> bool:
        """`may_respond`: whether the client is reading our output. If not, its pings get no pong.

        Returns True if it has stopped because of `must_pause`. The next call continues."""
        try:
            self._connection.receive_data(data)
            for event in self._connection.events():
                if isinstance(event, TextMessage):
                    self._take(event.data.encode(), event.message_finished)
                elif isinstance(event, BytesMessage):
                    self._take(event.data, event.message_finished)
                elif isinstance(event, Ping):
                    if may_respond:
                        self._write(self._connection.send(event.response()))
                elif isinstance(event, CloseConnection):
                    self._write(self._connection.send(event.response()))
                    self.closed = True
                if self.closed or must_pause():
                    return not self.closed
        except RemoteProtocolError:
            self.close(CloseReason.PROTOCOL_ERROR)
        return False

    def _take(self, part: bytes | bytearray, is_last: bool) -> None:
        self._text += part
        if len(self._text) > self._max_text_bytes:
            self.close(CloseReason.MESSAGE_TOO_BIG)
        elif is_last:
            whole = self._text.decode("utf-8", "replace")
            self._text.clear()
            self._on_text(whole)

    def send(self, text: str, is_last: bool = True) -> None:
        if not self.closed:
            self._write(self._connection.send(TextMessage(data=text, message_finished=is_last)))

    def close(self, reason: CloseReason = CloseReason.NORMAL_CLOSURE) -> None:
        if self.closed:
            return
        self.closed = True
        try:
            self._write(self._connection.send(CloseConnection(code=reason)))
        except LocalProtocolError:
            pass  # the client closed first, and we have responded
