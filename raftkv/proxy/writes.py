"""Recognizes writes in the bytes that a program sends to a member, over gRPC or the JSON gateway.

A write is a call that can change keys. A transaction is one only if it has a put or a delete, in any branch and at any
depth: Go's STM, for example, reads with transactions. One that cannot be decoded counts as a write.

A write counts with its last byte. Until then the program may need the member's window updates, or its status 100.
"""

from __future__ import annotations

import json
import re
from collections.abc import Iterator
from contextlib import suppress
from typing import Any, Final
from urllib.parse import unquote

from google.protobuf.message import DecodeError

from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import RpcError
from raftkv.rpc.grpc.protocol import MessageReader
from raftkv.rpc.http1.requests import RequestError, RequestReader
from raftkv.rpc.http1.websocket import WebSocket
from raftkv.rpc.http2 import frames
from raftkv.rpc.http2.headers import Header, HeaderReader

_WRITE_PATH: Final = re.compile(
    r"/(?:(?P<grpc>etcdserverpb\.|v3lockpb\.|v3electionpb\.)|v3(?:beta)?/)"
    r"(?:kv/(?:put|deleterange|(?P<txn>txn))|(?:kv/)?lease/(?:lease)?revoke"
    r"|lock/(?:un)?lock|election/(?:campaign|proclaim|resign))\b",
    re.IGNORECASE,
)
"""The calls that can change keys. Apart from their prefix and case, the paths of gRPC and the gateway are alike."""
_JSON_WRITES: Final = ("request_put", "requestPut", "request_delete_range", "requestDeleteRange")
_MAX_HEADER_BYTES: Final = 1 << 20
_MAX_REQUEST_BYTES: Final = 1 << 28
"""Far above the request limit of a member, which is 1.5 MiB by default."""

_Path = re.Match[str]
"""A match of `_WRITE_PATH`."""
_Requests = Iterator[tuple[_Path, bytes]]
"""Complete requests to such paths, in protobuf or JSON."""


class WriteDetector:
    """Follows one connection from its first byte."""

    def __init__(self) -> None:
        self._start = b""
        """The first bytes, until they show the protocol."""
        self._protocol: _Http1 | _Http2 | None = None

    def count_writes(self, data: bytes) -> int:
        """Returns how many writes these bytes complete. Raises Http2Error."""
        if self._protocol is None:
            self._start += data
            if len(self._start) < len(frames.PREFACE) and frames.PREFACE.startswith(self._start):
                return 0
            self._protocol = _Http2() if self._start.startswith(frames.PREFACE) else _Http1()
            data = self._start.removeprefix(frames.PREFACE)
        return sum(_is_write(path, request) for path, request in self._protocol.read(data))


class _Http1:
    def __init__(self) -> None:
        self._requests = RequestReader(_MAX_REQUEST_BYTES)
        self._path: _Path | None = None
        """Of the latest request."""
        self._socket: WebSocket | None = None
        self._messages: list[str] = []

    def read(self, data: bytes) -> _Requests:
        if self._socket is None:
            with suppress(RequestError):  # the member rejects it too, and closes the connection
                yield from self._read_requests(data)
        elif self._path and not self._socket.closed:
            self._socket.receive(data, may_respond=False)
            while self._messages:
                yield self._path, self._messages.pop().encode()

    def _read_requests(self, data: bytes) -> _Requests:
        self._requests.receive(data)
        for request in iter(self._requests.next, None):
            self._path = _write_path(request.target)
            if request.wants_socket:
                self._socket = WebSocket(b"", lambda _reply: None, self._messages.append, _MAX_REQUEST_BYTES)
                yield from self.read(self._requests.take_rest())
            elif self._path and request.method == "POST":
                yield self._path, request.body


class _Http2:
    def __init__(self) -> None:
        self._unread = b""
        self._headers = HeaderReader(_write_path_in, _MAX_HEADER_BYTES)
        self._header_block = b""
        self._streams: dict[int, _Stream] = {}
        """Those that may be writes, until the program ends them."""

    def read(self, data: bytes) -> _Requests:
        self._unread += data
        start = 0
        while (payload_start := start + frames.FRAME_HEADER_BYTES) <= len(self._unread):
            length_and_type, flags, stream_id = frames.HEADER.unpack_from(self._unread, start)
            end = payload_start + (length_and_type >> 8)
            if end > len(self._unread):
                break
            yield from self._read_frame(length_and_type & 0xFF, flags, stream_id, self._unread[payload_start:end])
            start = end
        self._unread = self._unread[start:]

    def _read_frame(self, frame_type: int, flags: int, stream_id: int, payload: bytes) -> _Requests:
        if frame_type in (frames.HEADERS, frames.CONTINUATION):
            self._header_block += frames.strip_padding(flags, payload)
            if flags & frames.END_HEADERS:
                path = self._headers.read(self._header_block)
                self._header_block = b""
                if path:
                    self._streams[stream_id] = _Stream(path)
        elif frame_type == frames.DATA and stream_id in self._streams:
            is_last = bool(flags & frames.END_STREAM)
            stream = self._streams.pop(stream_id) if is_last else self._streams[stream_id]
            yield from stream.read(frames.strip_padding(flags, payload), is_last)
        elif frame_type == frames.RST_STREAM:
            self._streams.pop(stream_id, None)


class _Stream:
    """One request over HTTP/2."""

    def __init__(self, path: _Path) -> None:
        self._path = path
        self._messages = MessageReader(_MAX_REQUEST_BYTES, gzip=True)
        self._json = bytearray()

    def read(self, data: bytes, is_last: bool) -> _Requests:
        if self._path["grpc"]:
            # A member may respond as soon as it has the message, before the stream ends.
            with suppress(RpcError):  # the member rejects it too
                for message in self._messages.feed(data):
                    yield self._path, message
        else:
            self._json += data
            if is_last:
                yield self._path, bytes(self._json)


def _write_path(target: str) -> _Path | None:
    return _WRITE_PATH.search(re.sub("//+", "/", unquote(target.partition("?")[0])))


def _write_path_in(headers: list[Header]) -> _Path | None:
    return next((_write_path(value.decode("latin-1")) for name, value, _ in headers if name == b":path"), None)


def _is_write(path: _Path, request: bytes) -> bool:
    if not path["txn"]:
        return True
    try:
        if path["grpc"]:
            return _has_write(rpc_pb2.TxnRequest.FromString(request))
        return _has_json_write(request)
    except (DecodeError, ValueError, RecursionError):
        return True


def _has_write(txn: rpc_pb2.TxnRequest) -> bool:
    return any(
        op.HasField("request_put") or op.HasField("request_delete_range") or _has_write(op.request_txn)
        for op in (*txn.success, *txn.failure)
    )


def _has_json_write(txn: bytes) -> bool:
    objects: list[dict[str, Any]] = []

    def collect(found: dict[str, Any]) -> dict[str, Any]:
        objects.append(found)
        return found

    json.loads(txn or b"{}", object_hook=collect)
    return any(each.get(name) is not None for each in objects for name in _JSON_WRITES)
