"""Parsing of --at and --to. Ambiguous times are rejected."""

from __future__ import annotations

import time
from collections.abc import Iterator
from datetime import UTC, datetime

import pytest

from raftkv.cli.commands.backup import restore_point
from raftkv.cli.output.timestamps import format_time, parse_time
from raftkv.errors import UsageError

NOW = datetime(2026, 12, 21, 15, 30, 5, tzinfo=UTC)


@pytest.fixture(autouse=True)
def _in_berlin(monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    monkeypatch.setenv("TZ", "Europe/Berlin")
    time.tzset()
    yield
    monkeypatch.undo()
    time.tzset()


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("now", "2026-12-21 16:30:05 +01:00"),
        ("10 minutes ago", "2026-12-21 16:20:05 +01:00"),
        ("1 week ago", "2026-12-14 16:30:05 +01:00"),
        ("500 ms ago", "2026-12-21 16:30:04 +01:00"),
        ("1 minute ago", "2026-12-21 16:29:05 +01:00"),
        ("1h30m ago", "2026-12-21 15:00:05 +01:00"),
        ("2 days 3 hours ago", "2026-12-19 13:30:05 +01:00"),
        ("  Yesterday  14:00 ", "2026-12-20 14:00:00 +01:00"),
        ("today 9:05:07", "2026-12-21 09:05:07 +01:00"),
        ("14:00", "2026-12-21 14:00:00 +01:00"),
        ("2026-12-21T14:00", "2026-12-21 14:00:00 +01:00"),
        ("2026-12-21 14:00:00Z", "2026-12-21 15:00:00 +01:00"),
        ("2026-07-01T14:00:00-04:00", "2026-07-01 20:00:00 +02:00"),
        ("2026-10-25T02:30+01:00", "2026-10-25 02:30:00 +01:00"),
        ("2026-12-21t14:00:00z", "2026-12-21 15:00:00 +01:00"),
    ],
)
def test_times_are_understood_and_shown_with_their_offset(text: str, expected: str) -> None:
    assert format_time(parse_time(text, NOW)) == expected


@pytest.mark.parametrize(("text", "expected"), [("yesterday 14:00", "2026-12-21"), ("today 0:10", "2026-12-22")])
def test_a_day_is_that_of_this_machine_and_not_of_utc(text: str, expected: str) -> None:
    late = datetime(2026, 12, 21, 23, 30, tzinfo=UTC)  # 0:30 of the next day in Berlin
    assert format_time(parse_time(text, late)).startswith(expected)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("", "is not a time"),
        ("ago", "is not a time"),
        (" ago", "is not a time"),
        ("ten minutes ago", "is not a time"),
        ("10 ago", "is not a time"),
        ("10 fortnights ago", "is not a duration"),
        ("-5m ago", "in the future"),
        ("999999999 weeks ago", "longer than the maximum"),
        ("yesterday", "is not a time"),
        ("yesterday 25:00", "not a time of day"),
        ("2026-12-20", "a whole day"),
        ("2026-13-20T10:00", "is not a time"),
        ("0001-01-01T00:00+01:00", "out of range"),
        ("9999-12-31T23:59-01:00", "out of range"),
        ("23:59", "in the future"),
        ("2026-10-25T02:30", "clocks were changed"),
        ("2026-03-29T02:30", "clocks were changed"),
    ],
)
def test_invalid_or_ambiguous_time_is_rejected(text: str, why: str) -> None:
    with pytest.raises(ValueError, match=why):
        parse_time(text, NOW)


def test_a_revision_with_thousands_of_digits_is_rejected() -> None:
    with pytest.raises(UsageError, match=r"^--to: .*\(4300 digits\)"):
        restore_point(5000 * "1")
