"""The duration syntax of all settings and flags. Parsers raise ValueError with a sentence about the value.

Every command imports this module, so it must not import anything that is slow to load.
"""

from __future__ import annotations

import re
from collections.abc import Mapping
from typing import Final

NS_PER_UNIT: Final[Mapping[str, int]] = {
    "ns": 1,
    "us": 1_000,
    "µs": 1_000,  # U+00B5, the micro sign
    "μs": 1_000,  # U+03BC, the Greek letter; keyboards give either
    "ms": 1_000_000,
    "s": 1_000_000_000,
    "m": 60_000_000_000,
    "h": 3_600_000_000_000,
}
_NS_PER_WORD: Final[Mapping[str, int]] = dict(NS_PER_UNIT) | {
    word: NS_PER_UNIT[unit] * count
    for words, count, unit in (
        ("nsec nanosecond nanoseconds", 1, "ns"),
        ("usec microsecond microseconds", 1, "us"),
        ("msec millisecond milliseconds", 1, "ms"),
        ("sec secs second seconds", 1, "s"),
        ("min mins minute minutes", 1, "m"),
        ("hr hrs hour hours", 1, "h"),
        ("d day days", 24, "h"),
        ("w week weeks", 7 * 24, "h"),
    )
    for word in words.split()
}
"""Also the unit names of systemd and Ansible, and days and weeks, which Go does not have."""
_DURATION_PART: Final = re.compile(r"\s*(?P<whole>[0-9]*)(?:\.(?P<fraction>[0-9]*))?\s*(?P<unit>[a-zµμ]+)")
_MAX_NS: Final = 2**63 - 1


def parse_duration(text: str) -> int:
    """Nanoseconds of a Go duration: "100ms", "1m30s", "1.5h", "-2s", "0". Also "7d", "5 min", "20sec"."""
    ns = _unbounded_ns(text)
    if abs(ns) > _MAX_NS:
        raise ValueError(f"{text!r} is longer than the maximum of 290 years")
    return ns


def parse_seconds(text: str) -> float:
    """The same syntax, in seconds, for timeouts and retention. Rejects negative values, and clamps huge ones."""
    ns = _unbounded_ns(text)
    if ns < 0:
        raise ValueError(f"{text!r} is negative")
    return min(ns, _MAX_NS) / 1e9


def _unbounded_ns(text: str) -> int:
    sign, rest = (-1, text[1:]) if text.startswith("-") else (1, text.removeprefix("+"))
    if rest == "0":
        return 0
    total, position = 0, 0
    while position < len(rest):
        match = _DURATION_PART.match(rest, position)
        if match is None or not (match["whole"] or match["fraction"]) or match["unit"] not in _NS_PER_WORD:
            position = -1
            break
        total += _part_ns(match["whole"], match["fraction"] or "", _NS_PER_WORD[match["unit"]])
        position = match.end()
    if position <= 0:
        if rest.isascii() and rest.isdigit():
            raise ValueError(f"{text!r} is not a duration: the unit is missing; write {text}s for seconds")
        raise ValueError(
            f"{text!r} is not a duration; write numbers with units d, h, m, s, ms, us, ns, like 100ms, 1m30s or 7d"
        )
    return sign * total


def _part_ns(whole: str, fraction: str, unit_ns: int) -> int:
    # Integers only: a float would lose the nanoseconds of a long duration.
    divisor: int = 10 ** len(fraction)
    return int(whole or "0") * unit_ns + int(fraction or "0") * unit_ns // divisor


def format_duration(ns: int) -> str:
    """The shortest form in Go's syntax: 5400000000000 is "1h30m", 100000000 is "100ms", 0 is "0s"."""
    if ns == 0:
        return "0s"
    sign, ns = ("-", -ns) if ns < 0 else ("", ns)
    parts = []
    for unit in ("h", "m", "s", "ms", "us", "ns"):
        count, ns = divmod(ns, NS_PER_UNIT[unit])
        if count:
            parts.append(f"{count}{unit}")
    return sign + "".join(parts)
