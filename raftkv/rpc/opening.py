"""What a connection has sent before it has had any response."""

from __future__ import annotations

from contextlib import suppress
from typing import Final

from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.headers import HeaderReader

OWN_OPENING: Final = frames.PREFACE + frames.settings(
    {
        frames.SETTINGS_ENABLE_PUSH: 0,
        frames.SETTINGS_INITIAL_WINDOW_SIZE: 1 << 20,
        frames.SETTINGS_MAX_FRAME_SIZE: 1 << 16,
        frames.SETTINGS_MAX_HEADER_LIST_SIZE: 1 << 16,
    }
)
"""All that raftkv's gRPC clients send before the server has responded. Released clients send it too, so it is fixed."""
HEAD_BYTES: Final = 16 * 1024
"""The headers of a probe, or of raftkv's own client, are shorter than this."""


class Opening:
    __slots__ = ("_first_frames", "_next_frame", "data")

    def __init__(self) -> None:
        self.data = bytearray()
        self._next_frame = len(frames.PREFACE)
        self._first_frames: dict[int, int] = {}
        """For each type of the HTTP/2 frames before `_next_frame`, the offset of the first one."""

    @property
    def head(self) -> bytes:
        return bytes(self.data[:HEAD_BYTES])

    @property
    def path(self) -> bytes:
        """The path of the first request, in HTTP/1.1 or HTTP/2. Empty until it has arrived."""
        if not self.data.startswith(frames.PREFACE):
            words = self.head.split(b" ", 2)
            return words[1] if len(words) == 3 else b""
        if (at := self._find_frame(frames.HEADERS)) is not None:
            word, flags, _ = frames.HEADER.unpack_from(self.data, at)
            payload = self.head[at + frames.FRAME_HEADER_BYTES :][: word >> 8]
            with suppress(frames.Http2Error):  # it is incomplete, or malformed
                headers = HeaderReader(list, HEAD_BYTES).read(frames.strip_padding(flags, payload))
                return next((value for name, value, _ in headers if name == b":path"), b"")
        return b""

    @property
    def has_cancelled(self) -> bool:
        """Whether an HTTP/2 client has sent a request without waiting for us, and has then given up on it."""
        return self.data.startswith(frames.PREFACE) and self._find_frame(frames.RST_STREAM) is not None

    def _find_frame(self, frame_type: int) -> int | None:
        while self._next_frame + frames.FRAME_HEADER_BYTES <= len(self.data):
            word, _, _ = frames.HEADER.unpack_from(self.data, self._next_frame)
            self._first_frames.setdefault(word & 0xFF, self._next_frame)
            self._next_frame += frames.FRAME_HEADER_BYTES + (word >> 8)
        return self._first_frames.get(frame_type)
