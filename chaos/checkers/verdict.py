"""The result of a check. A check that ran out of time is undecided, and then the run has not passed."""

from __future__ import annotations

from enum import StrEnum
from typing import NamedTuple


class Result(StrEnum):
    PASSED = "passed"
    FAILED = "FAILED"
    UNDECIDED = "UNDECIDED"


class Verdict(NamedTuple):
    """One rule, and whether it held during the run."""

    workload: str
    law: str
    result: Result
    checked: str
    """How much was checked. A check of nothing proves nothing."""
    evidence: tuple[str, ...] = ()
    """Lines that explain the result; for a failure, a short proof."""


def verdict(workload: str, law: str, checked: str, violations: list[str], limit: int = 6) -> Verdict:
    """Failed if there are violations; the first `limit` of them are the evidence."""
    evidence = violations[:limit]
    if len(violations) > limit:
        evidence.append(f"... and {len(violations) - limit} more")
    return Verdict(workload, law, Result.FAILED if violations else Result.PASSED, checked, tuple(evidence))
