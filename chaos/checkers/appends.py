"""Checks lists that only grow: the final one has each acknowledged element once, and every read is a prefix of it.

A list is a value with elements separated by commas. An append is a CAS that adds one element. Compared with a register,
one final read shows the result of every append before it.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterable, Sequence

from chaos.checkers.register import describe_result
from chaos.checkers.verdict import Result, Verdict, verdict
from chaos.history import Kind, Op, Outcome, by_key


def elements(value: str | None) -> list[str]:
    return value.split(",") if value else []


def appended(value: str | None, element: str) -> str:
    """The list with one more element."""
    return f"{value},{element}" if value else element


def check(workload: str, ops: Iterable[Op]) -> Verdict:
    law = "every acknowledged append is present exactly once"
    keys = by_key(ops)
    violations: list[str] = []
    unread = []
    acknowledged = 0
    for key, history in keys.items():
        final = _final_read(history)
        if final is None:
            unread.append(key)
            continue
        acknowledged += sum(op.took for op in history)
        violations += (f"{key}: {violation}" for violation in _violations_of(history, final))
    checked = f"{len(keys)} lists, {acknowledged:,} acknowledged appends"
    if unread and not violations:
        message = f"{len(unread)} lists could not be read at the end, starting with {unread[0]}"
        return Verdict(workload, law, Result.UNDECIDED, checked, (message,))
    return verdict(workload, law, checked, violations)


def _final_read(history: Sequence[Op]) -> Op | None:
    """The last successful read, if it started after all appends."""
    last_append = max((op.called_s for op in history if op.kind is Kind.CAS), default=0.0)
    for op in reversed(history):
        if op.kind is Kind.READ and op.outcome is Outcome.OK and op.called_s > last_append:
            return op
    return None


def _violations_of(history: Sequence[Op], final: Op) -> list[str]:
    return [*_lost_or_invented(history, final), *_non_prefixes(history, final)]


def _lost_or_invented(history: Sequence[Op], final: Op) -> list[str]:
    """An acknowledged append must be in the list once, a rejected one must not be in it."""
    items = elements(final.seen)
    violations = [f"{element} occurs {count} times" for element, count in Counter(items).items() if count > 1]
    known = set(items)
    for op in history:
        if op.kind is Kind.CAS:
            element = elements(op.value)[-1]
            if op.took and element not in known:
                violations.append(
                    f"lost: {element}, acknowledged to {op.client} by {op.member} at {op.returned_s:.3f} s as revision"
                    f" {op.revision}; {final.member} at {final.returned_s:.3f} s has {_tail(items)}"
                )
            if not op.took and op.outcome is not Outcome.UNKNOWN and element in known:
                violations.append(f"invented: {element}, although {op.member} responded: {describe_result(op)}")
    return violations


def _non_prefixes(history: Sequence[Op], final: Op) -> list[str]:
    """Lists that were read, but are not a prefix of the final list."""
    items = elements(final.seen)
    violations = []
    for op in history:
        seen = elements(op.seen)
        # A call that overlaps the final read may have taken effect later, and seen more.
        overlaps = op.returned_s > final.called_s and seen[: len(items)] == items
        if op.outcome is Outcome.OK and not overlaps and seen != items[: len(seen)]:
            violations.append(
                f"{op.member} at {op.returned_s:.3f} s showed {_tail(seen)},"
                f" which is not a prefix of the final {_tail(items)}"
            )
    return violations


def _tail(items: Sequence[str]) -> str:
    """The last elements of a list."""
    return f"{len(items)} elements that end in ...{','.join(items[-4:])}" if items else "an empty list"
