"""Recognizes writes in the bytes that a program sends to a member, over gRPC or the JSON gateway."""

from __future__ import annotations

import re
from typing import Final

from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.headers import Header, HeaderReader

_WRITE_PATH: Final = (
    rb"/(?:etcdserverpb\.|v3lockpb\.|v3electionpb\.|v3(?:beta)?/)"
    rb"(?:kv/(?:put|deleterange|txn)|(?:kv/)?lease/(?:lease)?revoke|lock/(?:un)?lock|election/(?:campaign|proclaim|resign))\b"
)
"""The calls that can change keys. Apart from their prefix and case, the paths of gRPC and the gateway are alike."""
_HTTP2_WRITE: Final = re.compile(_WRITE_PATH, re.IGNORECASE)
_HTTP1_WRITE: Final = re.compile(rb"(?:POST|GET) \S*" + _WRITE_PATH + rb".*?\r\n\r\n.", re.IGNORECASE | re.DOTALL)
"""Up to the first byte of the body or WebSocket message. Until then the client may wait for status 100 or 101."""
_HTTP1_LOOKBACK_BYTES: Final = 16 * 1024
"""Enough for the headers of a request that arrives in parts."""
_MAX_HEADER_BYTES: Final = 1 << 20


class WriteDetector:
    """Follows one connection from its first byte."""

    def __init__(self) -> None:
        self._unread = b""
        self._is_http2: bool | None = None
        self._headers = HeaderReader(_is_write, _MAX_HEADER_BYTES)
        self._header_block = b""
        self._write_streams: set[int] = set()

    def completes_write(self, data: bytes) -> bool:
        """Whether, with these bytes, a write needs nothing more from the member. Raises Http2Error."""
        self._unread += data
        if self._is_http2 is None:
            if len(self._unread) < len(frames.PREFACE) and frames.PREFACE.startswith(self._unread):
                return False
            self._is_http2 = self._unread.startswith(frames.PREFACE)
            self._unread = self._unread.removeprefix(frames.PREFACE)
        return self._read_frames() if self._is_http2 else self._read_http1()

    def _read_http1(self) -> bool:
        *earlier, rest = _HTTP1_WRITE.split(self._unread)
        self._unread = rest[-_HTTP1_LOOKBACK_BYTES:]
        return bool(earlier)

    def _read_frames(self) -> bool:
        """Only the last frame of a write counts, because a large one needs the member's window updates until then."""
        is_complete, start = False, 0
        while (payload_start := start + frames.FRAME_HEADER_BYTES) <= len(self._unread):
            length_and_type, flags, stream_id = frames.HEADER.unpack_from(self._unread, start)
            end, frame_type = payload_start + (length_and_type >> 8), length_and_type & 0xFF
            if end > len(self._unread):
                break
            if frame_type in (frames.HEADERS, frames.CONTINUATION):
                self._read_headers(flags, stream_id, self._unread[payload_start:end])
            elif frame_type == frames.DATA and flags & frames.END_STREAM and stream_id in self._write_streams:
                self._write_streams.remove(stream_id)
                is_complete = True
            start = end
        self._unread = self._unread[start:]
        return is_complete

    def _read_headers(self, flags: int, stream_id: int, payload: bytes) -> None:
        self._header_block += frames.strip_padding(flags, payload)
        if flags & frames.END_HEADERS:
            block, self._header_block = self._header_block, b""
            if self._headers.read(block):
                self._write_streams.add(stream_id)


def _is_write(headers: list[Header]) -> bool:
    return any(name == b":path" and _HTTP2_WRITE.search(value) for name, value, _ in headers)
