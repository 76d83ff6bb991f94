"""Checks that granting and revoking a permission under load takes effect immediately.

While a change is in flight, a call may be allowed or denied. Once the change is acknowledged, calls must follow it. But
an attempt that timed out may be applied later and undo the next change; then either result is valid until the change
after that.
"""

from __future__ import annotations

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import asdict, dataclass
from typing import Any

from chaos.checkers.verdict import Verdict, verdict
from chaos.history import NEVER


@dataclass(slots=True)
class Change:
    """A permission that was granted or revoked. Times are in seconds since the start of the run."""

    allowed: bool
    """True for a grant."""
    called_s: float
    """The start of the first attempt."""
    returned_s: float = NEVER
    """When an attempt was acknowledged."""
    comes_until_s: float = 0.0
    """An unacknowledged attempt may still be applied until then."""

    def as_dict(self) -> dict[str, Any]:
        return asdict(self) | {"returned_s": None if self.returned_s == NEVER else self.returned_s}


@dataclass(slots=True)
class Attempt:
    """A call that needs the permission, and was either allowed or denied. Other outcomes are not recorded."""

    member: str
    call: str
    called_s: float
    returned_s: float
    allowed: bool

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


def check(workload: str, changes: Sequence[Change], attempts: Sequence[Attempt]) -> Verdict:
    """`changes` are sequential, and the first precedes all attempts."""
    starts = [change.called_s for change in changes]
    violations = []
    certain = 0
    for attempt in attempts:
        place = bisect_right(starts, attempt.returned_s) - 1
        if place < 0 or changes[place].returned_s > attempt.called_s:
            continue
        last = changes[place]
        if any(each.comes_until_s > last.returned_s and each.allowed != last.allowed for each in changes[:place]):
            continue
        certain += 1
        if attempt.allowed != last.allowed:
            violations.append(
                f"{attempt.member} {'allowed' if attempt.allowed else 'denied'} a {attempt.call} from"
                f" {attempt.called_s:.3f} to {attempt.returned_s:.3f} s; the permission had been"
                f" {'granted' if last.allowed else 'revoked'} at {last.returned_s:.3f} s"
            )
    checked = f"{len(changes)} changes, {certain:,} calls between them"
    return verdict(workload, "permission changes take effect immediately", checked, violations)
