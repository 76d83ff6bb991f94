"""Formats any value as readable text. Never raises, and the text cannot control a terminal."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from raftkv.display.escape import parsed_json, visible
from raftkv.display.kube.objects import stored_object

if TYPE_CHECKING:
    from raftkv.display.kube.secrets import Mask


def readable(key: bytes, value: bytes, mask: Mask) -> str:
    """Kubernetes objects as YAML, other JSON pretty-printed, and anything else unchanged."""
    found = stored_object(key, value, mask)
    if found is not None:
        # Imported lazily: it costs half a megabyte, and most members never display a value.
        import yaml

        from raftkv.display.yamltext import as_yaml

        try:
            return as_yaml(found)
        except (yaml.YAMLError, RecursionError, ValueError):
            pass  # nested too deeply, or a string that YAML cannot represent
        if not mask.shows_secrets and found.get("kind") == "Secret":
            return mask.value(value)
    if value[:1] in (b"{", b"["):
        try:
            return visible(json.dumps(parsed_json(value), indent=2, ensure_ascii=False))
        except (ValueError, RecursionError):
            pass
    return visible(value)
