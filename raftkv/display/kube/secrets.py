"""Hides the values of Secrets. Each gets a number, so that a comparison still shows which ones differ."""

from __future__ import annotations

from hashlib import blake2b
from typing import Any, Final

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
"""An annotation in which kubectl stores a copy of the whole object."""
_PUBLIC: Final = frozenset({"apiVersion", "kind", "metadata", "type", "immutable", "spec", "status"})
"""An unknown field may be corrupt `data`. The last two belong to custom resources of the same kind."""


class Mask:
    def __init__(self, shows_secrets: bool, salt: bytes = b"") -> None:
        """With a `salt`, values are labelled by hash instead of number, so masks with the same salt are comparable."""
        self.shows_secrets: Final = shows_secrets
        self.has_met_secrets = False
        """Whether it has hidden anything, or would have without `shows_secrets`."""
        self._salt = salt
        self._numbers: dict[bytes, int] = {}

    def value(self, data: bytes) -> str:
        self.has_met_secrets = True
        if self._salt:
            return f"hidden value {blake2b(data, digest_size=4, key=self._salt).hexdigest()}, {len(data)} bytes"
        number = self._numbers.setdefault(data, len(self._numbers) + 1)
        return f"hidden value {number}, {len(data)} bytes"

    def secret(self, found: dict[str, Any], exact: dict[str, Any]) -> dict[str, Any]:
        """The Secret as it may be shown. `exact`: the stored bytes of those fields that `found` has as text."""
        hidden = {name: each if name in _PUBLIC else self._values(each) for name, each in (found | exact).items()}
        metadata = found.get("metadata")
        if isinstance(metadata, dict):
            annotations = metadata.get("annotations")
            if isinstance(annotations, dict) and LAST_APPLIED in annotations:
                copy = self._label(annotations[LAST_APPLIED])
                hidden["metadata"] = metadata | {"annotations": annotations | {LAST_APPLIED: copy}}
        return found if self.shows_secrets else hidden

    def unreadable(self, value: bytes) -> dict[str, Any] | None:
        """What stands for a Secret that cannot be decoded. None if its bytes may be shown."""
        hidden = {"kind": "Secret", "unreadable": self.value(value)}
        return None if self.shows_secrets else hidden

    def _values(self, value: Any) -> Any:
        if isinstance(value, dict):
            return {name: self._label(each) for name, each in value.items()}
        return self._label(value)

    def _label(self, value: Any) -> str:
        return self.value(value if isinstance(value, bytes) else str(value).encode())
