"""What a connection has sent before it has had any response, and what that shows of its client."""

from __future__ import annotations

from typing import Final

from raftkv.rpc.http2 import frames

OWN_OPENING: Final = frames.PREFACE + frames.settings(
    {
        frames.SETTINGS_ENABLE_PUSH: 0,
        frames.SETTINGS_INITIAL_WINDOW_SIZE: 1 << 20,
        frames.SETTINGS_MAX_FRAME_SIZE: 1 << 16,
        frames.SETTINGS_MAX_HEADER_LIST_SIZE: 1 << 16,
    }
)
"""All that raftkv's gRPC clients send before the server has responded. Released clients send it too, so it is fixed."""
GO_OPENING: Final = frames.PREFACE + frames.settings({})
"""The same for gRPC for Go, with the options of etcd's client."""
HEAD_BYTES: Final = 16 * 1024
"""This much is enough to recognize a client."""


class Opening:
    __slots__ = ("_frame_types", "_next_frame", "data")

    def __init__(self) -> None:
        self.data = bytearray()
        self._next_frame = len(frames.PREFACE)
        self._frame_types: set[int] = set()
        """Of the HTTP/2 frames before `_next_frame`."""

    @property
    def head(self) -> bytes:
        return bytes(self.data[:HEAD_BYTES])

    @property
    def is_go_client(self) -> bool:
        return self.data.startswith(GO_OPENING)

    @property
    def awaits_greeting(self) -> bool:
        """Whether this is another gRPC library than ours. It sends its calls elsewhere until it has our SETTINGS."""
        is_http2 = self.data.startswith(frames.PREFACE)
        return is_http2 and not self.data.startswith(OWN_OPENING) and not self._has_frame(frames.HEADERS)

    @property
    def has_cancelled(self) -> bool:
        """Whether an HTTP/2 client has sent a request without waiting for us, and has then given up on it."""
        return self.data.startswith(frames.PREFACE) and self._has_frame(frames.RST_STREAM)

    def _has_frame(self, frame_type: int) -> bool:
        while self._next_frame + frames.FRAME_HEADER_BYTES <= len(self.data):
            word, _, _ = frames.HEADER.unpack_from(self.data, self._next_frame)
            self._frame_types.add(word & 0xFF)
            self._next_frame += frames.FRAME_HEADER_BYTES + (word >> 8)
        return frame_type in self._frame_types
