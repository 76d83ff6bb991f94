"""Formats a dictionary as readable YAML."""

from __future__ import annotations

from typing import Any

import yaml

from raftkv.display.escape import visible

_Base: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)


class _Dumper(_Base):  # type: ignore[misc]  # which of the two it is depends on how PyYAML was built
    def ignore_aliases(self, _data: Any) -> bool:
        """Writes repeated values in full instead of as aliases."""
        return True


def _text(dumper: Any, text: str) -> Any:
    style = "|" if "\n" in text else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


_Dumper.add_representer(str, _text)


def as_yaml(value: Any) -> str:
    text = yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=1000)
    return visible(text).removesuffix("\n")
