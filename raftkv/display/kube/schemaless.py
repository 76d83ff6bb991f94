"""Protobuf without its .proto file: fields have numbers instead of names.

The encoding does not distinguish strings, messages and bytes, so anything that looks like text is shown as text. A
short message may be mistaken for a string, which affects only the display.
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf.empty_pb2 import Empty
from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

if TYPE_CHECKING:
    from google.protobuf.message import Message

MAX_DEPTH: Final = 40
_BYTES: Final = 2
_GROUP: Final = 3
"""Wire types."""
_MAX_SHOWN: Final = 200


def unknown_fields(message: Message, depth: int = 0) -> dict[str, Any]:
    """The unknown fields of `message`. A repeated field becomes a list."""
    found: dict[str, list[Any]] = {}
    fields: Any = UnknownFieldSet(message)
    for field in fields:
        if field.wire_type == _BYTES:
            value = _value(field.data, depth)
        elif field.wire_type == _GROUP:
            value = "group"
        else:
            value = field.data
        found.setdefault(f"field {field.field_number}", []).append(value)
    return {name: values[0] if len(values) == 1 else values for name, values in found.items()}


def _value(data: bytes, depth: int) -> Any:
    # A message often starts with field 1, whose tag is a line feed. Strings rarely do.
    if data[:1] != b"\n" and _is_text(data):
        return data.decode()
    inner = _message(data, depth + 1) if data and depth < MAX_DEPTH else None
    if inner:
        return inner
    return data_text(data)


def _message(data: bytes, depth: int) -> dict[str, Any] | None:
    try:
        return unknown_fields(Empty.FromString(data), depth)
    except DecodeError:
        return None


def _is_text(data: bytes) -> bool:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return False
    return all(each.isprintable() or each in "\n\t" for each in text)


def data_text(data: bytes) -> str:
    """The bytes as text if they are UTF-8, otherwise a hex preview."""
    try:
        return data.decode()
    except UnicodeDecodeError:
        rest = "…" if len(data) > _MAX_SHOWN else ""
        return f"{len(data)} bytes: {data[:_MAX_SHOWN].hex()}{rest}"
