"""Parses JSON text into Python values, with limits on their number and depth.

An object becomes a tuple of pairs, so that a repeated name is noticed. An array becomes a list.
"""

from __future__ import annotations

import json
import re
from collections.abc import Generator
from typing import Any, Final, TypeAlias, TypeVar

SHORT_CHARS: Final = 2048
"""A text up to this length is parsed in one piece, by the much faster parser of the standard library."""
CHARS_PER_VALUE: Final = 128
"""This much of a string takes about as long to process as a value."""
MAX_NESTING: Final = 200
"""Of objects and arrays. The deepest legal message needs 151."""

T = TypeVar("T")
Work: TypeAlias = Generator[int, None, T]
"""Yields often, each time the cost of what it has just done, counted in values. The caller forms steps from that."""

_TOO_DEEP: Final = f"exceeded max depth: objects and arrays may be nested {MAX_NESTING} levels deep"
_BLANK: Final = re.compile(r"[ \t\n\r]*")


class MalformedJSON(ValueError):
    """The message says what is wrong, and where."""


class DecimalText(str):
    """A number that is written with a point or an exponent: 1.0, 1e3."""

    __slots__ = ()


def _reject_constant(name: str) -> None:
    raise MalformedJSON(f"invalid value {name}")


_raw_decode: Final = json.JSONDecoder(
    object_pairs_hook=tuple, parse_float=DecimalText, parse_constant=_reject_constant
).raw_decode


def decode_text(body: bytes) -> str:
    """Raises MalformedJSON if the body is not UTF-8."""
    try:
        return body.decode()
    except UnicodeDecodeError as error:
        raise MalformedJSON(f"invalid UTF-8 at byte {error.start}") from None


def next_value(text: str, at: int, max_values: int) -> Work[tuple[Any, int] | None]:
    """The first value at or after position `at`, and its end. None at the end of the text.

    Values may follow each other without a separator. Raises MalformedJSON.
    """
    at = _skip_blanks(text, at)
    if at == len(text):
        return None
    try:
        if len(text) - at <= SHORT_CHARS:
            return _raw_decode(text, at)
        parser = _Parser(text, at, max_values)
        value = yield from parser.value(0)
    except json.JSONDecodeError as error:
        is_end = _skip_blanks(text, error.pos) >= len(text)
        raise MalformedJSON(
            "unexpected EOF" if is_end else f"{error.msg} (line {error.lineno}:{error.colno})"
        ) from None
    except RecursionError:
        raise MalformedJSON(_TOO_DEEP) from None
    except ValueError as error:  # also an integer of thousands of digits
        raise MalformedJSON(str(error)) from None
    return value, parser.at


def _skip_blanks(text: str, at: int) -> int:
    blank = _BLANK.match(text, at)
    return at if blank is None else blank.end()


class _Parser:
    """Walks objects and arrays itself, so that it can pause. It leaves strings, numbers and literals to the standard
    library, and reports the same errors."""

    __slots__ = ("_charged_to", "_max_values", "_text", "_values", "at")

    def __init__(self, text: str, at: int, max_values: int) -> None:
        self._text = text
        self.at = self._charged_to = at
        self._max_values = max_values
        self._values = 0

    def value(self, depth: int) -> Work[Any]:
        self._values += 1
        if self._values > self._max_values:
            raise MalformedJSON(f"the request has more than {self._max_values} JSON values: split it into several")
        opening = self._peek()
        if opening not in ("{", "["):
            scalar, self.at = _raw_decode(self._text, self.at)
            yield self._cost()
            return scalar
        if depth >= MAX_NESTING:
            raise MalformedJSON(_TOO_DEEP)
        self.at += 1
        yield self._cost()
        is_object = opening == "{"
        closing = "}" if is_object else "]"
        items: list[Any] = []
        while self._peek() != closing:
            if items:
                self._expect(",")
            if is_object:
                name = self._name()
                items.append((name, (yield from self.value(depth + 1))))
            else:
                items.append((yield from self.value(depth + 1)))
        self.at += 1
        return tuple(items) if is_object else items

    def _name(self) -> Any:
        if self._peek() != '"':
            raise json.JSONDecodeError("Expecting property name enclosed in double quotes", self._text, self.at)
        name, self.at = _raw_decode(self._text, self.at)
        self._expect(":")
        return name

    def _peek(self) -> str:
        """The next character that is not blank. Empty at the end."""
        self.at = _skip_blanks(self._text, self.at)
        return self._text[self.at : self.at + 1]

    def _expect(self, delimiter: str) -> None:
        if self._peek() != delimiter:
            raise json.JSONDecodeError(f"Expecting '{delimiter}' delimiter", self._text, self.at)
        self.at += 1

    def _cost(self) -> int:
        chars, self._charged_to = self.at - self._charged_to, self.at
        return 1 + chars // CHARS_PER_VALUE
