"""Checks locks: one owner at a time, and no write of an owner after the next one has the lock.

A client knows that it owns a lock only while its lease is guaranteed, so only these intervals must not overlap. If a
client is wrong about that, the *fence* (fencing token) protects the data: the create revision of its lock key. A
guarded write is a transaction that compares it.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import asdict, dataclass, field
from itertools import pairwise
from typing import Any

from chaos.checkers.verdict import Verdict, verdict
from chaos.history import NEVER


@dataclass(slots=True)
class Hold:
    """One acquisition of a lock. Times are in seconds since the start of the run."""

    lock: str
    client: str
    member: str
    fence: int
    """0: its key did not exist at the revision of the response."""
    acquired_s: float
    """When the client received the response that granted the lock."""
    acquired_revision: int
    """The revision of that response."""
    promised_s: float
    """The earliest time at which the lease can expire: a TTL after the last acknowledged renewal was requested."""
    released_s: float = NEVER
    """When the client requested the release. NEVER: it let the lease expire."""
    writes: list[int] = field(default_factory=list)
    """Revisions of the guarded writes that succeeded."""
    late: int = 0
    """Guarded writes that were rejected because the client no longer owned the lock."""
    lost_s: float = NEVER
    """When the client learned that."""

    @property
    def until_s(self) -> float:
        return min(self.released_s, self.promised_s)

    def as_dict(self) -> dict[str, Any]:
        return {name: None if value == NEVER else value for name, value in asdict(self).items()}


def check(workload: str, holds: Iterable[Hold]) -> Verdict:
    locks: dict[str, list[Hold]] = {}
    for hold in holds:
        locks.setdefault(hold.lock, []).append(hold)
    violations = [
        violation for held in locks.values() for violation in (*_shared(held), *_unfenced(held), *_lost_early(held))
    ]
    owners = sum(len(held) for held in locks.values())
    writes = sum(len(hold.writes) for held in locks.values() for hold in held)
    return verdict(
        workload,
        "locks are exclusive, and stale owners are fenced",
        f"{owners:,} owners, {writes:,} guarded writes",
        violations,
    )


def _shared(held: Sequence[Hold]) -> list[str]:
    """Two owners at the same time, while both had reason to believe it."""
    violations = []
    current: Hold | None = None
    """The owner with the longest guarantee so far."""
    for hold in sorted(held, key=lambda each: each.acquired_s):
        if current is not None and hold.acquired_s < current.until_s:
            violations.append(f"{_line(hold)}, while {_line(current)}")
        if current is None or hold.until_s > current.until_s:
            current = hold
    return violations


def _unfenced(held: Sequence[Hold]) -> list[str]:
    """Writes of an owner after the next one had the lock."""
    violations = [f"{_line(hold)}, but its key was gone by then" for hold in held if not hold.fence]
    for earlier, later in pairwise(sorted((each for each in held if each.fence), key=lambda each: each.fence)):
        if earlier.fence == later.fence:
            violations.append(f"{_line(earlier)} and {_line(later)} have the same fence")
        violations += (
            f"a guarded write of {earlier.client} succeeded at revision {revision}, after {_line(later)}"
            for revision in earlier.writes
            if revision > later.acquired_revision
        )
    return violations


def _lost_early(held: Sequence[Hold]) -> list[str]:
    """Owners that lost the lock before they released it, while their lease was guaranteed."""
    return [
        f"{_line(hold)}, but had lost it at {hold.lost_s:.3f} s; its lease was guaranteed until {hold.promised_s:.3f} s"
        for hold in held
        if hold.lost_s < hold.promised_s
    ]


def _line(hold: Hold) -> str:
    return (
        f"{hold.client} owned {hold.lock} by {hold.member} from {hold.acquired_s:.3f} to {hold.until_s:.3f} s"
        f" (fence {hold.fence}, granted at revision {hold.acquired_revision})"
    )
