"""The kinds of values, each with its parser and formatter. The syntax is that of flags in Go programs.

Independent of any particular setting. Every parser raises ValueError with a description of the bad value; the caller
adds the name of the setting.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any, Final

from raftkv.config.durations import NS_PER_UNIT, format_duration, parse_duration
from raftkv.config.numbers import counted_in, parse_int, parse_size
from raftkv.config.tidy import tidy
from raftkv.config.urls import join_urls, parse_urls

_TRUE: Final = frozenset({"1", "t", "true", "y", "yes", "on"})
_FALSE: Final = frozenset({"0", "f", "false", "n", "no", "off"})


def parse_bool(text: str) -> bool:
    """Accepts the YAML and Go spellings, in upper or lower case."""
    word = text.lower()
    if word in _TRUE:
        return True
    if word in _FALSE:
        return False
    raise ValueError(f"{text!r} is neither true nor false")


def parse_list(text: str) -> tuple[str, ...]:
    """Comma-separated parts in their order, without duplicates, and without spaces and quotes around them."""
    return tuple(dict.fromkeys(part for part in map(tidy, text.split(",")) if part))


def _format_bool(value: bool) -> str:
    return "true" if value else "false"


@dataclass(frozen=True, slots=True)
class Kind:
    """The type of a setting: its name in the help, its parser and its formatter."""

    name: str
    parse: Callable[[str], Any]
    format: Callable[[Any], str]
    has_commas: bool = False
    """The text is a comma-separated list. In the file it may also be a YAML list or map."""


STRING: Final = Kind("string", str, str)
COMMAS: Final = Kind("string", str, str, has_commas=True)
"""A list whose parts have their own syntax, which `compound` parses."""
JSON: Final = Kind("string", str, str)
"""In the file it may also be a YAML map: unquoted JSON parses as one."""
BOOL: Final = Kind("bool", parse_bool, _format_bool)
INT: Final = Kind("int", parse_int, str)
BYTES: Final = Kind("int", parse_size, str)
MEBIBYTES: Final = Kind("int", counted_in(1 << 20, parse_size, "MiB"), str)
MILLISECONDS: Final = Kind("int", counted_in(NS_PER_UNIT["ms"], parse_duration, "milliseconds"), str)
SECONDS: Final = Kind("int", counted_in(NS_PER_UNIT["s"], parse_duration, "seconds"), str)
DURATION: Final = Kind("duration", parse_duration, format_duration)
URLS: Final = Kind("urls", parse_urls, join_urls, has_commas=True)
LIST: Final = Kind("list", parse_list, ",".join)
