"""Times that people write for a moment in the past, and times as they are shown.

A time without a zone counts in the time zone of this machine. Each time that is shown has its offset from UTC.
"""

from __future__ import annotations

import re
from datetime import date, datetime, time, timedelta
from typing import Final

_UNITS: Final = {
    "s": 1,
    "sec": 1,
    "second": 1,
    "m": 60,
    "min": 60,
    "minute": 60,
    "h": 3600,
    "hour": 3600,
    "d": 86400,
    "day": 86400,
    "w": 604800,
    "week": 604800,
}
_PART: Final = re.compile(r"(\d{1,9})\s*([a-z]+)\s*")
_CLOCK: Final = re.compile(r"(?:(today|yesterday)\s+)?(\d{1,2}):(\d{2})(?::(\d{2}))?")
EXAMPLES: Final = "Write for example '10 minutes ago', 'yesterday 14:00' or 2026-12-21T14:00:00+01:00"


def moment(text: str, now: datetime) -> datetime:
    """What `text` means, with a time zone. `now` must have one. Raises ValueError, which says what is wrong."""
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
        raise ValueError(f"{text!r} is {shown(found)}, which is in the future")
    return found


def _before(words: str, now: datetime) -> datetime:
    seconds = at = 0
    while match := _PART.match(words, at):
        unit = match[2].removesuffix("s") if len(match[2]) > 2 else match[2]  # ms are not minutes
        if unit not in _UNITS:
            raise ValueError(f"{match[2]!r} is no unit of time. {EXAMPLES}")
        seconds += int(match[1]) * _UNITS[unit]
        at = match.end()
    if at != len(words) or not words:
        raise ValueError(f"'{words} ago' is not a time. {EXAMPLES}")
    try:
        return now - timedelta(seconds=seconds)
    except OverflowError:
        raise ValueError(f"'{words} ago' is too long ago") from None


def _at_clock(day: date, hour: int, minute: int, second: int, text: str) -> datetime:
    try:
        return _in_local_zone(datetime.combine(day, time(hour, minute, second)), text)
    except ValueError as why:
        if "clocks" in str(why):
            raise
        raise ValueError(f"{text!r} is not a time of day") from None


def _iso(text: str) -> datetime:
    try:
        found = datetime.fromisoformat(text.upper())
    except ValueError:
        raise ValueError(f"{text!r} is not a time. {EXAMPLES}") from None
    if not re.search(r"[T ]\d", text.upper()):
        raise ValueError(f"{text!r} is a whole day. Add the time: {text}T14:00")
    return _in_local_zone(found, text)


def _in_local_zone(found: datetime, text: str) -> datetime:
    """Twice a year an hour is missing or comes twice. Then nothing is guessed, unless the time has an offset."""
    try:
        first, second = found.replace(fold=0).astimezone(), found.replace(fold=1).astimezone()
    except (OverflowError, OSError):
        raise ValueError(f"{text!r} is outside of the calendar of this machine") from None
    if first.utcoffset() != second.utcoffset():
        raise ValueError(f"{text!r} is not clear, because clocks were changed then. Add the offset, such as +01:00")
    return first


def shown(instant: datetime) -> str:
    """Such as 2026-12-21 14:00:05 +01:00."""
    text = instant.astimezone().isoformat(" ", "seconds")
    return f"{text[:19]} {text[19:]}"
