"""Checks that every key is linearizable: in some order of its calls, each one sees the result of those before it.

The state of a key is (value, mod_revision), or (None, 0) if it does not exist. A write reports its revision, which must
be higher than that of the value it replaces. This module has the model and builds the evidence; `linearizability` has
the search.

Two simplifications keep the search small. They are correct because every write of a run has a different value:
- A write with an unknown outcome gets the revision at which a client saw its value.
- If no client ever saw its value, the write is left out: removing it from a valid order leaves a valid order. No CAS
  can depend on it either, because clients only expect what they have seen.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from time import monotonic
from typing import Final, NamedTuple

from chaos.checkers.linearizability import Interval, Order, Step, first_failure, search, until
from chaos.checkers.verdict import Result, Verdict
from chaos.history import NEVER, Kind, Op, Outcome, by_key

State = tuple[str | None, int]
NO_KEY: Final[State] = (None, 0)
MAX_VALUE_CHARACTERS: Final = 32
"""Longest value in the evidence, in characters."""
EVIDENCE_S: Final = 10.0
"""How long to search for shorter evidence after a violation was found."""


class Action(NamedTuple):
    """The known effect of a call."""

    kind: Kind
    took: bool
    """True: it wrote or deleted. False: it only read."""
    value: str | None
    revision: int
    """The new mod_revision of the key. 0 for a delete, or if unknown."""
    seen: State | None
    """The state that it reports; None if it reports none."""
    expected_revision: int


def step(state: State, action: Action) -> State | None:
    """Applies an action to a state; see `linearizability.Step`."""
    if action.seen is not None and action.seen != state:
        return None
    if action.kind is Kind.CAS and (state[1] == action.expected_revision) != action.took:
        return None
    if not action.took:
        # A delete that reports that it removed nothing must have found nothing.
        return None if action.kind is Kind.DELETE and state != NO_KEY else state
    if action.kind is Kind.DELETE:
        return NO_KEY
    if action.revision <= state[1]:
        return None
    return action.value, action.revision


def intervals_of(ops: Sequence[Op]) -> list[tuple[Op, Interval[Action]]]:
    """The relevant calls on one key, with their effects."""
    revisions = {op.seen: op.seen_revision for op in ops if op.outcome is Outcome.OK and op.seen is not None}
    found = []
    for op in ops:
        if op.outcome is Outcome.OK:
            found.append((op, Interval(op.called_s, op.returned_s, _action_of(op))))
        elif op.outcome is Outcome.UNKNOWN and op.kind is Kind.DELETE:
            found.append((op, Interval(op.called_s, NEVER, Action(op.kind, True, None, 0, None, 0))))
        elif op.outcome is Outcome.UNKNOWN and op.value in revisions:
            action = Action(op.kind, True, op.value, revisions[op.value], None, op.expected_revision)
            found.append((op, Interval(op.called_s, NEVER, action)))
    return found


def _action_of(op: Op) -> Action:
    reports = not op.took or op.kind is Kind.DELETE
    seen = (op.seen, op.seen_revision) if reports else None
    revision = op.revision if op.took and op.kind is not Kind.DELETE else 0
    return Action(op.kind, op.took, op.value, revision, seen, op.expected_revision)


def check(workload: str, ops: Iterable[Op], give_up_at: float) -> Verdict:
    """Checks every key until `give_up_at`, a time of time.monotonic."""
    law = "every key is linearizable"
    keys = by_key(ops)
    calls = 0
    undecided = []
    for key, history in keys.items():
        pairs = intervals_of(history)
        calls += len(pairs)
        order = search([interval for _, interval in pairs], NO_KEY, step, give_up_at, lambda each: not each.took)
        if order is Order.IMPOSSIBLE:
            return Verdict(workload, law, Result.FAILED, f"{len(keys)} keys", tuple(_evidence(key, pairs)))
        if order is Order.UNDECIDED:
            undecided.append(key)
    checked = f"{len(keys)} keys, {calls:,} calls"
    if undecided:
        message = f"out of time with {len(undecided)} keys left, starting with {undecided[0]}"
        return Verdict(workload, law, Result.UNDECIDED, checked, (message,))
    return Verdict(workload, law, Result.PASSED, checked)


# --- evidence ---------------------------------------------------------------------------------------------------------


def _evidence(key: str, pairs: Sequence[tuple[Op, Interval[Action]]]) -> list[str]:
    give_up_at = monotonic() + EVIDENCE_S
    intervals = [interval for _, interval in pairs]
    failure = first_failure(intervals, NO_KEY, step, give_up_at)
    if failure is None:
        return [f"{key}: no order exists; ran out of time while looking for the violation"]
    culprit, _ = failure
    kept = shrink(intervals, culprit, give_up_at)
    ops = sorted((pairs[index][0] for index in kept), key=lambda op: op.called_s)
    return [
        f"{key}: these calls are not linearizable (the marked one contradicts the others):",
        *table(ops, pairs[culprit][0]),
    ]


def shrink(intervals: Sequence[Interval[Action]], culprit: int, give_up_at: float) -> list[int]:
    """Indexes of a few calls, including the culprit, that have no order.

    Removes only calls that are safe to remove: those that wrote nothing, and writes whose effect no remaining call saw
    or expected. A valid history stays valid without them.
    """
    kept, model = _simplest(dict(until(intervals, intervals[culprit].returned)), culprit, give_up_at)
    before = 0
    while before != len(kept):
        before = len(kept)
        # Reads first, then writes from the newest: each removed call may free an older write for removal.
        for index in sorted(kept, key=lambda each: (kept[each].action.took, -kept[each].called)):
            if index == culprit or not _removable(index, kept, model):
                continue
            trial = {each: interval for each, interval in kept.items() if each != index}
            if search(list(trial.values()), NO_KEY, model, give_up_at) is Order.IMPOSSIBLE:
                kept = trial
    return sorted(kept)


def _simplest(
    kept: dict[int, Interval[Action]], culprit: int, give_up_at: float
) -> tuple[dict[int, Interval[Action]], Step[State, Action]]:
    """The weakest conditions under which there is still no order. Weaker conditions allow more calls to be removed.

    They only allow more orders, so calls without an order under them have none under the full conditions either.
    """
    relaxed = {index: each if index == culprit else _relaxed(each) for index, each in kept.items()}
    for calls, model in ((relaxed, step_of_values), (relaxed, step)):
        if search(list(calls.values()), NO_KEY, model, give_up_at) is Order.IMPOSSIBLE:
            return calls, model
    return kept, step


def _relaxed(interval: Interval[Action]) -> Interval[Action]:
    """The same write without its condition on the previous state."""
    action = interval.action
    if not action.took:
        return interval
    kind = Kind.DELETE if action.kind is Kind.DELETE else Kind.WRITE
    return interval._replace(action=action._replace(kind=kind, seen=None))


def step_of_values(state: State, action: Action) -> State | None:
    """`step` without the order of revisions."""
    return step((state[0], min(state[1], action.revision - 1)) if _writes(action) else state, action)


def _writes(action: Action) -> bool:
    return action.took and action.kind is Kind.WRITE


def _removable(index: int, kept: dict[int, Interval[Action]], model: Step[State, Action]) -> bool:
    """Whether a valid history is certain to stay valid without this call."""
    action = kept[index].action
    if not action.took:
        return True
    if action.kind is Kind.DELETE and model is step:
        return False  # later writes may have a lower revision than the deleted value
    left = 0 if action.kind is Kind.DELETE else action.revision
    return not any(
        (other.action.seen is not None and other.action.seen[1] == left)
        or (other.action.kind is Kind.CAS and other.action.expected_revision == left)
        for other in kept.values()
    )


def table(ops: Sequence[Op], culprit: Op) -> list[str]:
    """The calls in aligned lines, with a mark at the culprit."""
    rows = [("   member", "client", "from", "to", "call", "result")]
    for op in sorted(ops, key=lambda each: (each is culprit, each.called_s)):
        mark = "=> " if op is culprit else "   "
        until_s = "never" if op.returned_s == NEVER else f"{op.returned_s:.3f}"
        rows.append(
            (mark + op.member, op.client, f"{op.called_s:.3f}", until_s, describe_call(op), describe_result(op))
        )
    widths = [max(len(row[column]) for row in rows) for column in range(len(rows[0]))]
    return ["  ".join(cell.ljust(width) for cell, width in zip(row, widths, strict=True)).rstrip() for row in rows]


def describe_call(op: Op) -> str:
    if op.kind is Kind.WRITE:
        return f"write {short(op.value)}"
    if op.kind is Kind.CAS:
        return f"write {short(op.value)} if at revision {op.expected_revision}"
    return str(op.kind)


def short(value: str | None) -> str:
    """A long value is truncated to its end, which is where lists differ."""
    text = str(value)
    return text if len(text) <= MAX_VALUE_CHARACTERS else f"...{text[-MAX_VALUE_CHARACTERS:]}"


def describe_result(op: Op) -> str:
    if op.outcome is not Outcome.OK:
        return f"{op.outcome}: {op.error}"
    if op.took:
        gone = f", removed {short(op.seen)} (revision {op.seen_revision})" if op.kind is Kind.DELETE else ""
        return f"done at revision {op.revision}{gone}"
    found = "no such key" if op.seen is None else f"{short(op.seen)} (revision {op.seen_revision})"
    return f"found {found}, store at {op.revision}"
