"""Parsers of integers and sizes, as people, templates and tools write them.

They reject ambiguous values such as 8GB or 10.000: a quota that is 7 % too small, or ten files instead of ten thousand,
would go unnoticed for too long. Every parser raises ValueError with a description of the bad value.
"""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping
from decimal import Decimal
from typing import Final

_OLD_OCTAL: Final = re.compile(r"(?P<sign>[+-]?)0(?P<digits>[0-7_]+)")
_DECIMAL: Final = re.compile(r"[+-]?(?:0|[1-9][0-9]*)(?:\.[0-9]*)?(?P<exponent>[eE][+-]?[0-9]{1,3})?")
_GROUPED: Final = re.compile(r"[+-]?[0-9]{1,3}(?:[.,' \u00a0\u202f\u2019][0-9]{3})+")
_SIZE: Final = re.compile(r"(?P<number>[+-]?[0-9][0-9.eE+_]*)\s*(?P<unit>[A-Za-z]+)")
_MAX_DIGITS: Final = 30

_BINARY: Final[Mapping[str, int]] = {"k": 1 << 10, "m": 1 << 20, "g": 1 << 30, "t": 1 << 40}


def parse_int(text: str) -> int:
    """Decimal, 0x, 0o, 0b or leading-zero octal; underscores between digits are allowed.

    Also 1e+06 and 5.0, because templates write numbers that way.
    """
    old_octal = _OLD_OCTAL.fullmatch(text)
    try:
        return int(f"{old_octal['sign']}0o{old_octal['digits']}" if old_octal is not None else text, 0)
    except ValueError:
        number = _whole_decimal(text)
    if number is not None:
        return number
    if _GROUPED.fullmatch(text):
        digits = re.sub(r"[^0-9+-]", "", text)
        raise ValueError(f"{text!r} is not a whole number; write {digits}, without separators")
    raise ValueError(f"{text!r} is not a whole number")


def _whole_decimal(text: str) -> int | None:
    match = _DECIMAL.fullmatch(text)
    # 10.000 means ten in some countries, and ten thousand in others.
    if match is None or (match["exponent"] is None and _GROUPED.fullmatch(text)):
        return None
    number = Decimal(text)
    if number.adjusted() > _MAX_DIGITS or number != number.to_integral_value():
        return None
    return int(number)


def parse_size(text: str) -> int:
    """Bytes: a plain number, or one with KiB, MiB, GiB, TiB, or with Ki, Mi, Gi, Ti as in Kubernetes."""
    match = _SIZE.fullmatch(text)
    if match is None or text[:2].lower() in ("0x", "0b", "0o"):
        return parse_int(text)
    unit = match["unit"].lower()
    if unit in ("b", "byte", "bytes"):
        return parse_int(match["number"])
    factor = _BINARY.get(unit[0])
    if factor is None or unit[1:] not in ("", "b", "i", "ib"):
        raise ValueError(f"{text!r} is not a size; write a number of bytes, or one with KiB, MiB, GiB or TiB")
    try:
        number = Decimal(match["number"].replace("_", ""))
        size = number * factor
    except ArithmeticError:
        raise ValueError(f"{text!r} is not a size; {match['number']!r} is not a number") from None
    if number.adjusted() > _MAX_DIGITS or size != size.to_integral_value():
        raise ValueError(f"{text!r} is not a whole number of bytes")
    if "i" not in unit:
        decimal = int(number * 1000 ** ("kmgt".index(unit[0]) + 1))
        binary = f"{match['number']}{unit[0].upper()}iB"
        raise ValueError(f"{text!r} can mean {int(size)} or {decimal} bytes; write {binary} or {decimal}")
    return int(size)


def counted_in(unit: int, parse: Callable[[str], int], unit_name: str) -> Callable[[str], int]:
    """A parser for a number of `unit`s: a plain number, or one with a unit that `parse` knows."""

    def read(text: str) -> int:
        try:
            return parse_int(text)
        except ValueError:
            if not (text[:1].isdigit() and text[-1:].isalpha()):
                raise
        count, rest = divmod(parse(text), unit)
        if rest:
            raise ValueError(f"{text!r} is not a whole number of {unit_name}")
        return count

    return read
