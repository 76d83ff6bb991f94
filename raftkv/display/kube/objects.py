"""Decodes a stored Kubernetes object into a dictionary, with the field names of `kubectl get -o yaml`."""

from __future__ import annotations

from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from raftkv.display.escape import parsed_json
from raftkv.display.kube.schemaless import bytes_text, time_text, unknown_fields
from raftkv.pb import kubernetes_pb2

if TYPE_CHECKING:
    from collections.abc import Iterable, Mapping

    from raftkv.display.kube.secrets import Mask

_PROTOBUF: Final = b"k8s\x00"
_ENCRYPTED: Final = b"k8s:enc:"
_SECRETS: Final = b"/secrets/"
"""Part of the key of every Secret."""


def stored_object(key: bytes, value: bytes, mask: Mask) -> dict[str, Any] | None:
    """None if the value is not a Kubernetes object, or is corrupt."""
    if value.startswith(_ENCRYPTED):
        return _encrypted(value)
    try:
        found = _from_protobuf(value, mask) if value.startswith(_PROTOBUF) else _from_json(value, mask)
    except (DecodeError, ValueError, RecursionError):
        found = None
    if found is None and _SECRETS in key and not mask.shows_secrets:
        return {"kind": "Secret", "unreadable": mask.value(value)}
    return found


def last_manager(value: bytes) -> str:
    """The field manager that last changed the object, or empty if unknown."""
    try:
        if value.startswith(_PROTOBUF):
            envelope = kubernetes_pb2.Envelope.FromString(value[len(_PROTOBUF) :])
            fields = kubernetes_pb2.Object.FromString(envelope.raw).metadata.managed_fields
            found = [((each.time.seconds, each.time.nanos), each.manager) for each in fields]
            return max(found)[1] if found else ""
        if value.startswith(b"{"):
            entries = parsed_json(value)["metadata"]["managedFields"]
            return str(max((str(each.get("time", "")), str(each["manager"])) for each in entries)[1])
    except (DecodeError, ValueError, RecursionError, LookupError, TypeError, AttributeError):
        pass
    return ""


def _encrypted(value: bytes) -> dict[str, Any]:
    """`k8s:enc:PROVIDER:VERSION:KEY:` comes before the encrypted bytes."""
    provider, version, key = (*value[len(_ENCRYPTED) :].split(b":", 3)[:3], b"", b"", b"")[:3]
    return {
        "encrypted": f"by Kubernetes, so only its API server can read this ({len(value)} bytes)",
        "provider": provider[:64].decode(errors="replace"),
        "version": version[:64].decode(errors="replace"),
        "key": key[:256].decode(errors="replace"),
    }


# --- JSON -------------------------------------------------------------------------------------------------------------


def _from_json(value: bytes, mask: Mask) -> dict[str, Any] | None:
    if not value.startswith(b"{"):
        return None
    found = parsed_json(value)
    if "kind" not in found or "apiVersion" not in found:
        return None
    if found["kind"] == "Secret":
        found = mask.json_object(found)
    metadata = found.get("metadata")
    if isinstance(metadata, dict) and isinstance(metadata.get("managedFields"), list):
        entries = [_with_paths(each) if isinstance(each, dict) else each for each in metadata["managedFields"]]
        found = found | {"metadata": metadata | {"managedFields": entries}}
    return dict(found)


def _with_paths(entry: dict[str, Any]) -> dict[str, Any]:
    """Rewrites the managed fields as a list of paths, because the fieldsV1 format is hard to read."""
    kept = {name: value for name, value in entry.items() if name not in ("fieldsV1", "fieldsType")}
    return kept | {"fields": _paths(entry.get("fieldsV1"))}


def _paths(fields: Any, before: str = "") -> list[str]:
    """`{"f:spec": {"f:replicas": {}}}` -> `spec.replicas`."""
    if not isinstance(fields, dict) or not fields:
        return [before] if before else []
    found: list[str] = []
    for name, inner in fields.items():
        if name == ".":
            continue  # the field itself, as opposed to its children
        kind, _, rest = name.partition(":")
        part = f"[{rest}]" if kind in ("k", "v", "i") else f".{rest}" if before else rest
        found += _paths(inner, before + part)
    return found or [before]


# --- protobuf ---------------------------------------------------------------------------------------------------------


def _from_protobuf(value: bytes, mask: Mask) -> dict[str, Any]:
    envelope = kubernetes_pb2.Envelope.FromString(value[len(_PROTOBUF) :])
    head = {"apiVersion": envelope.type_meta.api_version, "kind": envelope.type_meta.kind}
    if envelope.content_encoding or (envelope.content_type and "protobuf" not in envelope.content_type):
        how = f"{envelope.content_type} {envelope.content_encoding}".strip()
        return head | {"content": f"{how}, {len(envelope.raw)} bytes"}
    if head == {"apiVersion": "v1", "kind": "Secret"}:
        return head | _secret(kubernetes_pb2.Secret.FromString(envelope.raw), mask)
    if head == {"apiVersion": "v1", "kind": "ConfigMap"}:
        config = kubernetes_pb2.ConfigMap.FromString(envelope.raw)
        files = {name: bytes_text(data) for name, data in sorted(config.binary_data.items())}
        data = {"data": _sorted(config.data)} | ({"binaryData": files} if files else {})
        return head | {"metadata": _metadata(config.metadata)} | data
    anything = kubernetes_pb2.Object.FromString(envelope.raw)
    return head | {"metadata": _metadata(anything.metadata)} | _other_fields(head["apiVersion"], head["kind"], anything)


def _other_fields(api_version: str, kind: str, found: kubernetes_pb2.Object) -> dict[str, Any]:
    """The remaining fields: by name if this release knows the type, otherwise by number."""
    # Imported lazily, because few values need the schema.
    from raftkv.display.kube.schema import message_type, named_fields

    known = message_type(api_version, kind)
    if known is not None:
        try:
            fields = named_fields(known.FromString(found.SerializeToString()))
        except DecodeError:
            pass  # another release changed a field
        else:
            return {name: value for name, value in fields.items() if name != "metadata"}
    return unknown_fields(found)


def _secret(secret: kubernetes_pb2.Secret, mask: Mask) -> dict[str, Any]:
    def shown(data: bytes) -> str:
        if not mask.shows_secrets:
            return mask.value(data)
        try:
            return data.decode()
        except UnicodeDecodeError:
            return bytes_text(data)

    metadata = _metadata(secret.metadata)
    if "annotations" in metadata:
        metadata["annotations"] = mask.annotations(metadata["annotations"])
    data = {name: shown(each) for name, each in sorted(secret.data.items())}
    more = {name: shown(each.encode()) for name, each in sorted(secret.string_data.items())}
    return {"metadata": metadata, "type": secret.type, "data": data} | ({"stringData": more} if more else {})


def _metadata(found: kubernetes_pb2.Metadata) -> dict[str, Any]:
    """The metadata, without unset fields."""
    fields = {
        "name": found.name,
        "generateName": found.generate_name,
        "namespace": found.namespace,
        "uid": found.uid,
        "generation": found.generation,
        "creationTimestamp": time_text(found.creation_timestamp.seconds),
        "deletionTimestamp": time_text(found.deletion_timestamp.seconds),
        "labels": _sorted(found.labels),
        "annotations": _sorted(found.annotations),
        "ownerReferences": [
            {"apiVersion": each.api_version, "kind": each.kind, "name": each.name} for each in found.owner_references
        ],
        "finalizers": list(found.finalizers),
        "managedFields": list(_managers(found.managed_fields)),
    }
    return {name: value for name, value in fields.items() if value}


def _managers(entries: Iterable[kubernetes_pb2.Manager]) -> Iterable[dict[str, Any]]:
    for each in entries:
        try:
            fields = _paths(parsed_json(each.fields_v1.raw or b"{}"))
        except (ValueError, RecursionError):
            fields = [bytes_text(each.fields_v1.raw)]
        found = {
            "manager": each.manager,
            "operation": each.operation,
            "subresource": each.subresource,
            "time": time_text(each.time.seconds),
            "fields": fields,
        }
        yield {name: value for name, value in found.items() if value}


def _sorted(found: Mapping[str, str]) -> dict[str, str]:
    return dict(sorted(found.items()))
