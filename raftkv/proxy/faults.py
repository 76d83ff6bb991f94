"""The values that a link's proxy and its controllers share: the length of a delay, and what the faults have hit."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Final, NamedTuple

from raftkv.config.durations import parse_seconds

MAX_DELAY_S: Final = 60


class LinkCounts(NamedTuple):
    """What the faults of a link have hit. A connection counts once for each fault, and not while idle."""

    cut_connections: int = 0
    """Connections on which a cut has held data back, in either direction."""
    delayed_connections: int = 0
    """Connections on which data was delayed, in either direction."""
    dropped_responses: int = 0
    """Writes that get no response. One counts when it is passed to the member, which may not have applied it yet."""


def total(counts: Iterable[LinkCounts]) -> LinkCounts:
    """Adds up each field."""
    return LinkCounts(*map(sum, zip(*counts, strict=True)))


def delay_seconds(time: float | str) -> float:
    """Converts a delay such as 0.05 or "50ms" to seconds. Raises ValueError."""
    seconds = parse_seconds(time) if isinstance(time, str) else time
    if not isinstance(seconds, int | float) or not 0 <= seconds <= MAX_DELAY_S:
        raise ValueError(f'the delay is {time!r}; it must be 0 to {MAX_DELAY_S} seconds, such as 0.05 or "50ms"')
    return float(seconds)
