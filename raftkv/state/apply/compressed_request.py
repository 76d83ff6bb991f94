"""A request whose value the proposer has compressed for all members (docs/internals/design.md).

    offset 4B | value length 4B | tail length 4B | frame length 4B | frame | the request without the value's bytes

The frame is the *tail* of the put's event as the store compresses it: the KeyValue's fields `value` and `lease`. Every
member restores the request byte for byte, and stores the frame instead of compressing the value again.
"""

from __future__ import annotations

from struct import Struct, error
from typing import Final

from raftkv.pb import rpc_pb2
from raftkv.pb.splice import varint
from raftkv.state.apply.errors import MalformedEntry
from raftkv.state.mvcc.codec import put_tail, value_offset
from raftkv.state.mvcc.compression import (
    MAX_COMPRESSED_BYTES,
    MIN_COMPRESSED_BYTES,
    CompressedTail,
    compress_tail,
    decompress_tail,
)
from raftkv.storage.backend.errors import SchemaError

_HEAD: Final = Struct(">IIII")
_VALUE_TAG: Final = b"\x12"
"""Field 2 of a PutRequest."""


def compress_request(message: bytes, put: rpc_pb2.PutRequest) -> bytes | None:
    """`put`: a put anywhere in the message. None if compressing its value does not save a quarter."""
    value = put.value
    tail = put_tail(value, put.lease)
    if not MIN_COMPRESSED_BYTES <= len(tail) <= MAX_COMPRESSED_BYTES:
        return None
    # A search for the whole value would first preprocess every byte of it.
    field_head = _VALUE_TAG + varint(len(value))
    offset = message.find(field_head + value[:16]) + len(field_head)
    if not message.startswith(value, offset):
        return None
    frame = compress_tail(tail)
    if 4 * len(frame) > 3 * len(tail):
        return None
    head = _HEAD.pack(offset, len(value), len(tail), len(frame))
    return b"".join((head, frame, message[:offset], message[offset + len(value) :]))


def restore_request(data: bytes) -> tuple[bytes, CompressedTail]:
    """Returns the original message. Raises MalformedEntry."""
    try:
        offset, value_bytes, tail_bytes, frame_bytes = _HEAD.unpack_from(data)
        start = _HEAD.size + frame_bytes
        value_at = value_offset(value_bytes)
        if start + offset > len(data) or not value_at + value_bytes <= tail_bytes <= MAX_COMPRESSED_BYTES:
            raise MalformedEntry(f"a compressed request of {len(data)} bytes has invalid lengths")
        frame = data[_HEAD.size : start]
        tail = decompress_tail(frame, tail_bytes)
    except (error, SchemaError) as failure:
        raise MalformedEntry(f"a compressed request of {len(data)} bytes cannot be read: {failure}") from failure
    value = memoryview(tail)[value_at : value_at + value_bytes]
    return b"".join((data[start : start + offset], value, data[start + offset :])), (tail, frame)
