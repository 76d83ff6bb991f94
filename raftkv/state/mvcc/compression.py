"""Compressed events in the table `events`.

Everything before the value stays uncompressed, so compaction and watches find the key without decompressing:

    mark u8 0x13, head length u16, tail length u32, head, tail compressed by zstd        (big endian)

The event is `head + tail`. No uncompressed event starts with 0x13 (see codec.py), so both forms can be in one table. An
event is only compressed if that saves enough space.
"""

from __future__ import annotations

import struct
from typing import Any, Final, TypeAlias

import zstandard

from raftkv.storage.backend.errors import SchemaError

COMPRESSED: Final = 0x13
"""First byte of a compressed event. As a protobuf tag it would be invalid (field 2 with wire type 3)."""

_PREFIX: Final = struct.Struct(">BHI")
_PREFIX_BYTES: Final = _PREFIX.size
_MAX_HEAD_BYTES: Final = (1 << 16) - 1
_MAX_TAIL_BYTES: Final = 1 << 30
"""Far above any request. A corrupt length must not allocate absurd memory."""

MIN_COMPRESSED_BYTES: Final = 1500
"""Shorter events stay uncompressed: they share pages with others, and puts would take a quarter longer."""
MAX_COMPRESSED_BYTES: Final = 512 << 10
"""Longer events stay uncompressed: each one would block the event loop for a millisecond or more, in both
directions."""

_PAGE_BYTES: Final = 4096
_IN_LEAF_BYTES: Final = 2000
"""LMDB stores a longer value in overflow pages. The first one has a header of 16 bytes."""

DENSE_BYTES: Final = 11 << 10
"""From this size on, the higher compression level is used. It saves Kubernetes objects at least one page, and takes 20%
longer. Smaller ones take one page with both."""
_FAST_LEVEL: Final = -1
_DENSE_LEVEL: Final = 1


def _new_compressor(level: int) -> zstandard.ZstdCompressor:
    return zstandard.ZstdCompressor(level=level, write_content_size=False, write_checksum=False)


_compress: Final = _new_compressor(_FAST_LEVEL).compress
_compress_densely: Final = _new_compressor(_DENSE_LEVEL).compress
_decompress: Final = zstandard.ZstdDecompressor().decompress


CompressedTail: TypeAlias = tuple[bytes, bytes]
"""The tail of an event, and the zstd frame that decompresses to it."""


def compress_tail(tail: bytes | memoryview) -> bytes:
    return _compress(tail) if len(tail) < DENSE_BYTES else _compress_densely(tail)


def compress_tails(tails: list[memoryview]) -> list[bytes]:
    """`compress_tail` of each. Any thread may call it, and it releases the GIL once for many of them."""
    frames = [b""] * len(tails)
    for level in (_FAST_LEVEL, _DENSE_LEVEL):
        compressor: Any = _new_compressor(level)
        places = [place for place, tail in enumerate(tails) if (len(tail) < DENSE_BYTES) == (level == _FAST_LEVEL)]
        chosen = [tails[place] for place in places]
        # A zstandard that is linked to the system's library lacks the call.
        if chosen and "multi_compress_to_buffer" in zstandard.backend_features:
            compressed = compressor.multi_compress_to_buffer(chosen)
        else:
            compressed = [compressor.compress(tail) for tail in chosen]
        for number, place in enumerate(places):
            frames[place] = bytes(compressed[number])
    return frames


def decompress_tail(frame: bytes | memoryview, tail_bytes: int) -> bytes:
    """Raises SchemaError if the frame is corrupt."""
    if tail_bytes > _MAX_TAIL_BYTES:
        raise SchemaError(f"events: a compressed event claims {tail_bytes} bytes")
    try:
        tail = _decompress(frame, tail_bytes)
    except (zstandard.ZstdError, ValueError) as error:
        raise SchemaError(f"events: cannot decompress {len(frame)} bytes: {error}") from error
    if len(tail) != tail_bytes:
        raise SchemaError(f"events: a compressed event has {len(tail)} bytes of {tail_bytes}")
    return tail


def compress_event(event: bytes, head_bytes: int, known: CompressedTail | None = None) -> bytes:
    """The stored form of a put's event. `head_bytes`: offset of its value, or a little before. `known` is used if it is
    the tail of this event."""
    if not can_compress(event, head_bytes):
        return event
    if known is not None and len(known[0]) == len(event) - head_bytes and event.endswith(known[0]):
        return stored_form(event, head_bytes, known[1])
    return stored_form(event, head_bytes, compress_tail(memoryview(event)[head_bytes:]))


def can_compress(event: bytes, head_bytes: int) -> bool:
    return MIN_COMPRESSED_BYTES <= len(event) <= MAX_COMPRESSED_BYTES and head_bytes <= _MAX_HEAD_BYTES


def stored_form(event: bytes, head_bytes: int, frame: bytes) -> bytes:
    """`frame`: the compressed tail. It is used only if that saves enough space."""
    stored = b"".join((_PREFIX.pack(COMPRESSED, head_bytes, len(event) - head_bytes), event[:head_bytes], frame))
    return stored if 4 * disk_bytes(len(stored)) <= 3 * disk_bytes(len(event)) else event


def disk_bytes(size_bytes: int) -> int:
    """Bytes that a value of this size takes in the file: a part of a page, or whole pages."""
    if size_bytes <= _IN_LEAF_BYTES:
        return size_bytes
    return -(-(size_bytes + 16) // _PAGE_BYTES) * _PAGE_BYTES


def decompress_event(stored: bytes) -> bytes:
    """The event of a stored form, compressed or not. Raises SchemaError if the bytes are corrupt."""
    if stored[:1] != b"\x13":
        return stored
    event_head, frame, tail_bytes = split_event(stored)
    return event_head + decompress_tail(frame, tail_bytes)


def split_event(stored: bytes) -> tuple[bytes, bytes, int]:
    """(head, zstd frame, size of the tail) of a stored form. An uncompressed event is all head. Raises SchemaError."""
    if stored[0] != COMPRESSED:
        return stored, b"", 0
    head_bytes, tail_bytes = _lengths(stored)
    if not 0 < tail_bytes <= _MAX_TAIL_BYTES:
        raise SchemaError(f"events: a compressed event claims {tail_bytes} bytes")
    start = _PREFIX_BYTES + head_bytes
    return stored[_PREFIX_BYTES:start], stored[start:], tail_bytes


def event_bytes(stored: bytes | memoryview) -> int:
    """Size of the event of a stored form, without decompressing it. Raises SchemaError."""
    if stored[0] != COMPRESSED:
        return len(stored)
    head_bytes, tail_bytes = _lengths(stored)
    return head_bytes + tail_bytes


def compressed_bytes(padded: bytes) -> int:
    """Size of the compressed event with which these bytes start. Raises SchemaError."""
    reader = zstandard.ZstdDecompressor().decompressobj()
    try:
        reader.decompress(padded[_PREFIX_BYTES + _lengths(padded)[0] :])
    except zstandard.ZstdError as error:
        raise SchemaError(f"events: cannot decompress an event: {error}") from error
    return len(padded) - len(reader.unused_data)


def head(stored: bytes) -> bytes:
    """The start of an event, at least up to its value, without decompressing. It has the key and the revisions."""
    if stored[:1] != b"\x13":
        return stored
    return stored[_PREFIX_BYTES : _PREFIX_BYTES + _lengths(stored)[0]]


def _lengths(stored: bytes | memoryview) -> tuple[int, int]:
    """The lengths of a compressed event's head and tail."""
    if len(stored) < _PREFIX_BYTES:
        raise SchemaError(f"events: a compressed event of {len(stored)} bytes")
    _, head_bytes, tail_bytes = _PREFIX.unpack_from(stored)
    return head_bytes, tail_bytes
