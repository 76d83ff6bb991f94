"""Hides the values of Secrets. Each gets a number, so that a comparison still shows which ones differ."""

from __future__ import annotations

from collections.abc import Mapping
from hashlib import blake2b
from typing import Any, Final

LAST_APPLIED: Final = "kubectl.kubernetes.io/last-applied-configuration"
"""An annotation in which kubectl stores a copy of the whole object."""


class Mask:
    def __init__(self, shows_secrets: bool, salt: bytes = b"") -> None:
        """With a `salt`, values are labelled by hash instead of number, so masks with the same salt are comparable."""
        self.shows_secrets: Final = shows_secrets
        self._salt = salt
        self._numbers: dict[bytes, int] = {}

    def value(self, data: bytes) -> str:
        if self._salt:
            return f"hidden value {blake2b(data, digest_size=4, key=self._salt).hexdigest()}, {len(data)} bytes"
        number = self._numbers.setdefault(data, len(self._numbers) + 1)
        return f"hidden value {number}, {len(data)} bytes"

    def json_object(self, value: dict[str, Any]) -> dict[str, Any]:
        """The object without its secret values."""
        if self.shows_secrets:
            return value
        hidden = dict(value)
        for name in ("data", "stringData"):
            if name in value:
                hidden[name] = self._values(value[name])
        metadata = value.get("metadata")
        if isinstance(metadata, dict) and "annotations" in metadata:
            hidden["metadata"] = metadata | {"annotations": self.annotations(metadata["annotations"])}
        return hidden

    def annotations(self, value: Any) -> Any:
        if self.shows_secrets or not isinstance(value, Mapping) or LAST_APPLIED not in value:
            return value
        return dict(value) | {LAST_APPLIED: self.value(str(value[LAST_APPLIED]).encode(errors="replace"))}

    def _values(self, value: Any) -> Any:
        if isinstance(value, Mapping):
            return {name: self.value(str(each).encode(errors="replace")) for name, each in value.items()}
        return self.value(str(value).encode(errors="replace"))
