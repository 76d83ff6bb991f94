"""`-w json`: messages as etcdctl prints them. Bytes are in base64, ids are numbers, and empty fields are omitted."""

from __future__ import annotations

from binascii import b2a_base64
from collections.abc import Callable, Mapping
from typing import TYPE_CHECKING, Any, Final

from raftkv.display.jsontext import compact
from raftkv.pb import kv_pb2, rpc_pb2

if TYPE_CHECKING:
    from google.protobuf.descriptor import FieldDescriptor
    from google.protobuf.message import Message

Object = dict[str, Any]


def as_line(value: object) -> str:
    text = compact(value)
    for character in "<>&\u2028\u2029":  # only strings can have these
        text = text.replace(character, f"\\u{ord(character):04x}")
    return text


def of_message(message: Message) -> Object:
    special = _SPECIAL.get(type(message))
    return fields_of(message) if special is None else special(message)


def fields_of(message: Message) -> Object:
    return {field.name: _value(field, value) for field, value in message.ListFields()}


def _value(field: FieldDescriptor, value: Any) -> Any:
    convert: Callable[[Any], object]
    if field.type == field.TYPE_MESSAGE:
        convert = _kv if field.message_type is kv_pb2.KeyValue.DESCRIPTOR else fields_of
    elif field.type == field.TYPE_BYTES:
        convert = _base64
    else:
        return list(value) if field.is_repeated else value
    return list(map(convert, value)) if field.is_repeated else convert(value)


def _kv(kv: kv_pb2.KeyValue) -> Object:
    """The same as `fields_of`, which takes five times as long."""
    fields: Object = {}
    if key := kv.key:
        fields["key"] = _base64(key)
    if number := kv.create_revision:
        fields["create_revision"] = number
    if number := kv.mod_revision:
        fields["mod_revision"] = number
    if number := kv.version:
        fields["version"] = number
    if value := kv.value:
        fields["value"] = _base64(value)
    if number := kv.lease:
        fields["lease"] = number
    return fields


def _base64(data: bytes) -> str:
    return b2a_base64(data, newline=False).decode()


def _lease_grant(response: Any) -> Object:
    return fields_of(response.header) | {"ID": response.ID, "TTL": response.TTL, "Error": response.error}


def _keep_alive(response: Any) -> Object:
    return fields_of(response.header) | {"ID": response.ID, "TTL": response.TTL}


def _time_to_live(response: Any) -> Object:
    return fields_of(response.header) | {
        "id": response.ID,
        "ttl": response.TTL,
        "granted-ttl": response.grantedTTL,
        "keys": list(map(_base64, response.keys)) or None,
    }


def _leases(response: Any) -> Object:
    return fields_of(response.header) | {"leases": [{"id": each.ID} for each in response.leases]}


def _txn(response: Any) -> Object:
    result = fields_of(response)
    if response.responses:
        result["responses"] = [{"Response": _operation(each)} for each in response.responses]
    return result


def _operation(response: Any) -> Object:
    name = response.WhichOneof("response")
    return {name: of_message(getattr(response, name))} if name else {}


def _watch(response: Any) -> Object:
    return {
        "Header": fields_of(response.header),
        "Events": [fields_of(each) for each in response.events] or None,
        "CompactRevision": response.compact_revision,
        "Canceled": response.canceled,
        "Created": response.created,
        "CancelReason": response.cancel_reason,
    }


_SPECIAL: Final[Mapping[type, Callable[[Any], Object]]] = {
    rpc_pb2.LeaseGrantResponse: _lease_grant,
    rpc_pb2.LeaseKeepAliveResponse: _keep_alive,
    rpc_pb2.LeaseTimeToLiveResponse: _time_to_live,
    rpc_pb2.LeaseLeasesResponse: _leases,
    rpc_pb2.TxnResponse: _txn,
    rpc_pb2.WatchResponse: _watch,
}
"""etcdctl prints these from its own Go types, not from the protobuf messages."""


def with_hex_ids(response: Any) -> Object:
    """The response of a `member` command with --hex."""
    result: Object = {"header": _hex_ids(fields_of(response.header), "cluster_id", "member_id")}
    if isinstance(response, rpc_pb2.MemberAddResponse):
        result["member"] = _hex_ids(fields_of(response.member), "ID")
    result["members"] = [_hex_ids(fields_of(each), "ID") for each in response.members]
    return result


def _hex_ids(fields: Object, *names: str) -> Object:
    return {name: f"{fields.get(name, 0):x}" for name in names} | {k: v for k, v in fields.items() if k not in names}
