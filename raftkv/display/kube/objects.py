"""Decodes a stored Kubernetes object into a dictionary, with the field names of `kubectl get -o yaml`."""

from __future__ import annotations

import json
import re
from typing import TYPE_CHECKING, Any, Final

from google.protobuf.message import DecodeError

from raftkv.display.jsontext import MAX_SPACES, compact, parsed

if TYPE_CHECKING:
    from collections.abc import Iterator

    from raftkv.display.kube.secrets import Mask

_PROTOBUF: Final = b"k8s\x00"
_ENCRYPTED: Final = b"k8s:enc:"
_REGISTRY_SECRETS: Final = b"/registry/secrets/"
"""Only Kubernetes writes here."""
_SECRETS: Final = b"/secrets/"
"""Part of the key of every Secret, also with another --etcd-prefix, and of many other keys."""
_SIGNS_OF_A_SECRET: Final = (
    re.compile(rb'\x12\x06Secret|"kind"\s*:\s*"Secret"|[Dd]kind[Ff]Secret|(?m:^kind: Secret\r?$)'),
    re.compile(rb'\Ak8s\x00|"apiVersion"\s*:\s*"v1"|[Jj]apiVersion[Bb]v1|(?m:^apiVersion: v1\r?$)'),
)
"""Its kind and its version, each in protobuf, JSON, CBOR and YAML."""
_MAX_GROWTH: Final = 20
"""Paths repeat the names above them. Those of real objects are two or three times as long as their tree."""


def stored_object(key: bytes, value: bytes, mask: Mask) -> dict[str, Any] | None:
    """None if the value is not a Kubernetes object, or a dictionary cannot show it as it is stored."""
    if value.startswith(_ENCRYPTED):
        return _encrypted(value)
    try:
        found = _from_protobuf(value, mask) if value.startswith(_PROTOBUF) else _from_json(value, mask)
        if found is not None:
            if found["kind"] != "Secret" and key.startswith(_REGISTRY_SECRETS):
                raise ValueError("its kind is corrupt")
            _check_depth(found)
            return _with_readable_managers(found)
        is_other_json = value.startswith(b"{") and b"Secret" not in value
        if _SECRETS not in key or (is_other_json and not key.startswith(_REGISTRY_SECRETS)):
            return None
    except (DecodeError, ValueError, RecursionError):
        pass
    # Two of the three signs are enough, because one may be corrupt or cut off.
    signs = (_SECRETS in key) + sum(sign.search(value) is not None for sign in _SIGNS_OF_A_SECRET)
    return mask.unreadable(value) if signs >= 2 or key.startswith(_REGISTRY_SECRETS) else None


def last_manager(value: bytes) -> str:
    """The field manager that last changed the object, or empty if unknown."""
    try:
        if value.startswith(_PROTOBUF):
            from raftkv.display.kube.schema import parsed_envelope, parsed_metadata  # lazily, as in `_from_protobuf`

            fields = parsed_metadata(parsed_envelope(value[len(_PROTOBUF) :]).raw).metadata.managedFields
            _, name = max(((each.time.seconds, each.time.nanos), each.manager) for each in fields)
            return name if isinstance(name, str) else ""
        if value.startswith(b"{"):
            entries = json.loads(value)["metadata"]["managedFields"]
            _, name = max((str(each.get("time", "")), str(each["manager"])) for each in entries)
            return name.encode(errors="backslashreplace").decode()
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


def _from_json(value: bytes, mask: Mask) -> dict[str, Any] | None:
    if not value.startswith(b"{") or b'"apiVersion"' not in value:
        return None
    found: dict[str, Any] = parsed(value)
    if "kind" not in found or "apiVersion" not in found:
        return None
    return mask.secret(found, {}) if found["kind"] == "Secret" else found


def _from_protobuf(value: bytes, mask: Mask) -> dict[str, Any]:
    # Imported lazily, because few members ever need the schema.
    from raftkv.display.kube.schema import named_fields, parsed_envelope, parsed_object

    envelope = parsed_envelope(value[len(_PROTOBUF) :])
    api_version, kind = envelope.typeMeta.apiVersion, envelope.typeMeta.kind
    if not kind or envelope.contentEncoding or (envelope.contentType and "protobuf" not in envelope.contentType):
        raise ValueError("the envelope holds no object in protobuf")
    message = parsed_object(api_version, kind, envelope.raw)
    found = {"apiVersion": api_version, "kind": kind} | named_fields(message)
    if kind != "Secret":
        return found
    return mask.secret(found, {"data": dict(sorted(message.data.items()))} if "data" in found else {})


def _check_depth(found: Any) -> None:
    """Raises RecursionError if its lines would need too much indentation."""
    level, depth, spaces = [found], 0, 0
    while level:
        depth += 1
        level = [
            inner
            for each in level
            if isinstance(each, dict | list)
            for inner in (each.values() if isinstance(each, dict) else each)
        ]
        spaces += 2 * depth * (len(level) + sum(each.count("\n") for each in level if isinstance(each, str)))
        if spaces > MAX_SPACES:
            raise RecursionError


# --- managed fields ---------------------------------------------------------------------------------------------------


def _with_readable_managers(found: dict[str, Any]) -> dict[str, Any]:
    metadata = found.get("metadata")
    if not isinstance(metadata, dict) or not isinstance(metadata.get("managedFields"), list):
        return found
    return found | {"metadata": metadata | {"managedFields": list(map(_with_paths, metadata["managedFields"]))}}


def _with_paths(entry: Any) -> Any:
    """Rewrites the managed fields as a list of paths, because the fieldsV1 format is hard to read."""
    if not isinstance(entry, dict) or not isinstance(entry.get("fieldsV1"), dict) or "fields" in entry:
        return entry
    paths, room = [], _MAX_GROWTH * len(compact(entry["fieldsV1"]))
    for path in _paths(entry["fieldsV1"], ()):
        paths.append(path)
        room -= len(path)
        if room < 0:
            return entry
    return {name: value for name, value in entry.items() if name not in ("fieldsV1", "fieldsType")} | {"fields": paths}


def _paths(fields: Any, before: tuple[str, ...]) -> Iterator[str]:
    """`{"f:spec": {"f:replicas": {}}}` -> `spec.replicas`."""
    # "." is the field itself, as opposed to its children.
    names = [name for name in fields if name != "."] if isinstance(fields, dict) else []
    if before and not names:
        yield "".join(before)
    for name in names:
        kind, _, rest = name.partition(":")
        part = f"[{rest}]" if kind in ("k", "v", "i") else f".{rest}" if before else rest
        yield from _paths(fields[name], (*before, part))
