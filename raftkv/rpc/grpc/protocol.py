"""The gRPC protocol on top of HTTP/2: message framing, compression, timeouts, status trailers.

Turns the payload of DATA frames into messages, and the status of a call into a header block. Follows gRPC's
PROTOCOL-HTTP2 and uses the error texts of grpc-go. Independent of connections.
"""

from __future__ import annotations

import zlib
from collections.abc import Iterable, Iterator
from struct import Struct
from typing import Final
from urllib.parse import quote_from_bytes, unquote_to_bytes

from raftkv.rpc.codes import Code, RpcError
from raftkv.rpc.http2.headers import literal, literal_indexed_name

PREFIX: Final = Struct(">BI")
"""Compressed flag and length before each message."""
PREFIX_BYTES: Final = 5

MAX_TIMEOUT_DIGITS: Final = 8
_UNIT_S: Final = {b"H": 3600.0, b"M": 60.0, b"S": 1.0, b"m": 1e-3, b"u": 1e-6, b"n": 1e-9}

_UNQUOTED: Final = bytes(range(0x20, 0x7F)).replace(b"%", b"")

CONTENT_TYPE: Final = b"application/grpc"
ACCEPT_ENCODING: Final = b"identity,gzip"

# In the static table 0x88 is `:status: 200`, and 31 is the index of `content-type`.
RESPONSE_BLOCK: Final = b"\x88" + literal_indexed_name(31, CONTENT_TYPE)
"""Head of every response. It does not use the dynamic table, so it is the same for all connections."""
OK_TRAILERS: Final = literal(b"grpc-status", b"0") + literal(b"grpc-message", b"")
"""With an empty message, as from etcd: the Erlang client eetcd waits for exactly these two fields."""


def is_grpc_content_type(value: bytes) -> bool:
    return value == CONTENT_TYPE or value.startswith((b"application/grpc+", b"application/grpc;"))


def error_trailers(code: Code, text: str) -> bytes:
    return literal(b"grpc-status", b"%d" % code) + literal(b"grpc-message", percent_encode(text))


def unsupported_encoding_trailers(encoding: bytes) -> tuple[str, bytes]:
    """Text and extra trailers for a grpc-encoding that we do not support."""
    name = encoding.decode("utf-8", "replace")
    text = f'grpc: Decompressor is not installed for grpc-encoding "{name}"'
    return text, literal(b"grpc-accept-encoding", ACCEPT_ENCODING)


def percent_encode(text: str) -> bytes:
    """For `grpc-message`: printable ASCII except `%` stays, every other byte of the UTF-8 text becomes %XX."""
    raw = text.encode("utf-8", "replace")
    if raw.isascii() and b"%" not in raw and text.isprintable():
        return raw
    return quote_from_bytes(raw, _UNQUOTED).encode()


def percent_decode(value: bytes) -> str:
    """The inverse. Invalid sequences are kept as they are, because the text is for people."""
    return unquote_to_bytes(value).decode("utf-8", "replace")


def parse_timeout(value: bytes, max_digits: int = MAX_TIMEOUT_DIGITS) -> float:
    """Seconds of a `grpc-timeout`. Raises RpcError INTERNAL, as grpc-go does, if it is malformed."""
    digits = value[:-1]
    unit_s = _UNIT_S.get(value[-1:])
    if unit_s is None or not digits.isdigit() or len(digits) > max_digits:
        raise RpcError(Code.INTERNAL, f"malformed grpc-timeout: {value.decode('utf-8', 'replace')!r}")
    return int(digits) * unit_s


def format_timeout(timeout_s: float) -> bytes:
    """A `grpc-timeout` in the finest unit that needs at most eight digits. Rounded up, never down."""
    for unit, unit_s in ((b"n", 1e-9), (b"u", 1e-6), (b"m", 1e-3), (b"S", 1.0), (b"M", 60.0)):
        count = -int(-max(timeout_s, 0.0) // unit_s)
        if count < 10**MAX_TIMEOUT_DIGITS:
            return b"%d%b" % (count, unit)
    return b"99999999H"


def metadata_text(fields: Iterable[tuple[bytes, bytes]]) -> dict[str, str]:
    """First value of each key, as `Call.metadata` returns it."""
    found: dict[str, str] = {}
    for name, value in fields:
        found.setdefault(name.decode("ascii", "surrogateescape"), value.decode("utf-8", "surrogateescape"))
    return found


SHORT_PART_BYTES: Final = 2048


class MessageReader:
    """Splits the bytes of one direction of one stream into messages.

    The parts of a message are joined once, when it is complete.
    """

    __slots__ = ("_compressed", "_gzip", "_limit", "_missing", "_parts", "_prefix", "buffered_bytes")

    def __init__(self, max_message_bytes: int, gzip: bool) -> None:
        self._prefix = b""
        """An incomplete prefix."""
        self._parts: list[bytes | bytearray | memoryview] = []
        """The parts of the current message received so far, without its prefix."""
        self._missing = 0
        """Bytes of the current message still to arrive; 0 while waiting for a prefix."""
        self._compressed = 0
        self.buffered_bytes = 0
        """Bytes received of the incomplete message, including its prefix."""
        self._limit = max_message_bytes
        self._gzip = gzip

    @property
    def expected_bytes(self) -> int:
        """The full size of the incomplete message. 0 if there is none, or its prefix is incomplete."""
        return self.buffered_bytes + self._missing if self._missing else 0

    def feed(self, payload: bytes | memoryview) -> Iterator[bytes]:
        """Messages completed by this payload, each decompressed only when it is asked for. Consume all of them before
        the next call. Raises RpcError when one is invalid."""
        size = len(payload)
        if size < self._missing:
            self._add(payload)
            return
        pos = 0
        if self._missing:
            pos = self._missing
            self._parts.append(payload if pos == size else payload[:pos])
            body = b"".join(self._parts)
            self._parts, self._missing = [], 0
            yield self._unpacked(body)
        elif self._prefix:
            payload = self._prefix + payload
            size = len(payload)
        while size - pos >= PREFIX_BYTES:
            self._compressed, length = PREFIX.unpack_from(payload, pos)
            self._check_prefix(self._compressed, length)
            pos += PREFIX_BYTES
            if length > size - pos:
                self._missing = length
                self.buffered_bytes = PREFIX_BYTES
                self._prefix = b""
                if pos < size:
                    self._add(payload[pos:])
                return
            yield self._unpacked(bytes(payload[pos : pos + length]))
            pos += length
        self._prefix = bytes(payload[pos:])
        self.buffered_bytes = size - pos

    def _add(self, payload: bytes | memoryview) -> None:
        """Short payloads are coalesced: as separate objects they could take fifty times their size."""
        parts = self._parts
        self._missing -= len(payload)
        self.buffered_bytes += len(payload)
        if len(payload) >= SHORT_PART_BYTES or not parts:
            parts.append(payload)
        elif isinstance(parts[-1], bytearray):
            parts[-1] += payload
        else:
            parts.append(bytearray(payload))

    def _unpacked(self, body: bytes) -> bytes:
        return _gunzip(body, self._limit) if self._compressed else body

    def _check_prefix(self, compressed: int, size: int) -> None:
        if compressed > 1:
            raise RpcError(Code.INTERNAL, f"grpc: received unexpected payload format {compressed}")
        if compressed and not self._gzip:
            raise RpcError(Code.INTERNAL, "grpc: compressed flag set with identity or empty encoding")
        if size > self._limit:
            raise message_too_large(size, self._limit)


def message_too_large(size: int, limit: int) -> RpcError:
    return RpcError(Code.RESOURCE_EXHAUSTED, f"grpc: received message larger than max ({size} vs. {limit})")


def _gunzip(body: bytes, limit: int) -> bytes:
    """Decompress one gzip message, and stop as soon as it exceeds the limit."""
    inflater = zlib.decompressobj(wbits=31)
    try:
        message = inflater.decompress(body, limit + 1)
    except zlib.error as error:
        raise RpcError(Code.INTERNAL, f"grpc: failed to decompress the received message: {error}") from error
    if len(message) > limit:
        raise message_too_large(len(message), limit)
    if not inflater.eof or inflater.unused_data:
        raise RpcError(Code.INTERNAL, "grpc: failed to decompress the received message: unexpected EOF")
    return message
