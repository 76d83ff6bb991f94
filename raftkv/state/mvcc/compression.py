"""Compressed events in the table `events`.

Everything before the value stays uncompressed, so compaction and watches find the key without decompressing:

    mark u8 0x13, head length u16, rest length u32, head, rest compressed by zstd        (big endian)

The event is `head + rest`. No uncompressed event starts with 0x13 (see codec.py), so both forms can be in one table. An
event is only compressed if that saves enough space.
"""

from __future__ import annotations

import struct
from typing import Final

import zstandard

from raftkv.storage.backend.errors import SchemaError

COMPRESSED: Final = 0x13
"""First byte of a compressed event. As a protobuf tag it would be invalid (field 2 with wire type 3)."""

_PREFIX: Final = struct.Struct(">BHI")
_MAX_HEAD_BYTES: Final = (1 << 16) - 1
_MAX_REST_BYTES: Final = 1 << 30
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


def compress_event(event: bytes, head_bytes: int) -> bytes:
    """The stored form of a put's event. `head_bytes`: offset of its value, or a little before."""
    if not MIN_COMPRESSED_BYTES <= len(event) <= MAX_COMPRESSED_BYTES or head_bytes > _MAX_HEAD_BYTES:
        return event
    rest_bytes = len(event) - head_bytes
    compress = _compress if rest_bytes < DENSE_BYTES else _compress_densely
    compressed = compress(memoryview(event)[head_bytes:])
    stored = b"".join((_PREFIX.pack(COMPRESSED, head_bytes, rest_bytes), event[:head_bytes], compressed))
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
    try:
        _, head_bytes, rest_bytes = _PREFIX.unpack_from(stored)
        if rest_bytes > _MAX_REST_BYTES:
            raise SchemaError(f"events: a compressed event claims {rest_bytes} bytes")
        start = _PREFIX.size + head_bytes
        rest = _decompress(memoryview(stored)[start:], max_output_size=rest_bytes)
    except (struct.error, zstandard.ZstdError, ValueError) as error:
        raise SchemaError(f"events: cannot decompress {len(stored)} bytes: {error}") from error
    if len(rest) != rest_bytes:
        raise SchemaError(f"events: a compressed event has {len(rest)} bytes of {rest_bytes}")
    return stored[_PREFIX.size : start] + rest


def event_bytes(stored: bytes | memoryview) -> int:
    """Size of the event of a stored form, without decompressing it. Raises SchemaError."""
    if stored[0] != COMPRESSED:
        return len(stored)
    if len(stored) < _PREFIX.size:
        raise SchemaError(f"events: a compressed event of {len(stored)} bytes")
    _, head_bytes, rest_bytes = _PREFIX.unpack_from(stored)
    return int(head_bytes + rest_bytes)


def head(stored: bytes) -> bytes:
    """The start of an event, at least up to its value, without decompressing. It has the key and the revisions."""
    if stored[:1] != b"\x13":
        return stored
    if len(stored) < _PREFIX.size:
        raise SchemaError(f"events: a compressed event of {len(stored)} bytes")
    return stored[_PREFIX.size : _PREFIX.size + _PREFIX.unpack_from(stored)[1]]
