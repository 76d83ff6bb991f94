"""Formats any value as readable text. Never raises, and the text cannot control a terminal."""

from __future__ import annotations

from typing import TYPE_CHECKING

from raftkv.display.escape import visible
from raftkv.display.jsontext import indented
from raftkv.display.kube.objects import stored_object

if TYPE_CHECKING:
    from raftkv.display.kube.secrets import Mask


def readable(key: bytes, value: bytes, mask: Mask) -> str:
    """Kubernetes objects as YAML, other JSON indented, and anything else unchanged."""
    found = stored_object(key, value, mask)
    if found is not None:
        # Imported lazily: it costs half a megabyte, and most members never display a value.
        import yaml

        from raftkv.display.yamltext import as_yaml

        try:
            return as_yaml(found)
        except (yaml.YAMLError, RecursionError, ValueError):
            pass  # nested too deeply, or a string that YAML cannot represent
        if found.get("kind") == "Secret" and (hidden := mask.unreadable(value)):
            return as_yaml(hidden)
    if value[:1] in (b"{", b"["):
        try:
            return visible(indented(value.decode(errors="surrogateescape")))
        except (ValueError, RecursionError):
            pass
    return visible(value)
