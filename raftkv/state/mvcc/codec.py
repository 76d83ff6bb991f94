"""KeyValues and events as bytes. Encoded by hand, because every write passes here; decoded by protobuf.

An *encoded KeyValue* is `12 len KeyValue`, with its field tag and length. That is field 2 of RangeResponse (kvs), of
PutResponse (prev_kv) and of Event (kv) alike. So the same bytes are stored, returned and sent to watchers, without
encoding them again. The event of a put is its encoded KeyValue (the type PUT is 0, so it is left out). The event of a
delete is `08 01` and an encoded KeyValue with only key and mod_revision.
"""

from __future__ import annotations

from typing import Final, NamedTuple

from google.protobuf.message import DecodeError

from raftkv.pb import kv_pb2
from raftkv.pb.splice import varint
from raftkv.state.mvcc.compression import COMPRESSED, compressed_bytes, head
from raftkv.storage.backend.errors import SchemaError

_SMALL: Final = 1 << 11
_VARINTS: Final = tuple(varint(n) for n in range(_SMALL))
"""Varints of most lengths and versions. A lookup takes a fifth of the time of a call."""
_CONTINUED: Final = tuple(bytes((n | 0x80,)) for n in range(128))
"""Seven bits of a varint that continues."""
_KEY_HEADS: Final = tuple(b"\x0a" + n for n in _VARINTS)
_VALUE_HEADS: Final = tuple(b"\x2a" + n for n in _VARINTS)
_KV_HEADS: Final = tuple(b"\x12" + n for n in _VARINTS)
_NUMBERS_MAX: Final = 3 * 11 + 6
"""Maximum bytes that tags, lengths and three numbers add to key and value in a small KeyValue."""

_FIRST_VERSION: Final = b"\x20\x01"

DELETE_TYPE: Final = 0x08
"""First byte of the event of a delete (field 1, type). The event of a put starts with 0x12, like every encoded
KeyValue."""

KV_TAG: Final = 0x12
"""First byte of an encoded KeyValue, and so of the event of a put."""

_KEY_TAG: Final = 0x0A
_CREATE_TAG: Final = 0x10
_MOD_TAG: Final = 0x18
_VERSION_TAG: Final = 0x20
_VALUE_TAG: Final = 0x2A
_LEASE_TAG: Final = 0x30

_parse_event: Final = kv_pb2.Event.FromString


class KeyState(NamedTuple):
    """One revision of one key, as a client sees it."""

    key: bytes
    create: int
    mod: int
    version: int
    value: bytes
    lease: int


def number(n: int) -> bytes:
    """`n` >= 0 as a varint. Takes a third of the time of splice.varint for lengths, versions and usual revisions."""
    if n < _SMALL:
        return _VARINTS[n]
    if n < _SMALL << 14:
        return _CONTINUED[n & 127] + (
            _VARINTS[n >> 7] if n < _SMALL << 7 else _CONTINUED[n >> 7 & 127] + _VARINTS[n >> 14]
        )
    return varint(n)


def encode_kv(key: bytes, create: int, mod: int, version: int, value: bytes, lease: int) -> bytes:
    """The encoded KeyValue of a put: the same bytes as from protobuf, so without fields that are zero."""
    return encode_put(key, b"\x10" + number(create) + b"\x18" + number(mod) + b"\x20" + number(version), value, lease)


def mod_field(mod: int) -> bytes:
    """The bytes that all puts of one revision share: the mod_revision field, and the tag of the version field."""
    return b"\x18" + number(mod) + b"\x20"


def put_numbers(create: int, mod: bytes, version: int) -> bytes:
    """The `numbers` of `encode_put`. `mod`: from `mod_field`."""
    return b"\x10" + number(create) + mod + number(version)


def key_only(key: bytes) -> bytes:
    """A serialized KeyValue with only the key: how etcd stores a tombstone."""
    return b"\x0a" + number(len(key)) + key


def wrap_kv(key_value: bytes) -> bytes:
    """Adds the field tag and length to a serialized KeyValue."""
    return b"\x12" + number(len(key_value)) + key_value


def encode_put(key: bytes, numbers: bytes, value: bytes, lease: int) -> bytes:
    """The encoded KeyValue of a put. `numbers`: its fields create, mod and version (2, 3, 4), encoded. Hot path."""
    key_size, size = len(key), len(value)
    if size and not lease and key_size + size < _SMALL - _NUMBERS_MAX:
        head = _KEY_HEADS[key_size] + key + numbers + _VALUE_HEADS[size]
        return _KV_HEADS[len(head) + size] + head + value
    head = b"\x0a" + number(key_size) + key + numbers
    if size:
        head += b"\x2a" + number(size)
    tail = b"\x30" + varint(lease) if lease else b""
    return b"".join((b"\x12", number(len(head) + size + len(tail)), head, value, tail))


def delete_event(key: bytes, mod: int) -> bytes:
    """The event of a delete."""
    body = b"\x0a" + number(len(key)) + key + b"\x18" + number(mod)
    return b"\x08\x01\x12" + number(len(body)) + body


def parse_event(event: bytes) -> KeyState:
    """Decodes an event, or an encoded KeyValue, which is the event of a put. A delete has version 0.

    Raises SchemaError if the bytes are not an event, because they come from disk.
    """
    try:
        kv = _parse_event(event).kv
    except DecodeError as error:
        raise SchemaError(f"events: {len(event)} bytes are not an Event") from error
    return KeyState(kv.key, kv.create_revision, kv.mod_revision, kv.version, kv.value, kv.lease)


def key_of(event: bytes) -> bytes:
    """The user key in the encoded KeyValue of a put."""
    begin, end = locate_key(event)
    return event[begin:end]


def event_key(stored: bytes) -> bytes:
    """The user key of a stored event, compressed or not. Raises SchemaError if the bytes are not an event."""
    event = head(stored)
    key = parse_event(event).key if event is stored else key_of(event)
    if not key:
        raise SchemaError("events: an event without a key")
    return key


def live_change(stored: bytes) -> tuple[bytes, int]:
    """(key, change in the number of live keys) of a stored event: +1 creation, -1 delete, 0 overwrite."""
    event = head(stored)
    if event is not stored:  # the head ends with the version; a longer number cannot end with these two bytes
        return event_key(stored), int(event.endswith(_FIRST_VERSION))
    state = parse_event(event)
    if event[0] == DELETE_TYPE:
        return state.key, -1
    return state.key, 1 if state.version == 1 else 0


def put_tail(value: bytes, lease: int) -> bytes:
    """The end of a put's encoded KeyValue, after `put_head_bytes`. The value must not be empty."""
    return b"".join((b"\x2a", number(len(value)), value, b"\x30" + varint(lease) if lease else b""))


def value_offset(value_bytes: int) -> int:
    """Where a value of this length starts in `put_tail`."""
    return 1 + len(number(value_bytes))


def put_head_bytes(event: bytes, value: bytes, lease: int) -> int:
    """Length of a put's encoded KeyValue up to its value: key and numbers."""
    size = len(value)
    value_bytes = value_offset(size) + size if size else 0
    return len(event) - value_bytes - (1 + len(varint(lease)) if lease else 0)


def key_value(event: bytes) -> bytes:
    """The serialized KeyValue in the event of a put: the encoded KeyValue without its tag and length."""
    return event[_skip_varint(event, 1) :]


def stored_put_bytes(padded: bytes) -> int:
    """Size of the stored put with which these bytes start, once `locate_key` has accepted it. Raises SchemaError."""
    if padded[0] == COMPRESSED:
        return compressed_bytes(padded)
    start = _skip_varint(padded, 1)
    return start + _varint_value(padded, 1, start)


def locate_key(event: bytes) -> tuple[int, int]:
    """(begin, end) of the user key in the bytes of an event. Raises SchemaError if they are not an event."""
    try:
        at = 2 if event[0] == DELETE_TYPE else 0
        if event[at] != KV_TAG:
            raise SchemaError(f"events: field tag {event[at]:#04x} where the KeyValue begins")
        at = _skip_varint(event, at + 1)
        if event[at] != _KEY_TAG:
            raise SchemaError(f"events: field tag {event[at]:#04x} where the key begins")
        size = event[at + 1]
        begin = at + 2
        if size > 0x7F:
            begin = _skip_varint(event, at + 1)
            size = _varint_value(event, at + 1, begin)
    except IndexError:
        raise SchemaError(f"events: an event of {len(event)} bytes ends inside its key") from None
    if begin + size > len(event):
        raise SchemaError(f"events: an event of {len(event)} bytes cannot hold a key of {size} bytes")
    return begin, begin + size


def locate_value(event: bytes) -> int:
    """`put_head_bytes` of an event, without copying its value. 0 if it has no value, or a field that is unknown."""
    try:
        head_bytes = locate_key(event)[1]
        for tag in (_CREATE_TAG, _MOD_TAG, _VERSION_TAG):
            if event[head_bytes] != tag:
                return 0
            head_bytes = _skip_varint(event, head_bytes + 1)
        begin = _skip_varint(event, head_bytes + 1)
        end = begin + _varint_value(event, head_bytes + 1, begin)
        if end < len(event) and event[end] == _LEASE_TAG:
            end = _skip_varint(event, end + 1)
    except (IndexError, SchemaError):
        return 0
    return head_bytes if event[head_bytes] == _VALUE_TAG and end == len(event) else 0


def is_creation(event: bytes, key_end: int) -> bool:
    """Whether an event has create_revision == mod_revision. `key_end` comes from `locate_key`."""
    try:
        if event[0] == DELETE_TYPE or event[key_end] != _CREATE_TAG:
            return False
        create_end = _skip_varint(event, key_end + 1)
        mod_end = _skip_varint(event, create_end + 1)
        return event[create_end] == _MOD_TAG and event[create_end + 1 : mod_end] == event[key_end + 1 : create_end]
    except IndexError:
        raise SchemaError(f"events: an event of {len(event)} bytes ends inside its revisions") from None


def _skip_varint(raw: bytes, at: int) -> int:
    """Position after the varint at `at`."""
    while raw[at] > 0x7F:
        at += 1
    return at + 1


def _varint_value(raw: bytes, begin: int, end: int) -> int:
    value = 0
    for byte in reversed(raw[begin:end]):
        value = value << 7 | byte & 0x7F
    return value
