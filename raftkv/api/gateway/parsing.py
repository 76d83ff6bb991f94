"""Parses the encoded responses of the gRPC handlers, whole or part by part, so that they can become JSON."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any, Final

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError, Message
from google.protobuf.message_factory import GetMessageClass
from google.protobuf.unknown_fields import UnknownFieldSet

from raftkv.api.gateway.forms import SplitField
from raftkv.api.txn_outline import PartReader
from raftkv.pb import rpc_pb2

_LENGTH_DELIMITED: Final = 2
"""The wire type of a field that holds a message."""


def parse(kind: type[Message], message: bytes) -> Message:
    try:
        return kind.FromString(message)
    except DecodeError:
        if kind is not rpc_pb2.TxnResponse:
            raise
        return _parse_deep_txn(message)


def parse_parts(kind: type[Message], parts: Iterator[bytes]) -> Iterator[Message | SplitField]:
    """Parses the parts of `Call.reply_in_parts`, each when it is needed. Consume a SplitField before the next item."""
    for part in parts:
        yield _split_field(kind, part, parts) or parse(kind, part)


def _split_field(kind: type[Message], part: bytes, later_parts: Iterator[bytes]) -> SplitField | None:
    """Returns the field that `part` begins and later parts complete, or None if `part` holds whole fields."""
    if not part:
        return None
    reader = PartReader([part])
    number, wire_type = divmod(reader.varint(), 8)
    if wire_type != _LENGTH_DELIMITED:
        return None
    size_bytes = reader.varint()
    if reader.at + size_bytes <= len(part):
        return None
    field: Any = kind.DESCRIPTOR.fields_by_number[number]
    content = _take(size_bytes, part[reader.at :], later_parts)
    return SplitField(field, parse_parts(GetMessageClass(field.message_type), content))


def _take(size_bytes: int, first: bytes, later_parts: Iterator[bytes]) -> Iterator[bytes]:
    """Yields `first`, and later parts until they add up to the size."""
    yield first
    missing_bytes = size_bytes - len(first)
    while missing_bytes > 0:
        part = next(later_parts)
        missing_bytes -= len(part)
        yield part


def _parse_deep_txn(message: bytes) -> rpc_pb2.TxnResponse:
    """A response is one level deeper than its request, which may be as deep as the parser allows. So its fields are
    parsed one by one."""
    response = rpc_pb2.TxnResponse()
    fields: Any = UnknownFieldSet(Empty.FromString(message))  # its stub lacks iteration
    for field in fields:
        if field.field_number == response.HEADER_FIELD_NUMBER:
            response.header.MergeFromString(field.data)
        elif field.field_number == response.SUCCEEDED_FIELD_NUMBER:
            response.succeeded = bool(field.data)
        else:
            response.responses.add().MergeFromString(field.data)
    return response
