"""Formats a dictionary as readable YAML."""

from __future__ import annotations

import re
from typing import Any

import yaml

from raftkv.display.escape import visible
from raftkv.display.jsontext import Number

_Base: Any = getattr(yaml, "CSafeDumper", yaml.SafeDumper)


class _Dumper(_Base):  # type: ignore[misc]  # which of the two it is depends on how PyYAML was built
    def ignore_aliases(self, _data: Any) -> bool:
        """Writes repeated values in full instead of as aliases."""
        return True


def _text(dumper: Any, text: str) -> Any:
    style = "|" if "\n" in text else None
    return dumper.represent_scalar("tag:yaml.org,2002:str", text, style=style)


def _number(dumper: Any, number: Number) -> Any:
    """With the tag that its digits imply, so that no tag is written."""
    return dumper.represent_scalar(dumper.resolve(yaml.ScalarNode, number.digits, (True, False)), number.digits)


_Dumper.add_representer(str, _text)
_Dumper.add_representer(Number, _number)
# PyYAML follows YAML 1.1, where 1e3 and 089 are no numbers. It would not quote such strings.
_Dumper.add_implicit_resolver(
    "tag:yaml.org,2002:float", re.compile(r"[-+]?(\d+(\.\d*)?|\.\d+)([eE][-+]?\d+)?$|0o\d+$"), list("+-.0123456789")
)


def as_yaml(value: Any) -> str:
    text = yaml.dump(value, Dumper=_Dumper, sort_keys=False, allow_unicode=True, width=1000)
    return visible(text).removesuffix("\n")
