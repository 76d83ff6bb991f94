"""Checks that transactions on several keys are linearizable: their writes take effect atomically.

A transaction compares the revisions of some keys of its group. If they match, it writes; then it reads the whole group.
The state of a group is all that such a read shows, so a partial write or a mixed read fits no order.

As in `register`, every written value is different. So a transaction with an unknown outcome gets the revision at which
a client saw one of its values, and is left out if there is none.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass
from typing import Any, Final, NamedTuple

from chaos.checkers.linearizability import Interval, Order, first_failure, search
from chaos.checkers.verdict import Result, Verdict
from chaos.history import NEVER, Kind, Op, Outcome

RULE: Final = "every transaction is atomic"
MAX_EVIDENCE: Final = 12
"""The maximum number of calls in the evidence."""


class Cell(NamedTuple):
    """One key of a group."""

    key: str
    value: str
    revision: int
    """Its mod_revision."""


State = tuple[Cell, ...]
"""All keys of a group that exist, sorted."""
NOTHING: Final[State] = ()


@dataclass(slots=True)
class Txn:
    """One transaction of one client. Times are in seconds since the start of the run."""

    number: int
    client: str
    member: str
    group: str
    called_s: float
    expected: tuple[tuple[str, int], ...] = ()
    """(key, mod_revision) that must match, or nothing is written. 0: the key does not exist."""
    writes: tuple[tuple[str, str], ...] = ()
    """(key, value)."""
    returned_s: float = NEVER
    outcome: Outcome = Outcome.UNKNOWN
    took: bool = False
    """If ok: whether the comparisons succeeded."""
    seen: State = ()
    """The group after the writes."""
    revision: int = 0
    error: str = ""

    def as_dict(self) -> dict[str, Any]:
        return asdict(self) | {"returned_s": None if self.returned_s == NEVER else self.returned_s}

    def as_op(self) -> Op:
        """For the checkers that compare revisions of all calls."""
        kind = Kind.CAS if self.writes else Kind.READ
        op = Op(self.number, "transaction", self.client, self.member, kind, self.group, self.called_s)
        op.value = self.writes[0][1] if self.writes else None
        op.returned_s, op.outcome, op.error = self.returned_s, self.outcome, self.error
        op.took, op.revision = self.took and bool(self.writes), self.revision
        return op


class Action(NamedTuple):
    """The known effect of a transaction. `seen` None: it reported nothing."""

    expected: tuple[tuple[str, int], ...]
    writes: tuple[tuple[str, str], ...]
    took: bool
    revision: int
    seen: State | None


def step(state: State, action: Action) -> State | None:
    """See `linearizability.Step`."""
    at = {cell.key: cell for cell in state}
    fits = all((at[key].revision if key in at else 0) == revision for key, revision in action.expected)
    if fits != action.took:
        return None
    if action.took and action.writes:
        if any(cell.revision >= action.revision for cell in state):
            return None
        at.update((key, Cell(key, value, action.revision)) for key, value in action.writes)
        state = tuple(sorted(at.values()))
    return state if action.seen is None or action.seen == state else None


def intervals_of(history: Sequence[Txn]) -> list[tuple[Txn, Interval[Action]]]:
    revisions = {cell.value: cell.revision for txn in history for cell in txn.seen}
    found = []
    for txn in history:
        if txn.outcome is Outcome.OK:
            action = Action(txn.expected, txn.writes, txn.took, txn.revision, txn.seen)
            found.append((txn, Interval(txn.called_s, txn.returned_s, action)))
        elif txn.outcome is Outcome.UNKNOWN:
            seen_at = {revisions[value] for _, value in txn.writes if value in revisions}
            if seen_at:
                action = Action(txn.expected, txn.writes, True, max(seen_at), None)
                found.append((txn, Interval(txn.called_s, NEVER, action)))
    return found


def check(workload: str, txns: Iterable[Txn], give_up_at: float) -> Verdict:
    """Checks every group until `give_up_at`, a time of time.monotonic."""
    groups: dict[str, list[Txn]] = {}
    for txn in txns:
        groups.setdefault(txn.group, []).append(txn)
    calls = 0
    undecided = []
    for group, history in groups.items():
        pairs = intervals_of(history)
        calls += len(pairs)
        order = search([interval for _, interval in pairs], NOTHING, step, give_up_at)
        if order is Order.IMPOSSIBLE:
            return Verdict(workload, RULE, Result.FAILED, f"{len(groups)} groups of keys", _evidence(group, pairs))
        if order is Order.UNDECIDED:
            undecided.append(group)
    checked = f"{len(groups)} groups of keys, {calls:,} transactions"
    if undecided:
        message = f"out of time with {len(undecided)} groups left, starting with {undecided[0]}"
        return Verdict(workload, RULE, Result.UNDECIDED, checked, (message,))
    return Verdict(workload, RULE, Result.PASSED, checked)


def _evidence(group: str, pairs: Sequence[tuple[Txn, Interval[Action]]]) -> tuple[str, ...]:
    failure = first_failure([interval for _, interval in pairs], NOTHING, step)
    assert failure is not None, "the search had no time limit"
    culprit, before = failure
    culprit_txn = pairs[culprit][0]
    last = sorted((pairs[index][0] for index in before if index != culprit), key=lambda txn: txn.called_s)
    return (
        f"{group}: the last of these transactions fits no order of those before it ({len(before) - 1} in all):",
        *(_line(txn) for txn in (*last[-MAX_EVIDENCE:], culprit_txn)),
    )


def _line(txn: Txn) -> str:
    request = ", ".join(f"{key} = {value}" for key, value in txn.writes) or "read"
    condition = " and ".join(f"{key} is at {revision}" for key, revision in txn.expected)
    until_s = "never" if txn.returned_s == NEVER else f"{txn.returned_s:.3f}"
    if txn.outcome is not Outcome.OK:
        response = f"{txn.outcome}: {txn.error}"
    else:
        seen = ", ".join(f"{cell.key} = {cell.value} ({cell.revision})" for cell in txn.seen) or "no key"
        response = f"{'done' if txn.took else 'not done'} at revision {txn.revision}, then {seen}"
    when = f" if {condition}" if condition else ""
    return f"{txn.member} {txn.client} {txn.called_s:.3f}..{until_s}  {request}{when}: {response}"
