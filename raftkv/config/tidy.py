"""Removes what editors, shells and templates leave around a value: spaces, carriage returns, quotes.

Compose files, Docker's env files and systemd's `Environment=` keep quotes that a shell would remove, and lines of a
Windows file end with a carriage return.
"""

from __future__ import annotations

import re
from typing import Final

_BLANKS: Final = " \t\r\n\v\f\u00a0\u200b\u2060\ufeff"
"""Also the invisible characters that come with text copied from web pages."""

_QUOTES: Final = (
    ('\\"', '\\"'),
    ('"', '"'),
    ("'", "'"),
    ("\u201c", "\u201d"),
    ("\u2018", "\u2019"),
    ("\u201e", "\u201c"),
)
"""Also the curly quotes of word processors."""

_PLACEHOLDER: Final = re.compile(r"\$\{[^}]*\}|\$[A-Z][A-Z0-9_]+|\$\([^)]*\)|\{\{.*\}\}|<no value>")


def tidy(text: str) -> str:
    """Strips surrounding blanks and quotes. Quotes must enclose the whole value: `"a","b"` stays unchanged."""
    text = text.strip(_BLANKS)
    for opening, closing in _QUOTES:
        inner = text[len(opening) : -len(closing)]
        if (
            len(text) >= len(opening) + len(closing)
            and text.startswith(opening)
            and text.endswith(closing)
            and opening not in inner
            and closing not in inner
        ):
            return tidy(inner)
    return text


def has_placeholder(text: str) -> bool:
    """Whether a placeholder is left: ${NAME}, $NAME, $(POD_NAME), {{ .Values.name }}, <no value>."""
    return _PLACEHOLDER.search(text) is not None
