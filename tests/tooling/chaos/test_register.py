"""The linearizability of keys: correct and wrong histories, and short evidence."""

from __future__ import annotations

import math
from time import monotonic

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from chaos.checkers import register
from chaos.checkers.linearizability import Interval, Order, Step, search
from chaos.checkers.register import Action
from chaos.checkers.verdict import Result
from chaos.history import Kind, Op
from tests.support.examples import examples
from tests.tooling.chaos.support import cas, delete, failed, missed, read, unknown, write

GOOD = {
    "write, then read": [write(0, 1, "a", 2), read(2, 3, "a", 2, 2)],
    "a rejected write": [failed(write(0, 1, "a", 2)), read(2, 3, None, 0, 1)],
    "a compare-and-set on what is there": [write(0, 1, "a", 2), cas(2, 3, "b", 2, 3), read(4, 5, "b", 3, 3)],
    "a compare-and-set that finds something else": [
        write(0, 1, "a", 2),
        missed(cas(2, 3, "b", 9, 0), "a", 2, 2),
        read(4, 5, "a", 2, 2),
    ],
    "a compare-and-set that creates": [cas(0, 1, "a", 0, 2), read(2, 3, "a", 2, 2)],
    "a delete": [write(0, 1, "a", 2), delete(2, 3, "a", 2, 3), read(4, 5, None, 0, 3)],
    "a delete of nothing": [delete(0, 1, None, 0, 1), read(2, 3, None, 0, 1)],
    "an unknown write that happened": [unknown(write(0, 1, "a", 0)), read(2, 3, "a", 2, 2)],
    "an unknown write that did not": [unknown(write(0, 1, "a", 0)), read(2, 3, None, 0, 1)],
    "an unknown write that happened late": [
        unknown(write(0, 1, "a", 0)),
        write(2, 3, "b", 2),
        read(4, 5, "b", 2, 2),
        read(6, 7, "a", 3, 3),
    ],
    "an unknown delete": [write(0, 1, "a", 2), unknown(delete(2, 3, None, 0, 0)), read(4, 5, None, 0, 3)],
}

BAD = {
    "a stale read (RF-36)": [write(0, 1, "a", 2), write(2, 3, "b", 3), read(4, 5, "a", 2, 2)],
    "a lost write": [write(0, 1, "a", 2), read(2, 3, None, 0, 1)],
    "a rejected write that happened": [failed(write(0, 1, "a", 2)), read(2, 3, "a", 2, 2)],
    "a write done twice": [write(0, 1, "a", 2), read(2, 3, "a", 2, 2), read(4, 5, "a", 3, 3)],
    "an unknown write done twice": [unknown(write(0, 1, "a", 0)), read(2, 3, "a", 2, 2), read(4, 5, "a", 3, 3)],
    "a compare-and-set on what is not there": [write(0, 1, "a", 2), cas(2, 3, "b", 1, 3)],
    "a compare-and-set that rejected what is there": [write(0, 1, "a", 2), missed(cas(2, 3, "b", 2, 0), "a", 2, 2)],
    "both of two compare-and-sets": [write(0, 1, "a", 2), cas(2, 9, "b", 2, 3), cas(2, 9, "c", 2, 4)],
    "a write before the revision it replaces": [write(0, 1, "a", 5), write(2, 3, "b", 4)],
    "a delete that did not": [write(0, 1, "a", 2), delete(2, 3, "a", 2, 3), read(4, 5, "a", 2, 3)],
    "a delete that saw another value": [write(0, 1, "a", 2), write(2, 3, "b", 3), delete(4, 5, "a", 2, 4)],
}


@pytest.mark.parametrize("name", GOOD)
def test_a_good_history_passes(name: str) -> None:
    assert register.check("test", GOOD[name], math.inf).result is Result.PASSED


@pytest.mark.parametrize("name", BAD)
def test_a_bad_history_fails(name: str) -> None:
    assert register.check("test", BAD[name], math.inf).result is Result.FAILED


def test_keys_are_checked_independently() -> None:
    history = [write(0, 1, "a", 2, key="x"), read(2, 3, None, 0, 2, key="y"), read(2, 3, "a", 2, 2, key="x")]
    assert register.check("test", history, math.inf).result is Result.PASSED
    verdict = register.check("test", [*history, read(4, 5, "a", 2, 2, key="y")], math.inf)
    assert verdict.result is Result.FAILED
    assert verdict.evidence[0].startswith("y:")


def test_out_of_time_is_not_a_pass() -> None:
    history = [write(0, 100, f"v{number}", number + 2) for number in range(200)]
    history += [read(0, 100, f"v{number}", number + 2, 300) for number in range(200)]
    verdict = register.check("test", [*history, read(101, 102, "other", 999, 999)], monotonic() - 1)
    assert verdict.result is Result.UNDECIDED
    assert verdict.evidence


def test_reads_that_waited_together_do_not_slow_the_search() -> None:
    """As during an election. The write that was called first is the wrong one to begin with."""
    history = [write(0, 100, "later", 3), *(read(1, 100, "later", 3, 3) for _ in range(60)), write(2, 100, "first", 2)]
    assert register.check("test", history, math.inf).result is Result.PASSED


def test_the_evidence_is_few_calls_and_ends_with_the_culprit() -> None:
    """200 correct calls around one stale read: the evidence has only the calls that contradict it."""
    history: list[Op] = []
    for number in range(100):
        history.append(write(number, number + 0.4, f"v{number}", number + 2))
        history.append(read(number + 0.5, number + 0.9, f"v{number}", number + 2, number + 2))
    stale = read(60.45, 60.49, "v58", 60, 60, member="m3")
    verdict = register.check("test", [*history, stale], math.inf)
    assert verdict.result is Result.FAILED
    head, titles, *rows = verdict.evidence
    assert "k:" in head
    assert titles.split()[0] == "member"
    assert len(rows) <= 4
    assert rows[-1].startswith("=> m3")
    assert "found v58 (revision 60)" in rows[-1]
    assert sum(row.startswith("=>") for row in rows) == 1


def test_shrunk_evidence_is_still_a_violation() -> None:
    history = [
        write(0, 1, "a", 2),
        unknown(write(0, 1, "b", 0)),
        read(1.5, 1.8, "a", 2, 2),
        cas(2, 3, "c", 2, 4),
        read(3.5, 3.8, "c", 4, 4),
        read(4, 5, "a", 2, 2),
    ]
    pairs = register.intervals_of(history)
    intervals = [interval for _, interval in pairs]
    kept = register.shrink(intervals, culprit=len(intervals) - 1, give_up_at=math.inf)
    assert len(kept) < len(intervals)
    assert search([intervals[index] for index in kept], register.NO_KEY, register.step) is Order.IMPOSSIBLE


# --- what is left out of the search makes no difference ---------------------------------------------------------------


SlowState = tuple[str | None, int | None, int]
"""(value, its revision or None while it is unknown, a revision that it must be higher than)."""


def slow_model(history: list[Op]) -> Step[SlowState, Action]:
    """The register without the simplifications: the first call that sees an unknown write reveals its revision.

    So does a CAS that expects a revision, if that revision was ever seen with that value.
    """
    sightings = {(op.seen, op.seen_revision) for op in history}

    def inferred(value: str | None, action: Action) -> int:
        if action.seen is not None:
            return action.seen[1] if action.seen[0] == value else 0
        expected = action.expected_revision if action.kind is Kind.CAS and action.took else 0
        return expected if (value, expected) in sightings else 0

    def step(state: SlowState, action: Action) -> SlowState | None:
        value, revision, floor = state
        if revision is None:
            if inferred(value, action) > floor:
                revision = inferred(value, action)
            elif action.seen is not None or (action.kind is Kind.CAS and action.took):
                return None
        if revision is not None and (action.revision or not action.took or action.kind is Kind.DELETE):
            known = register.step((value, revision), action)
            return None if known is None else (*known, 0)
        if not action.took:
            return state
        if action.kind is Kind.DELETE:
            return None, 0, 0
        if revision is not None and action.kind is Kind.CAS and revision != action.expected_revision:
            return None
        floor = floor if revision is None else revision
        if not action.revision:
            return action.value, None, floor
        return (action.value, action.revision, 0) if action.revision > floor else None

    return step


@st.composite
def key_histories(draw: st.DrawFn) -> list[Op]:
    """Up to six calls with unique values and responses that are often wrong.

    What a compare-and-set expects was acknowledged or seen before, as in a run.
    """
    found: list[Op] = []
    values: list[tuple[str | None, int]] = [(None, 0)]
    inferred = [0]
    for number in range(draw(st.integers(1, 6))):
        called = draw(st.integers(0, 8))
        returned = draw(st.integers(called, 9))
        value, revision = f"v{number}", number + 2
        kind = draw(st.sampled_from(["read", "write", "cas", "missed", "delete", "unknown delete"]))
        seen, at = draw(st.sampled_from(values))
        expected = draw(st.sampled_from(inferred))
        op = {
            "read": lambda: read(called, returned, seen, at, 20),  # noqa: B023 - called immediately
            "write": lambda: write(called, returned, value, revision),  # noqa: B023
            "cas": lambda: cas(called, returned, value, expected, revision),  # noqa: B023
            "missed": lambda: missed(cas(called, returned, value, 99, 0), seen, at, 20),  # noqa: B023
            "delete": lambda: delete(called, returned, seen, at, 20),  # noqa: B023
            "unknown delete": lambda: unknown(delete(called, returned, None, 0, 0)),  # noqa: B023
        }[kind]()
        if kind in {"write", "cas"}:
            values.append((value, revision))
            if draw(st.booleans()):
                op = unknown(op)
        inferred.append(op.revision if op.took else op.seen_revision)
        found.append(op)
    return found


@given(key_histories())
@settings(max_examples=examples(300))
def test_simplifications_do_not_change_the_verdict(history: list[Op]) -> None:
    kept = [interval for _, interval in register.intervals_of(history)]
    everything = [interval for interval in kept if interval.returned < math.inf]
    everything += [
        Interval(op.called_s, math.inf, Action(op.kind, True, op.value, 0, None, op.expected_revision))
        for op in history
        if op.returned_s == math.inf
    ]
    order = search(everything, (None, 0, 0), slow_model(history))
    assert register.check("test", history, math.inf).result is (
        Result.PASSED if order is Order.EXISTS else Result.FAILED
    )


@given(key_histories())
@settings(max_examples=examples(300))
def test_shrinking_never_invalidates_a_valid_history(history: list[Op]) -> None:
    """Otherwise the evidence could show calls that are correct."""
    plain = dict(enumerate(interval for _, interval in register.intervals_of(history)))
    relaxed = {index: register._relaxed(interval) for index, interval in plain.items()}
    for calls, model in ((plain, register.step), (relaxed, register.step), (relaxed, register.step_of_values)):
        if search(list(calls.values()), register.NO_KEY, model) is Order.EXISTS:
            for index in calls:
                if register._removable(index, calls, model):
                    rest = [interval for each, interval in calls.items() if each != index]
                    assert search(rest, register.NO_KEY, model) is Order.EXISTS
        else:
            assert search(list(plain.values()), register.NO_KEY, register.step) is Order.IMPOSSIBLE


def test_a_stale_read_long_after_deletes_has_short_evidence() -> None:
    """As a deposed leader would respond: what was written and deleted in between is left out."""
    history = [write(0, 1, "a", 2)]
    for number in range(1, 20):
        history.append(
            delete(2 * number, 2 * number + 0.5, f"v{number - 1}" if number > 1 else "a", number * 2, number * 2 + 1)
        )
        history.append(write(2 * number + 0.6, 2 * number + 1, f"v{number}", number * 2 + 2))
    verdict = register.check("test", [*history, read(99, 100, "v3", 8, 40, member="m3")], math.inf)
    assert verdict.result is Result.FAILED
    assert len(verdict.evidence) <= 2 + 3


def test_shrinking_keeps_the_condition_of_the_culprit() -> None:
    """A compare-and-set that succeeded although its comparison was false: without the condition, no violation is left.

    The conditions of earlier writers are dropped, or the evidence would have to show the whole chain.
    """
    history = [cas(number, number + 0.5, f"v{number}", number and number + 1, number + 2) for number in range(20)]
    culprit = cas(30, 31, "c", 20, 99)
    verdict = register.check("test", [*history, culprit], math.inf)
    assert verdict.result is Result.FAILED
    assert verdict.evidence[-1].startswith("=>")
    assert "if at revision 20" in verdict.evidence[-1]
    assert len(verdict.evidence) == 2 + 3


def test_evidence_omits_reads_of_a_missing_key() -> None:
    history = [read(0, 1, None, 0, 1), read(0, 1, None, 0, 1), write(2, 3, "a", 2), read(4, 5, None, 0, 2)]
    verdict = register.check("test", history, math.inf)
    assert verdict.result is Result.FAILED
    assert len(verdict.evidence) == 2 + 2
