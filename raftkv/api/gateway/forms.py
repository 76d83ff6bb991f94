"""Converts JSON values to protobuf messages, and messages to JSON text, as etcd's gateway does.

A `Form` has a table of fields for each message type, built from the descriptor on first use. protobuf's own
json_format is not used, because it accepts bad base64 and other values that etcd rejects.
"""

from __future__ import annotations

import json
import re
from collections.abc import Callable, Iterable, Iterator, Sequence
from decimal import Decimal
from json.encoder import encode_basestring_ascii
from math import isfinite
from typing import Any, Final, NamedTuple

from google.protobuf.descriptor import FieldDescriptor
from google.protobuf.message import Message

from raftkv.api.errors import MAX_MESSAGE_DEPTH, TOO_DEEP
from raftkv.api.gateway import byte_strings
from raftkv.api.gateway.byte_strings import BytesCodec, NotTextError, write_base64
from raftkv.api.gateway.values import CHARS_PER_VALUE, DecimalText, MalformedJSON, Work
from raftkv.pb.kv_pb2 import KeyValue

_NUMBER: Final = re.compile(r"-?(0|[1-9][0-9]*)(\.[0-9]+)?([eE][+-]?[0-9]+)?")
_MAX_DIGITS: Final = 20
"""Digits of the largest 64-bit number."""
_MAX_NUMBER_CHARS: Final = 400


# --- values to messages -----------------------------------------------------------------------------------------------

Setter = Callable[[Any, Any, int], Work[None] | None]
"""set(message, value, depth) sets a scalar, or returns the work for an array or a message. Both raise ValueError or
TypeError if the value does not fit the field."""


class _Input(NamedTuple):
    name: str
    """The name in the .proto file."""
    set: Setter
    oneof: str | None


def _show(value: Any) -> str:
    """The beginning of a value, so that the client can find it in its request."""
    if isinstance(value, tuple):
        return "an object"
    if isinstance(value, list):
        return "an array"
    text = str(value) if isinstance(value, DecimalText) else json.dumps(value[:65] if type(value) is str else value)
    return text if len(text) <= 64 else f"{text[:64]}..."


def _value_setter(name: str, read: Callable[[Any], Any]) -> Setter:
    def set_value(message: Any, value: Any, _depth: int) -> None:
        given = read(value)
        if given is not None:
            setattr(message, name, given)

    return set_value


def _value_adder(name: str, read: Callable[[Any], Any]) -> Setter:
    def add_values(message: Any, value: Any, _depth: int) -> Work[None]:
        append = getattr(message, name).append
        for each in _items(value):
            if (given := read(each)) is not None:
                append(given)
            yield _cost(each)

    return add_values


def _cost(value: Any) -> int:
    return 1 + len(value) // CHARS_PER_VALUE if isinstance(value, str) else 1


def _items(value: Any) -> list[Any]:
    if type(value) is not list:
        raise TypeError
    return value


def _read_integer(value: Any) -> int:
    if type(value) is int:
        return value
    if not isinstance(value, str):
        raise TypeError
    if len(value) > _MAX_NUMBER_CHARS or _NUMBER.fullmatch(value) is None:
        raise ValueError
    number = Decimal(value)
    # Check the exponent first: as an integer, 1e999999999 has a billion digits.
    if number.adjusted() > _MAX_DIGITS or number != number.to_integral_value():
        raise ValueError
    return int(number)


_NON_FINITE: Final = {"inf": "Infinity", "-inf": "-Infinity", "nan": "NaN"}
"""As JSON has no such numbers, they are strings."""


def _read_double(value: Any) -> float:
    if value in _NON_FINITE.values():
        return float(value)
    if type(value) is not int and not isinstance(value, str):
        raise TypeError
    if isinstance(value, str) and (len(value) > _MAX_NUMBER_CHARS or _NUMBER.fullmatch(value) is None):
        raise ValueError
    try:
        return float(value)
    except OverflowError:
        raise ValueError from None


def _read_bool(value: Any) -> bool:
    if type(value) is not bool:
        raise TypeError
    return value


def _read_string(value: Any) -> str:
    if type(value) is not str:
        raise TypeError
    return value  # protobuf rejects a lone surrogate


def _enum_reader(field: Any) -> Callable[[Any], int | None]:
    numbers = {value.name: value.number for value in field.enum_type.values}

    def read_enum(value: Any) -> int | None:
        """None for an unknown name: it is ignored, like an unknown field."""
        return numbers.get(value) if type(value) is str else _read_integer(value)

    return read_enum


_READERS: Final[dict[int, Callable[[Any], Any]]] = {
    FieldDescriptor.TYPE_INT32: _read_integer,
    FieldDescriptor.TYPE_INT64: _read_integer,
    FieldDescriptor.TYPE_UINT32: _read_integer,
    FieldDescriptor.TYPE_UINT64: _read_integer,
    FieldDescriptor.TYPE_DOUBLE: _read_double,
    FieldDescriptor.TYPE_BOOL: _read_bool,
    FieldDescriptor.TYPE_STRING: _read_string,
}
"""By field type; bytes, enums and messages have their own. The API uses no other types: one would raise KeyError when
the table of its message is built."""


# --- messages to text -------------------------------------------------------------------------------------------------

Writer = Callable[[Any], str]

CHUNK_BYTES: Final = 4 << 10
"""`Form.chunks` splits a message that is larger than this when encoded."""


def _write_quoted(value: int) -> str:
    """As a string, because JavaScript numbers cannot hold 64 bits."""
    return f'"{value}"'


def _write_double(value: float) -> str:
    return repr(value) if isfinite(value) else f'"{_NON_FINITE[str(value)]}"'


def _write_bool(value: bool) -> str:
    return "true" if value else "false"


def _enum_writer(field: Any) -> Writer:
    names = {value.number: f'"{value.name}"' for value in field.enum_type.values}
    return lambda value: names.get(value) or str(value)


def _kv_writer(codec: BytesCodec) -> Writer:
    """Large responses consist of KeyValues, for which `Form.to_json` takes twice as long."""
    write_key, write_value = codec.writer("key"), codec.writer("value")

    def write_kv(kv: KeyValue) -> str:
        text = f',"key":{write_key(key)}' if (key := kv.key) else ""
        if number := kv.create_revision:
            text += f',"create_revision":"{number}"'
        if number := kv.mod_revision:
            text += f',"mod_revision":"{number}"'
        if number := kv.version:
            text += f',"version":"{number}"'
        try:
            if value := kv.value:
                text += f',"value":{write_value(value)}'
        except NotTextError as rejection:
            rejection.key = key
            raise
        if number := kv.lease:
            text += f',"lease":"{number}"'
        return f"{{{text[1:]}}}"

    return write_kv


_WRITERS: Final[dict[int, Writer]] = {
    FieldDescriptor.TYPE_INT32: str,
    FieldDescriptor.TYPE_UINT32: str,
    FieldDescriptor.TYPE_INT64: _write_quoted,
    FieldDescriptor.TYPE_UINT64: _write_quoted,
    FieldDescriptor.TYPE_DOUBLE: _write_double,
    FieldDescriptor.TYPE_BOOL: _write_bool,
    FieldDescriptor.TYPE_STRING: encode_basestring_ascii,
}


# --- forms ------------------------------------------------------------------------------------------------------------

_NEVER_TEXT: Final = "blob"
"""The field with the bytes of a snapshot. They stay base64 in every form."""


class SplitField(NamedTuple):
    """A message in a field of another one, if it spans several parts."""

    field: FieldDescriptor
    parts: Iterable[Message | SplitField]


def _fields_of(part: Message | SplitField) -> tuple[Any, Sequence[tuple[Any, Any]]]:
    """Returns the type of the message that `part` belongs to, and the part's fields with their values."""
    if isinstance(part, SplitField):
        return part.field.containing_type, [(part.field, [part] if part.field.is_repeated else part)]
    return part.DESCRIPTOR, part.ListFields()


class Form:
    """A JSON representation of messages. Forms differ only in how they encode bytes."""

    __slots__ = ("_codec", "_inputs", "_outputs", "_write_message")

    def __init__(self, codec: BytesCodec) -> None:
        self._codec = codec
        self._inputs: dict[str, dict[str, _Input]] = {}
        """Full name of a message -> name of a field -> the field. One entry per message type, as in the other table."""
        self._outputs: dict[str, dict[int, tuple[str, Writer, bool]]] = {}
        """Full name of a message -> number of a field -> (`"name":`, function that writes one value, is it repeated).
        """
        self._write_message: Writer = self.to_json

    # --- values to messages

    def fill(self, message: Message, value: Any, depth: int = 0) -> Work[None]:
        """Set the fields that the object names. Fields that the message does not have are ignored.

        Raises MalformedJSON.
        """
        if type(value) is not tuple:
            raise MalformedJSON(f"{_show(value)} is not an object")
        if depth > MAX_MESSAGE_DEPTH:
            raise MalformedJSON(TOO_DEEP.text)
        descriptor = message.DESCRIPTOR
        table = self._inputs.get(descriptor.full_name) or self._make_inputs(descriptor)
        seen: set[str] = set()
        for name, given in value:
            yield _cost(given)
            field = table.get(name)
            if field is None:
                continue
            if field.name in seen:
                raise MalformedJSON(f'duplicate field "{name}"')
            seen.add(field.name)
            if given is None:
                continue
            if field.oneof is not None:
                if field.oneof in seen:
                    raise MalformedJSON(f'error parsing "{name}": another member of {field.oneof} is already set')
                seen.add(field.oneof)
            try:
                if (work := field.set(message, given, depth)) is not None:
                    yield from work
            except MalformedJSON:
                raise
            except (ValueError, TypeError, ArithmeticError):  # the last for an exponent beyond those of Decimal
                raise MalformedJSON(f"invalid value for field {name}: {_show(given)}") from None

    def _make_inputs(self, descriptor: Any) -> dict[str, _Input]:
        table: dict[str, _Input] = {}
        for field in descriptor.fields:
            oneof = None if field.containing_oneof is None else f"oneof {field.containing_oneof.name}"
            entry = _Input(field.name, self._setter(field), oneof)
            table[field.name] = table[field.json_name] = entry
        self._inputs[descriptor.full_name] = table
        return table

    def _setter(self, field: FieldDescriptor) -> Setter:
        name, is_message = field.name, field.message_type is not None
        if is_message:
            return self._message_adder(name) if field.is_repeated else self._message_setter(name)
        read = self._reader(field)
        return _value_adder(name, read) if field.is_repeated else _value_setter(name, read)

    def _reader(self, field: FieldDescriptor) -> Callable[[Any], Any]:
        if field.type == FieldDescriptor.TYPE_BYTES:
            return self._codec.read
        if field.type == FieldDescriptor.TYPE_ENUM:
            return _enum_reader(field)
        return _READERS[field.type]

    def _message_setter(self, name: str) -> Setter:
        def set_message(message: Any, value: Any, depth: int) -> Work[None]:
            inner = getattr(message, name)
            inner.SetInParent()  # so that an empty object sets the field too
            return self.fill(inner, value, depth + 1)

        return set_message

    def _message_adder(self, name: str) -> Setter:
        def add_messages(message: Any, value: Any, depth: int) -> Work[None]:
            add = getattr(message, name).add
            for each in _items(value):
                yield 1
                yield from self.fill(add(), each, depth + 1)

        return add_messages

    # --- messages to text. These functions raise NotTextError for bytes that this form cannot write.

    def to_json(self, message: Message) -> str:
        """Compact JSON. Fields with their default value are left out."""
        table = self._outputs.get(message.DESCRIPTOR.full_name) or self._make_outputs(message.DESCRIPTOR)
        parts = []
        for field, value in message.ListFields():
            name, write, is_repeated = table[field.number]
            parts.append(f"{name}[{','.join(map(write, value))}]" if is_repeated else name + write(value))
        return f"{{{','.join(parts)}}}"

    def chunks(self, message: Message) -> Iterator[str]:
        """The same JSON in chunks of about CHUNK_BYTES, for large messages. A KeyValue is never split."""
        return self.chunks_of_parts((message,))

    def chunks_of_parts(self, parts: Iterable[Message | SplitField]) -> Iterator[str]:
        """The same for a message that comes in parts. Fields must come in order, and only a repeated field may continue
        in the next part."""
        before, array = "{", 0
        for part in parts:
            descriptor, fields = _fields_of(part)
            table = self._outputs.get(descriptor.full_name) or self._make_outputs(descriptor)
            for field, value in fields:
                name, write, is_repeated = table[field.number]
                if field.number != array:
                    if array:
                        yield "]"
                    yield before + name
                if is_repeated:
                    comma = "," if field.number == array else "["
                    for each in value:
                        yield comma
                        yield from self._value_chunks(write, each)
                        comma = ","
                else:
                    yield from self._value_chunks(write, value)
                before, array = ",", field.number if is_repeated else 0
        if array:
            yield "]"
        yield "{}" if before == "{" else "}"

    def _value_chunks(self, write: Writer, value: Any) -> Iterator[str]:
        if isinstance(value, SplitField):
            yield from self.chunks_of_parts(value.parts)
        elif write is self._write_message and value.ByteSize() > CHUNK_BYTES:
            yield from self.chunks(value)
        else:
            yield write(value)

    def _make_outputs(self, descriptor: Any) -> dict[int, tuple[str, Writer, bool]]:
        table = {
            field.number: (f'"{field.name}":', self._writer(field), field.is_repeated) for field in descriptor.fields
        }
        self._outputs[descriptor.full_name] = table
        return table

    def _writer(self, field: FieldDescriptor) -> Writer:
        if field.type == FieldDescriptor.TYPE_MESSAGE:
            return _kv_writer(self._codec) if field.message_type is KeyValue.DESCRIPTOR else self._write_message
        if field.type == FieldDescriptor.TYPE_BYTES:
            return write_base64 if field.name == _NEVER_TEXT else self._codec.writer(field.name)
        if field.type == FieldDescriptor.TYPE_ENUM:
            return _enum_writer(field)
        return _WRITERS[field.type]


BASE64: Final = Form(byte_strings.BASE64)
TEXT: Final = Form(byte_strings.TEXT)
TEXT_OR_BASE64: Final = Form(byte_strings.TEXT_OR_BASE64)
