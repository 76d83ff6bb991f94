"""Protobuf without its .proto file: fields have numbers instead of names.

The encoding does not say whether a field is a text, a message or just bytes. What looks like text is shown as text. So
a short message may be taken for a text, which only matters to the reader.
"""

from __future__ import annotations

from datetime import UTC, datetime
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError
from google.protobuf.unknown_fields import UnknownFieldSet

from raftkv.pb import kubernetes_pb2

if TYPE_CHECKING:
    from google.protobuf.message import Message

DEEPEST: Final = 40
_BYTES: Final = 2
_GROUP: Final = 3
"""Wire types."""
_MAX_SHOWN: Final = 200


def unknown_fields(message: Message, depth: int = 0) -> dict[str, Any]:
    """The fields of `message` that its type does not know. One that comes several times is a list."""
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
    # A message often begins with field 1, whose tag is a line feed. Texts rarely do.
    if data[:1] != b"\n" and _is_text(data):
        return data.decode()
    inner = _message(data, depth + 1) if data and depth < DEEPEST else None
    if inner:
        return inner
    return data_text(data)


def _message(data: bytes, depth: int) -> dict[str, Any] | None:
    try:
        return unknown_fields(kubernetes_pb2.Nothing.FromString(data), depth)
    except DecodeError:
        return None


def _is_text(data: bytes) -> bool:
    try:
        text = data.decode()
    except UnicodeDecodeError:
        return False
    return all(each.isprintable() or each in "\n\t" for each in text)


def data_text(data: bytes) -> str:
    """The text that they are, or how they begin."""
    return data.decode() if _is_text(data) else bytes_text(data)


def time_text(seconds: int) -> str:
    """As Kubernetes writes a time in JSON. Empty for 0, which means that it is not set."""
    try:
        return datetime.fromtimestamp(seconds, UTC).strftime("%Y-%m-%dT%H:%M:%SZ") if seconds else ""
    except (ValueError, OverflowError, OSError):
        return f"{seconds} s"


def bytes_text(data: bytes) -> str:
    rest = "…" if len(data) > _MAX_SHOWN else ""
    return f"{len(data)} bytes: {data[:_MAX_SHOWN].hex()}{rest}"
