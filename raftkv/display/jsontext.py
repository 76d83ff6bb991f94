"""JSON as it is stored. The module `json` alone would round numbers, and drop all but the last of a repeated name."""

from __future__ import annotations

import json
import re
from typing import Any, Final, NoReturn

MAX_SPACES: Final = 16 << 20
"""Limit on the total indentation of a value. Indented, 100 kB of brackets would become gigabytes."""
_STRING: Final = re.compile(r'("[^"\\]*(?:\\.[^"\\]*)*")')
_BRACKETS: Final = re.compile(r"(\[\]|\{\}|[\[\]{}])")
_SURROGATE: Final = re.compile(rb"\\u[dD][89a-fA-F]")
"""This also matches valid pairs."""
_UNQUOTED: Final = "\ud800"
"""Marks the ends of a string that stands for a number. No text has it, because it cannot be encoded."""


class Number:
    """A number, with the digits that are stored."""

    __slots__ = ("digits",)

    def __init__(self, digits: str) -> None:
        self.digits = digits

    def __repr__(self) -> str:
        return self.digits


def indented(text: str) -> str:
    """Changes only the white space. Raises ValueError, and RecursionError if it is nested too deeply."""
    json.loads(text, parse_int=str)  # only validates; int() rejects very long numbers
    parts = _STRING.split(text)
    # With a quote in place of each string, string methods can do most of the work.
    outline = "".join('"'.join(parts[::2]).split()).replace(":", ": ")
    pieces, line_break, spaces = [], "\n", 0
    for piece in filter(None, _BRACKETS.split(outline)):
        spaces += len(line_break) * (piece.count(",") + 1)
        if spaces > MAX_SPACES:
            raise RecursionError
        if piece in ("[", "{"):
            line_break += "  "
            pieces.append(piece + line_break)
        elif piece in ("]", "}"):
            line_break = line_break[:-2]
            pieces.append(line_break + piece)
        else:
            pieces.append(piece.replace(",", "," + line_break))
    parts[::2] = "".join(pieces).split('"')
    return "".join(parts)


def parsed(data: bytes) -> Any:
    """Every number is a Number. Raises RecursionError, and ValueError also for a repeated name or a lone surrogate."""
    found = json.loads(
        data.decode(), parse_int=Number, parse_float=Number, parse_constant=_reject, object_pairs_hook=_object
    )
    if _SURROGATE.search(data):
        json.dumps(found, ensure_ascii=False, default=repr).encode()
    return found


def _object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    found = dict(pairs)
    if len(found) < len(pairs):
        raise ValueError("a name is repeated")
    return found


def _reject(constant: str) -> NoReturn:
    raise ValueError(f"{constant} is not JSON")


def compact(value: object) -> str:
    """JSON on one line. The value may contain Numbers."""
    text = json.dumps(value, ensure_ascii=False, separators=(",", ":"), default=_marked)
    return text.replace(f'"{_UNQUOTED}', "").replace(f'{_UNQUOTED}"', "")


def _marked(number: Number) -> str:
    return f"{_UNQUOTED}{number.digits}{_UNQUOTED}"
