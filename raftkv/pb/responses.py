"""Builds responses from parts that are encoded already."""

from __future__ import annotations

from raftkv.pb.splice import framed, varint


def range_tail(more: bool, count: int) -> bytes:
    """The fields of a RangeResponse after its `kvs`."""
    return (b"\x18\x01" if more else b"") + (b"\x20" + varint(count) if count else b"")


def range_stream_response(range_response: bytes) -> bytes:
    return framed(b"\x0a", range_response)
