"""Parses and formats points in time.

A time without a zone is in the local time zone. Formatted times always include their UTC offset.
"""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta
from typing import Final

from raftkv.config.durations import parse_duration

_CLOCK: Final = re.compile(r"(?:(today|yesterday)\s+)?(\d{1,2}):(\d{2})(?::(\d{2}))?")
EXAMPLES: Final = "For example: '10 minutes ago', 'yesterday 14:00' or 2026-12-21T14:00:00+01:00"


def parse_time(text: str, now: datetime) -> datetime:
    """A time in the past, with a time zone. `now` must have one too. Raises ValueError with a message for the user."""
    words = " ".join(text.lower().split())
    if words == "now":
        return now
    if words.endswith(" ago"):
        found = _before(words.removesuffix(" ago"), now)
    elif match := _CLOCK.fullmatch(words):
        day = now.astimezone().date() - timedelta(days=match[1] == "yesterday")
        found = _at_clock(day, int(match[2]), int(match[3]), int(match[4] or 0), text)
    else:
        found = _iso(text.strip())
    if found > now:
        raise ValueError(f"{text!r} is {format_time(found)}, which is in the future")
    return found


def _before(words: str, now: datetime) -> datetime:
    try:
        return now - timedelta(microseconds=parse_duration(words) // 1000)
    except ValueError as why:
        raise ValueError(f"'{words} ago' is not a time: {why}") from None


def _at_clock(day: date, hour: int, minute: int, second: int, text: str) -> datetime:
    try:
        clock = time(hour, minute, second)
    except ValueError:
        raise ValueError(f"{text!r} is not a time of day") from None
    return _in_local_zone(datetime.combine(day, clock), text)


def _iso(text: str) -> datetime:
    try:
        found = datetime.fromisoformat(text.upper())
    except ValueError:
        raise ValueError(f"{text!r} is not a time. {EXAMPLES}") from None
    if not re.search(r"[T ]\d", text.upper()):
        raise ValueError(f"{text!r} is a whole day. Add the time: {text}T14:00")
    return _in_local_zone(found, text)


def _in_local_zone(found: datetime, text: str) -> datetime:
    """Rejects a time without an offset in the hour that a daylight saving change skips or repeats."""
    try:
        first, second = found.replace(fold=0).astimezone(), found.replace(fold=1).astimezone()
    except (OverflowError, OSError):
        raise ValueError(f"{text!r} is out of range") from None
    if first.utcoffset() != second.utcoffset():
        raise ValueError(f"{text!r} is ambiguous, because clocks were changed then. Add the offset, such as +01:00")
    return first


def format_time(instant: datetime) -> str:
    """Such as 2026-12-21 14:00:05 +01:00."""
    text = instant.astimezone().isoformat(" ", "seconds")
    return f"{text[:19]} {text[19:]}"
