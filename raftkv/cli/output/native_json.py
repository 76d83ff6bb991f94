"""`-o json`: raftkv's own JSON. Every field is present, even if it is empty or zero.

Keys and values are text. Bytes that are not UTF-8 are base64-encoded, under a name with the suffix `_base64`. Member
and lease ids are hexadecimal, as other commands take them: many JSON parsers would round 64-bit numbers.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Iterable
from functools import cache
from typing import TYPE_CHECKING, Any, Final

from raftkv.pb import kv_pb2

if TYPE_CHECKING:
    from google.protobuf.descriptor import FieldDescriptor
    from google.protobuf.message import Message

_WORD_START: Final = re.compile(r"(?<=[a-z])(?=[A-Z])")
_IDS: Final = frozenset({"id", "cluster_id", "member_id", "leader"})


def of_response(response: Any) -> dict[str, Any]:
    """A response, with the revision from its header."""
    revision = response.header.revision
    return ({"revision": revision} if revision else {}) | of_message(response)


def of_message(message: Message) -> dict[str, Any]:
    if isinstance(message, kv_pb2.KeyValue):
        return _kv(message)
    result: dict[str, Any] = {}
    fields: Iterable[Any] = message.DESCRIPTOR.fields  # the types of its two implementations differ
    for field in fields:
        if field.name == "header":
            continue
        is_choice = field.containing_oneof is not None
        if is_choice or (field.type == field.TYPE_MESSAGE and not field.is_repeated):
            if message.HasField(field.name):
                result[_name(field).removeprefix("response_")] = of_message(getattr(message, field.name))
            elif not is_choice:
                result[_name(field)] = None
        else:
            result.update(_member(_name(field), field, getattr(message, field.name)))
    return result


def _kv(kv: kv_pb2.KeyValue) -> dict[str, Any]:
    """Spelled out, because a response may have millions."""
    return {
        **text("key", kv.key),
        "create_revision": kv.create_revision,
        "mod_revision": kv.mod_revision,
        "version": kv.version,
        **text("value", kv.value),
        "lease": hex_id(kv.lease) if kv.lease else None,
    }


@cache
def _name(field: FieldDescriptor) -> str:
    return _WORD_START.sub("_", field.name).lower()


def _member(name: str, field: FieldDescriptor, value: Any) -> dict[str, Any]:
    if field.type == field.TYPE_BYTES:
        return texts(name, list(value)) if field.is_repeated else text(name, value)
    if field.is_repeated:
        return {name: [of_message(each) if field.type == field.TYPE_MESSAGE else each for each in value]}
    if field.enum_type is not None:
        return {name: field.enum_type.values_by_number[value].name}
    if name in _IDS:
        return {name: hex_id(value)}
    if name == "lease":
        return {name: hex_id(value) if value else None}
    return {name: value}


def hex_id(number: int) -> str:
    return f"{number & 0xFFFFFFFFFFFFFFFF:x}"


def text(name: str, data: bytes) -> dict[str, str]:
    try:
        return {name: data.decode()}
    except UnicodeDecodeError:
        return {f"{name}_base64": b64encode(data).decode()}


def texts(name: str, data: list[bytes]) -> dict[str, list[str]]:
    try:
        return {name: [each.decode() for each in data]}
    except UnicodeDecodeError:
        return {f"{name}_base64": [b64encode(each).decode() for each in data]}
