"""The overload comparison: what it makes of its figures."""

from __future__ import annotations

from typing import Any

import pytest

from bench.load.listing import ListingResult
from bench.scenarios.overload import Finding, Overload, is_good, text_of
from tests.tooling.bench.support import result

PLAN = Overload(2, 1, 1000, 100.0, 1.0, 10.0, 1000)


def finding(p99_ms: float = 10.0, **fields: Any) -> Finding:
    values: dict[str, Any] = {
        "baseline": result(p99_ms=4.0, errors={}),
        "during": result(p99_ms=p99_ms, errors=fields.pop("errors", {})),
        "idle_bytes": 34_000_000,
        "peak_bytes": 265_000_000,
        "listing": ListingResult(2.0, 2_000_000, 1.5, fields.pop("ends", {"OK": 2})),
    }
    return Finding(**(values | fields))


@pytest.mark.parametrize(
    ("found", "good"),
    [
        (finding(), True),
        (finding(ends={"OK": 1, "RESOURCE_EXHAUSTED": 1}), True),
        (finding(p99_ms=19.9), True),
        (finding(p99_ms=20.0), False),
        (finding(ends={"OK": 1, "unfinished": 1}), False),
        (finding(errors={"UNAVAILABLE: gone": 1}), False),
        (finding(during=None), False),
    ],
)
def test_what_is_good(found: Finding, good: bool) -> None:
    assert is_good(found) is good


def test_a_killed_server_has_no_latency_during_the_lists() -> None:
    lines = text_of(PLAN, {"etcd": finding(during=None), "pure": finding(errors={"no": 3})}).splitlines()
    assert [cell.strip() for cell in lines[6].split("|")[2:5]] == ["p99", "failed", "10.0 ms"]
    assert lines[-2:] == ["- etcd: lists: 2 OK; killed above 1,000 MB", "- pure: lists: 2 OK; puts: 3 x no"]
