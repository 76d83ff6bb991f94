"""Field names of the built-in Kubernetes types. protos/kubernetes_names.py generates the descriptor file."""

from __future__ import annotations

from contextlib import suppress
from datetime import UTC, datetime
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import zstandard
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message import DecodeError
from google.protobuf.message_factory import GetMessageClass

from raftkv.display.jsontext import parsed
from raftkv.display.kube.schemaless import data_text, unknown_fields

if TYPE_CHECKING:
    from collections.abc import Callable, Mapping

    from google.protobuf.message import Message

_API: Final = "k8s.io.api"
_PACKAGES: Final = {
    "": f"{_API}.core",
    "internal": f"{_API}.apiserverinternal",
    "apiextensions": "k8s.io.apiextensions_apiserver.pkg.apis.apiextensions",
    "apiregistration": "k8s.io.kube_aggregator.pkg.apis.apiregistration",
}
"""First part of an API group -> protobuf package, where their names differ."""
_INLINE: Final = frozenset(
    {
        "deviceConfiguration",
        "ephemeralContainerCommon",
        "handler",
        "ingressRuleValue",
        "localObjectReference",
        "persistentVolumeSource",
        "rule",
        "ruleWithOperations",
        "typeMeta",
        "volumeSource",
    }
)
"""Messages whose fields Kubernetes inlines into the parent message."""
_ENVELOPE: Final = "k8s.io.apimachinery.pkg.runtime.Unknown"
_ANY_OBJECT: Final = "k8s.io.apimachinery.pkg.apis.meta.v1.PartialObjectMetadata"
_MAX_BYTES: Final = 8 << 20
_NANOS: Final = 10**9


@cache
def _pool() -> DescriptorPool:
    """A separate pool, because the process may have loaded other definitions of the same messages."""
    packed = Path(__file__).with_name("kubernetes.binpb.zst").read_bytes()
    descriptors = zstandard.ZstdDecompressor().decompress(packed, max_output_size=_MAX_BYTES)
    pool = DescriptorPool()
    for file in FileDescriptorSet.FromString(descriptors).file:
        pool.AddSerializedFile(file.SerializeToString())
    return pool


def message_type(api_version: str, kind: str) -> type[Message] | None:
    """None for a kind that this release does not know."""
    group, _, version = api_version.rpartition("/")
    first = group.partition(".")[0]
    package = _PACKAGES.get(first, f"{_API}.{first}")
    try:
        return GetMessageClass(_pool().FindMessageTypeByName(f"{package}.{version}.{kind}"))
    except KeyError:
        return None


def parsed_envelope(data: bytes) -> Any:
    """What follows "k8s\\0" in a stored value: the object's kind and bytes. Raises DecodeError, ValueError."""
    found: Any = GetMessageClass(_pool().FindMessageTypeByName(_ENVELOPE)).FromString(data)
    texts = (found.typeMeta.apiVersion, found.typeMeta.kind, found.contentEncoding, found.contentType)
    if any(isinstance(each, bytes) for each in texts):
        raise ValueError("the envelope is not UTF-8")
    return found


def parsed_metadata(data: bytes) -> Any:
    """An object of any kind, in which only the metadata has names. Raises DecodeError."""
    return GetMessageClass(_pool().FindMessageTypeByName(_ANY_OBJECT)).FromString(data)


def parsed_object(api_version: str, kind: str, data: bytes) -> Any:
    """Only its metadata has names if the kind is unknown, or another release changed a field. Raises DecodeError."""
    known = message_type(api_version, kind)
    if known is not None:
        with suppress(DecodeError):
            return known.FromString(data)
    return parsed_metadata(data)


def named_fields(message: Message) -> dict[str, Any]:
    """The fields, named as in `kubectl get -o yaml`. Unknown fields are shown by number. Raises ValueError."""
    found: dict[str, Any] = {}
    for field, value in message.ListFields():
        plain = _plain(field, value)
        if field.name in _INLINE and isinstance(plain, dict):
            found |= plain
        # Kubernetes also stores the strings and times that are not set.
        elif plain != "" or (field.message_type is not None and value.ByteSize()):
            found[field.name] = plain
    return found | unknown_fields(message)


def _plain(field: Any, value: Any) -> Any:
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        if any(isinstance(key, bytes) for key in value):
            raise ValueError("a name is not UTF-8")
        inner = field.message_type.fields_by_name["value"]
        return {str(key): _one(inner, value[key]) for key in sorted(value)}
    return [_one(field, each) for each in value] if field.is_repeated else _one(field, value)


def _one(field: Any, value: Any) -> Any:
    if field.message_type is not None:
        special = _SPECIAL.get(field.message_type.name)
        value = named_fields(value) if special is None else special(value)
    return data_text(value) if isinstance(value, bytes) else value


# --- types that JSON writes in another form ---------------------------------------------------------------------------


def _metadata(value: Any) -> dict[str, Any]:
    return {name: each for name, each in named_fields(value).items() if (name, each) != ("generation", 0)}


def _time(value: Any) -> str:
    if not value.ByteSize():
        return ""
    if 0 <= value.nanos < _NANOS:
        fraction = f".{value.nanos:09}".removesuffix("000") if value.nanos else ""
        with suppress(ValueError, OverflowError, OSError):
            return f"{datetime.fromtimestamp(value.seconds, UTC):%Y-%m-%dT%H:%M:%S}{fraction}Z"
    return f"{value.seconds} s and {value.nanos} ns"


def _duration(value: Any) -> str:
    seconds, nanos = divmod(abs(value.duration), _NANOS)
    digits = f"{seconds}.{nanos:09}".rstrip("0").removesuffix(".")
    return f"-{digits}s" if value.duration < 0 else f"{digits}s"


def _json(data: bytes) -> Any:
    try:
        return parsed(data)
    except (ValueError, RecursionError):
        return data


_SPECIAL: Final[Mapping[str, Callable[[Any], Any]]] = {
    "ObjectMeta": _metadata,
    "Time": _time,
    "MicroTime": _time,
    "Duration": _duration,
    "Quantity": lambda value: value.string,
    "IntOrString": lambda value: value.strVal if value.type else value.intVal,
    "FieldsV1": lambda value: _json(value.Raw),
    "RawExtension": lambda value: _json(value.raw),
    "JSON": lambda value: _json(value.raw),
}
