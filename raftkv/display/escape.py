"""Makes text from clients inert: on a terminal, in logs and in metric labels. The console has a copy in text.js."""

from __future__ import annotations

import re
from typing import Any, Final

_CONTROLS: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u206f\ud800-\udfff]")
"""The one definition of unsafe: characters that could move the cursor, change colours or reorder text, and surrogates,
which cannot be encoded. Line feeds and tabs are allowed."""
_SURROGATES: Final = re.compile(rb"\\u[dD][89a-fA-F]|\xed[\xa0-\xbf]")
"""Surrogates in JSON, escaped or raw. This also matches valid surrogate pairs."""
_MAX_SPACES: Final = 16 << 20
"""Limit on the total indentation of a pretty-printed value."""


def visible(data: bytes | str) -> str:
    """Escapes control characters and invalid UTF-8, as in \\x1b, so that the text cannot control a terminal."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    return _CONTROLS.sub(_escape, text)


def visible_line(data: bytes | str) -> str:
    """Also escapes line feeds and tabs, so that a name cannot forge a line or a column."""
    return visible(data).replace("\n", r"\x0a").replace("\t", r"\x09")


def visible_json(text: str) -> str:
    """Escapes the same characters in serialised JSON, without changing its value."""
    if text.isascii() and "\x7f" not in text:  # the encoder has escaped the other ASCII controls
        return text
    return _CONTROLS.sub(lambda match: f"\\u{ord(match[0]):04x}", text)


def is_inert(text: str) -> bool:
    """Whether the text can be printed on one line as it is."""
    return visible_line(text) == text


def _escape(match: re.Match[str]) -> str:
    number = ord(match[0])
    if 0xDC80 <= number <= 0xDCFF:
        number -= 0xDC00
    return f"\\x{number:02x}" if number < 0x100 else f"\\u{number:04x}"


def parsed_json(data: bytes) -> Any:
    """Parses JSON, and replaces lone surrogates with question marks so that all strings can be encoded.

    Raises ValueError, and RecursionError if it is nested too deeply to be shown."""
    import json  # every command imports this module, but few parse JSON

    found = json.loads(data.decode(errors="surrogatepass"))
    _check_depth(found)
    if _SURROGATES.search(data) is None:
        return found
    return json.loads(json.dumps(found, ensure_ascii=False).encode(errors="replace"))


def _check_depth(found: Any) -> None:
    """Indented, 100 kB of brackets would become gigabytes. Python 3.14 no longer rejects such nesting."""
    level, depth, spaces = [found], 0, 0
    while level:
        depth += 1
        level = [
            inner
            for each in level
            if isinstance(each, dict | list)
            for inner in (each.values() if isinstance(each, dict) else each)
        ]
        spaces += 2 * depth * len(level)
        if spaces > _MAX_SPACES:
            raise RecursionError


def visible_prefix(prefix: bytes) -> str:
    """A prefix on one line. Different prefixes never give the same text, so it can label a metric: a backslash is
    doubled, and whatever is not printable is escaped byte by byte."""
    return "".join(
        each if each.isprintable() else "".join(f"\\x{byte:02x}" for byte in each.encode(errors="surrogateescape"))
        for each in prefix.replace(b"\\", b"\\\\").decode(errors="surrogateescape")
    )
