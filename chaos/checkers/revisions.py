"""Checks the revision of the store: it never goes backwards, and no two writes have the same one.

If a call starts after another one has ended, its revision must not be lower, and must be higher if it wrote. This finds
stale reads and lost writes across keys, while the linearizability check looks at each key alone.
"""

from __future__ import annotations

import heapq
from collections.abc import Iterable

from chaos.checkers.register import describe_call, describe_result
from chaos.checkers.verdict import Verdict, verdict
from chaos.history import Op, Outcome


def check(workload: str, ops: Iterable[Op]) -> Verdict:
    responses = [op for op in ops if op.outcome is Outcome.OK]
    violations = [*_decreasing(responses), *_duplicated(responses), *_inconsistent_reads(responses)]
    return verdict(workload, "the revision never goes backwards", f"{len(responses):,} calls", violations)


def _decreasing(responses: list[Op]) -> list[str]:
    violations = []
    highest: Op | None = None
    """The highest revision among calls that ended before the current one started."""
    ended: list[tuple[float, int, Op]] = []
    for count, op in enumerate(sorted(responses, key=lambda each: each.called_s)):
        while ended and ended[0][0] < op.called_s:
            candidate = heapq.heappop(ended)[2]
            if highest is None or candidate.revision > highest.revision:
                highest = candidate
        heapq.heappush(ended, (op.returned_s, count, op))
        if highest is not None and op.revision < highest.revision + op.took:
            violations.append(f"{_line(op)}, after {_line(highest)}")
    return violations


def _duplicated(responses: list[Op]) -> list[str]:
    violations = []
    writers: dict[int, Op] = {}
    for op in responses:
        if op.took:
            first = writers.setdefault(op.revision, op)
            if first is not op:
                violations.append(f"one revision for two writes: {_line(first)}, and {_line(op)}")
    return violations


def _inconsistent_reads(responses: list[Op]) -> list[str]:
    """A read must show its key as of the revision in its header, because clients watch from the next revision."""
    violations = []
    changed: dict[str, int] = {}
    """Key -> the last revision that is known to have changed it."""
    for op in sorted(responses, key=lambda each: (each.revision, not each.took)):
        if op.took:
            changed[op.key] = op.revision
        elif op.seen_revision and not changed.get(op.key, 0) <= op.seen_revision <= op.revision:
            violations.append(f"{_line(op)}, which is not the key at that revision")
    return violations


def _line(op: Op) -> str:
    return f"{op.member} {op.called_s:.3f}..{op.returned_s:.3f} s {describe_call(op)} {op.key}: {describe_result(op)}"
