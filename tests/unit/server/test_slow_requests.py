"""Requests that took too long are counted, and logged in one line per second (G-59)."""

from __future__ import annotations

import logging
from typing import Any

import pytest

from raftkv.server.consensus.proposals import Proposals
from raftkv.server.slow_requests import SlowRequests

ME = 7


def logged(caplog: pytest.LogCaptureFixture) -> list[dict[str, Any]]:
    return [record.kv for record in caplog.records if "requests took too long" in record.message]


def test_only_requests_over_threshold_are_logged(caplog: pytest.LogCaptureFixture) -> None:
    slow = SlowRequests(0.3)
    slow.note("writes", 5, 0.3)
    slow.on_tick(10.0)
    assert logged(caplog) == []
    slow.note("writes", 5, 0.31)
    slow.note("reads", 1, 0.5)
    slow.on_tick(10.1)
    assert logged(caplog) == [{"writes": 5, "reads": 1, "slowest_ms": 500}]
    assert slow.total == 6


def test_at_most_one_line_per_second(caplog: pytest.LogCaptureFixture) -> None:
    slow = SlowRequests(0.3)
    for tenth in range(30):
        slow.note("writes", 1, 1.0 if tenth == 5 else 0.4)
        slow.on_tick(100 + tenth / 10)
    assert [each["writes"] for each in logged(caplog)] == [1, 10, 10]
    assert [each["slowest_ms"] for each in logged(caplog)] == [400, 1000, 400]


def test_batch_duration_counts_from_proposal(caplog: pytest.LogCaptureFixture) -> None:
    caplog.set_level(logging.WARNING)
    now = 50.0
    slow = SlowRequests(0.3)
    proposals = Proposals(ME, 1, lambda: now, slow)
    results: list[object] = []
    for _ in range(3):
        proposals.add(1, b"put", lambda _context, result: results.append(result), None)
    number, _ = proposals.take_batch(1)
    now = 50.4
    proposals.complete(ME, number, ["done"] * 3)
    slow.on_tick(now)
    assert results == ["done"] * 3
    assert logged(caplog) == [{"writes": 3, "slowest_ms": 400}]
