"""Makes text from clients inert: on a terminal, in logs and in metric labels. The console has a copy in text.js."""

from __future__ import annotations

import re
from typing import Final

_CONTROLS: Final = re.compile(r"[\x00-\x08\x0b-\x1f\x7f-\x9f\u061c\u200e\u200f\u2028-\u202e\u2066-\u206f\ud800-\udfff]")
"""The one definition of unsafe: characters that could move the cursor, change colours or reorder text, and surrogates,
which cannot be encoded. Line feeds and tabs are allowed."""
_BLANKS: Final = re.compile(
    r"(?<![^ ]) | (?![^ ])|"
    r"[\xa0\xad\u034f\u115f\u1160\u1680\u180e\u2000-\u200d\u202f\u205f-\u2064\u3000\u3164\ufeff\uffa0]"
)
"""A space at either end or next to another, any other kind of space, and characters without width."""


def visible(data: bytes | str) -> str:
    """Escapes control characters and invalid UTF-8, as in \\x1b, so that the text cannot control a terminal."""
    text = data if isinstance(data, str) else data.decode(errors="surrogateescape")
    return _CONTROLS.sub(_escape, text)


def visible_line(data: bytes | str) -> str:
    """Also escapes line feeds and tabs, so that a name cannot forge a line or a column."""
    return visible(data).replace("\n", r"\x0a").replace("\t", r"\x09")


def visible_name(data: bytes | str) -> str:
    """Also escapes the spaces that a reader would miss, so that names which differ only in them look different."""
    return _BLANKS.sub(_escape, visible_line(data))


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


def visible_prefix(prefix: bytes) -> str:
    """A prefix on one line. Different prefixes never give the same text, so it can label a metric: a backslash is
    doubled, and whatever is not printable is escaped byte by byte."""
    return "".join(
        each if each.isprintable() else "".join(f"\\x{byte:02x}" for byte in each.encode(errors="surrogateescape"))
        for each in prefix.replace(b"\\", b"\\\\").decode(errors="surrogateescape")
    )
