"""Any value as text for a person. It never raises, and the text cannot control a terminal."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING

from raftkv.display.escape import parsed_json, visible
from raftkv.display.kube.objects import stored_object

if TYPE_CHECKING:
    from raftkv.display.kube.secrets import Mask


def readable(key: bytes, value: bytes, mask: Mask) -> str:
    """Objects of Kubernetes as YAML, other JSON with a line for each field, and all else as it is."""
    found = stored_object(key, value, mask)
    if found is not None:
        # Imported here, because a member whose pages are not used does not need the half megabyte.
        import yaml

        from raftkv.display.yamltext import as_yaml

        try:
            return as_yaml(found)
        except (yaml.YAMLError, RecursionError, ValueError):
            pass  # too deep, or a text that YAML cannot hold
        if not mask.shows_secrets and found.get("kind") == "Secret":
            return mask.value(value)
    if value[:1] in (b"{", b"["):
        try:
            return visible(json.dumps(parsed_json(value), indent=2, ensure_ascii=False))
        except (ValueError, RecursionError):
            pass
    return visible(value)
