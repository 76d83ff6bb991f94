"""Field names of the built-in Kubernetes types. protos/kubernetes_names.py generates the descriptor file."""

from __future__ import annotations

from datetime import timedelta
from functools import cache
from pathlib import Path
from typing import TYPE_CHECKING, Any, Final

import zstandard
from google.protobuf.descriptor_pb2 import FileDescriptorSet
from google.protobuf.descriptor_pool import DescriptorPool
from google.protobuf.message_factory import GetMessageClass

from raftkv.display.escape import parsed_json
from raftkv.display.kube.schemaless import data_text, time_text, unknown_fields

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
_MAX_BYTES: Final = 8 << 20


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


def named_fields(message: Message) -> dict[str, Any]:
    """The non-empty fields, named as in `kubectl get -o yaml`. Unknown fields are shown by number."""
    found: dict[str, Any] = {}
    for field, value in message.ListFields():
        plain = _plain(field, value)
        if field.name in _INLINE and isinstance(plain, dict):
            found |= plain
        elif plain not in ("", {}, []):
            found[field.name] = plain
    return found | unknown_fields(message)


def _plain(field: Any, value: Any) -> Any:
    if field.message_type is not None and field.message_type.GetOptions().map_entry:
        inner = field.message_type.fields_by_name["value"]
        return {str(key): _one(inner, value[key]) for key in sorted(value)}
    return [_one(field, each) for each in value] if field.is_repeated else _one(field, value)


def _one(field: Any, value: Any) -> Any:
    if isinstance(value, bytes):
        return data_text(value)
    if field.message_type is None:
        return value
    special = _SPECIAL.get(field.message_type.name)
    return named_fields(value) if special is None else special(value)


# --- types that JSON writes in another form ---------------------------------------------------------------------------


def _int_or_string(value: Any) -> int | str:
    return str(value.strVal) if value.type else int(value.intVal)


def _json(value: Any) -> Any:
    try:
        return parsed_json(value.raw) if value.raw else ""
    except (ValueError, RecursionError):
        return data_text(value.raw)


_SPECIAL: Final[Mapping[str, Callable[[Any], Any]]] = {
    "Time": lambda value: time_text(value.seconds),
    "MicroTime": lambda value: time_text(value.seconds),
    "Duration": lambda value: str(timedelta(microseconds=value.duration // 1000)),
    "Quantity": lambda value: value.string,
    "IntOrString": _int_or_string,
    "RawExtension": _json,
    "JSON": _json,
}
