"""Header blocks: decodes and checks those of the peer, and encodes ours (HPACK, RFC 7541).

Owns the HPACK state of one direction of one connection, and the rules of RFC 9113 sections 8.2 and 8.3 for the fields
of a request or a response. Knows nothing of streams or gRPC.

A block that does not change the dynamic table keeps its meaning until the table next changes. So the result is
cached under the bytes of the block, and a busy client costs one dict lookup per request.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Hashable, Sequence
from typing import Final, Generic, TypeVar

from jh2._hazmat import Decoder, Encoder, HPACKError, OversizedHeaderListError

from raftkv.rpc.http2.frames import DEFAULT_TABLE_BYTES, ErrorCode, Http2Error

Header = tuple[bytes, bytes, bool]
"""Name, value, and whether the sender marked it never-indexed."""

T = TypeVar("T")

MAX_CACHED_BLOCKS: Final = 256
"""Size of each connection's cache of header blocks. It is cleared when full, which costs one decode per block."""
MAX_CACHED_BLOCK_BYTES: Final = 1024
"""Longer blocks are decoded each time."""
FIELD_COST_BYTES: Final = 32
"""Counted for each field of a header list in addition to its name and value (RFC 9113 section 6.5.2)."""
TEXT_TOO_LARGE: Final = "header list too large"
NO_TABLE: Final = b"\x20"
"""Starts a block whose sender no longer uses a dynamic table: its size is now 0 (RFC 7541 section 6.3)."""

_HUFFMAN_BITS: Final = bytes.fromhex(
    "0d171c1c1c1c1c1c1c181e1c1c1e1c1c1c1c1c1c1c1c1e1c1c1c1c1c1c1c1c1c060a0a0c0d06080b0a0a080b0806060605050506"
    "06060606060607080f060c0a0d06070707070707070707070707070707070707070707070807080d130d0e060f05060506050606"
    "060507070606060506070605050607070707070f0b0e0d1c14161414161616171617171717171817181816171817171717151617"
    "1617171816151416161717151716161815161717151516151716171714161616171616171a1a1413161716191a1a1a1b1b1a1819"
    "13151a1b1b1a1b1815151a1a1c1b1b1b14181415161515171616191918181a171a1b1a1a1b1b1b1b1b1c1b1b1b1b1b1a"
)
"""Length in bits of each byte's Huffman code (RFC 7541 appendix B)."""

_INDEXED: Final = re.compile(rb"[\x80-\xfe]*+")
"""A run of fields that are each a table index in one byte. Such fields leave the table as it is."""


class HeaderReader(Generic[T]):
    """Decodes blocks in order of arrival, and returns the result of `interpret` for their header lists."""

    __slots__ = ("_decoder", "_interpret", "_max_list_bytes", "cache")

    def __init__(self, interpret: Callable[[list[Header]], T], max_list_bytes: int) -> None:
        self._max_list_bytes = max_list_bytes
        self._decoder = Decoder(max_list_bytes)
        self._interpret = interpret
        self.cache: Final[dict[bytes, T]] = {}
        """Callers check this first, and call `read` on a miss."""

    def read(self, block: bytes) -> T:
        """Decode a block that is not cached. Raises Http2Error if that fails: the tables of both sides would then
        differ, so the connection must close (RFC 9113 section 4.3)."""
        # Validate first: the decoder aborts in native code if a block is truncated.
        changes, huffman, count = _walk(block)
        # The decoder does not count the 32 bytes for each field: it would accept 64 KiB of empty fields.
        names_and_values_bytes = self._max_list_bytes - count * FIELD_COST_BYTES
        if names_and_values_bytes < 0:
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, TEXT_TOO_LARGE)
        try:
            headers = self._decoder.decode(block, True)
        except OversizedHeaderListError as error:
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, TEXT_TOO_LARGE) from error
        except HPACKError as error:
            raise Http2Error(ErrorCode.COMPRESSION_ERROR, str(error)) from error
        if sum(len(name) + len(value) for name, value, _ in headers) > names_and_values_bytes:
            raise Http2Error(ErrorCode.ENHANCE_YOUR_CALM, TEXT_TOO_LARGE)
        for field, part, length, last_octet in huffman:
            _check_padding(headers[field][part], length, last_octet)
        value = self._interpret(headers)
        if changes:
            self.cache.clear()
        elif len(block) <= MAX_CACHED_BLOCK_BYTES:
            if len(self.cache) >= MAX_CACHED_BLOCKS:
                self.cache.clear()
            self.cache[block] = value
        return value


HuffmanString = tuple[int, int, int, int]
"""Field number, 0 for its name and 1 for its value, encoded length, last byte."""


def _walk(block: bytes) -> tuple[bool, list[HuffmanString], int]:
    """Whether a block changes the dynamic table, its Huffman strings, and how many fields it has.

    Checks the structure of each field (RFC 7541 section 6), and that table size updates come first (section 4.2).
    """
    changes = False
    huffman: list[HuffmanString] = []
    pos = 0
    field = 0
    size = len(block)
    try:
        while True:
            run = _INDEXED.match(block, pos).end()  # type: ignore[union-attr]  # matches the empty run too
            field += run - pos
            pos = run
            if pos >= size:
                break
            first = block[pos]
            if first == 0xFF:
                _, pos = _read_integer(block, pos, 0x7F)
            elif first & 0xE0 == 0x20:
                if field:
                    raise Http2Error(ErrorCode.COMPRESSION_ERROR, "table size update after a field")
                changes = True
                _, pos = _read_integer(block, pos, 0x1F)
                continue
            else:
                changes = changes or first >= 0x40
                index, pos = _read_integer(block, pos, 0x3F if first & 0x40 else 0x0F)
                for part in (1,) if index else (0, 1):
                    is_huffman = block[pos] >= 0x80
                    length, pos = _read_integer(block, pos, 0x7F)
                    pos += length
                    if is_huffman and length:
                        huffman.append((field, part, length, block[pos - 1]))
            field += 1
    except IndexError:
        pos = size + 1
    if pos > size:
        raise Http2Error(ErrorCode.COMPRESSION_ERROR, "header block ends within a field")
    return changes, huffman, field


def _read_integer(block: bytes, pos: int, mask: int) -> tuple[int, int]:
    """An integer with a prefix (RFC 7541 section 5.1) and the position after it. May raise IndexError."""
    value = block[pos] & mask
    pos += 1
    if value < mask:
        return value, pos
    for shift in (0, 7, 14, 21):
        octet = block[pos]
        pos += 1
        value += (octet & 0x7F) << shift
        if octet < 0x80:
            return value, pos
    raise Http2Error(ErrorCode.COMPRESSION_ERROR, "integer too large")


def _check_padding(text: bytes, length: int, last_octet: int) -> None:
    """Huffman padding must be all ones (RFC 7541 section 5.2). The decoder has already checked its length."""
    ones = (1 << 8 * length - sum(text.translate(_HUFFMAN_BITS))) - 1
    if last_octet & ones != ones:
        raise Http2Error(ErrorCode.COMPRESSION_ERROR, "Huffman padding is not all ones")


_NAME_IS_VALID: Final = re.compile(rb"[!#$%&'*+\-.^_`|~0-9a-z]+").fullmatch
_VALUE_IS_INVALID: Final = re.compile(rb"[\x00\r\n]|\A[ \t]|[ \t]\Z").search
_CONNECTION_SPECIFIC: Final = frozenset(
    (b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade")
)
_REQUEST_PSEUDO: Final = frozenset((b":method", b":scheme", b":path", b":authority"))
_RESPONSE_PSEUDO: Final = frozenset((b":status",))


class MalformedHeadersError(Exception):
    """RFC 9113 section 8 forbids this header list. The block could be decoded, so it is only a stream error."""


class HeaderFields:
    """A validated header list. `pseudo` holds the fields that begin with a colon, `fields` the others."""

    __slots__ = ("content_length", "fields", "pseudo")

    def __init__(self, headers: list[Header], allowed_pseudo: frozenset[bytes], is_request: bool) -> None:
        self.pseudo: dict[bytes, bytes] = {}
        self.fields: list[tuple[bytes, bytes]] = []
        self.content_length: int | None = None
        for name, value, _ in headers:
            if name[:1] == b":":
                self._add_pseudo(name, value, allowed_pseudo)
            else:
                self._add_field(name, value, is_request)

    def _add_pseudo(self, name: bytes, value: bytes, allowed: frozenset[bytes]) -> None:
        if self.fields or name not in allowed or name in self.pseudo:
            raise MalformedHeadersError(f"misplaced, unknown or repeated {name!r}")
        if _VALUE_IS_INVALID(value):
            raise MalformedHeadersError(f"forbidden bytes in the value of {name!r}")
        self.pseudo[name] = value

    def _add_field(self, name: bytes, value: bytes, is_request: bool) -> None:
        if not _NAME_IS_VALID(name) or name in _CONNECTION_SPECIFIC:
            raise MalformedHeadersError(f"forbidden field {name!r}")
        if _VALUE_IS_INVALID(value):
            raise MalformedHeadersError(f"forbidden bytes in the value of {name!r}")
        if name == b"te" and is_request and value != b"trailers":
            raise MalformedHeadersError("te may only be trailers")
        if name == b"content-length":
            if not value.isdigit() or len(value) > 18 or self.content_length not in (None, int(value)):
                raise MalformedHeadersError("bad content-length")
            self.content_length = int(value)
        self.fields.append((name, value))


def check_request(headers: list[Header]) -> HeaderFields:
    """The head of a request (section 8.3.1). Raises MalformedHeadersError."""
    fields = HeaderFields(headers, _REQUEST_PSEUDO, is_request=True)
    for name in (b":method", b":scheme", b":path"):
        if not fields.pseudo.get(name):
            raise MalformedHeadersError(f"no {name!r}")
    return fields


def check_response(headers: list[Header]) -> HeaderFields:
    """The head or the trailers of a response (sections 8.3.2, 8.1). Raises MalformedHeadersError."""
    return HeaderFields(headers, _RESPONSE_PSEUDO, is_request=False)


def is_request_trailers(headers: list[Header]) -> bool:
    """Whether the list is well-formed and has no pseudo-fields (section 8.1)."""
    try:
        HeaderFields(headers, frozenset(), is_request=True)
    except MalformedHeadersError:
        return False
    return True


class HeaderWriter:
    """Encodes request heads for the channel. Caches blocks that consist of table indexes until the table changes."""

    __slots__ = ("_encoder", "cache")

    def __init__(self) -> None:
        self._encoder = Encoder()
        self.cache: Final[dict[Hashable, bytes]] = {}
        """Callers check this first, and call `encode` with the same key on a miss."""

    def resize_table(self, size_bytes: int) -> None:
        """The peer's SETTINGS_HEADER_TABLE_SIZE. We never use more than the default."""
        self._encoder.header_table_size = min(size_bytes, DEFAULT_TABLE_BYTES)
        self.cache.clear()

    def encode(self, key: Hashable, headers: Sequence[tuple[bytes, bytes]]) -> bytes:
        """Blocks must all be sent, in the order in which they were encoded, because they may change the peer's
        table."""
        block = bytes(self._encoder.encode([(name, value, False) for name, value in headers]))
        if not _INDEXED.fullmatch(block) or len(self.cache) >= MAX_CACHED_BLOCKS:
            self.cache.clear()
        if _INDEXED.fullmatch(block):
            self.cache[key] = block
        return block


def literal(name: bytes, value: bytes) -> bytes:
    """One field as a literal without indexing (RFC 7541 section 6.2.2), which changes no table."""
    return b"\x00" + _string(name) + _string(value)


def literal_indexed_name(static_index: int, value: bytes) -> bytes:
    """Like `literal`, with a name from the static table."""
    return _integer(static_index, 0x0F) + _string(value)


def _string(text: bytes) -> bytes:
    return _integer(len(text), 0x7F) + text


def _integer(value: int, mask: int) -> bytes:
    if value < mask:
        return bytes((value,))
    out = bytearray((mask,))
    value -= mask
    while value >= 0x80:
        out.append(value & 0x7F | 0x80)
        value >>= 7
    out.append(value)
    return bytes(out)
