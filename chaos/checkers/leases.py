"""Checks leased keys: they must not disappear before their lease expires, and must disappear after that.

An acknowledged renewal guarantees the key for the TTL from the time of the *request*. The member renews the lease a
little later, so this is the minimum. The maximum is counted from the last renewal that may have taken effect, or from
the last leader change, because a new leader may reset a lease to its full TTL.
"""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field
from typing import Any

from chaos.checkers.verdict import Verdict, verdict


@dataclass(slots=True)
class LeaseRecord:
    """One key and its lease. Times are in seconds since the start of the run."""

    key: str
    member: str
    """The member that granted and renewed the lease."""
    put_s: float = 0.0
    """Time at which the put was acknowledged."""
    renewals: list[tuple[float, float, int]] = field(default_factory=list)
    """(request time, response time, TTL), starting with the grant. TTL 0: the lease no longer existed."""
    reads: list[tuple[float, float, bool, str]] = field(default_factory=list)
    """(called, returned, whether the key existed, member) of linearizable reads."""
    asked_s: float = 0.0
    """The time of the last renewal request, acknowledged or not."""

    def as_dict(self) -> dict[str, Any]:
        return asdict(self)


def check(
    workload: str,
    records: Sequence[LeaseRecord],
    left: Sequence[str],
    stable_since_s: float = math.inf,
    slack_s: float = 0.0,
) -> Verdict:
    """`left`: keys that still existed long after the last renewal. Since `stable_since_s` the leader has not changed
    and the network has been healthy, so from then on a key may stay no longer than its TTL and `slack_s`."""
    violations = [
        violation for record in records for violation in (*_early(record), *_late(record, stable_since_s, slack_s))
    ]
    violations += (f"{key} still exists, though it was not renewed for longer than its TTL" for key in left)
    reads = sum(len(record.reads) for record in records)
    checked = f"{len(records)} leases, {reads:,} reads"
    return verdict(workload, "leased keys expire neither early nor late", checked, violations)


def _early(record: LeaseRecord) -> list[str]:
    """Responses that showed a key or lease to be gone before it could have expired."""
    gone = [
        (called_s, returned_s, f"read through {member}")
        for called_s, returned_s, exists, member in record.reads
        if not exists and record.put_s < called_s
    ]
    gone += (
        (asked_s, responded_s, f"used through {record.member}")
        for asked_s, responded_s, ttl in record.renewals
        if not ttl
    )
    violations = []
    for started_s, ended_s, how in gone:
        guaranteed_s = max(
            (requested + ttl for requested, responded, ttl in record.renewals if responded <= started_s), default=0.0
        )
        if ended_s < guaranteed_s:
            violations.append(
                f"{record.key} was gone at {ended_s:.3f} s, {how}; {record.member} had guaranteed it until"
                f" {guaranteed_s:.3f} s: {_listed(record)}"
            )
    return violations


def _late(record: LeaseRecord, stable_since_s: float, slack_s: float) -> list[str]:
    """Reads that still found the key after it should have expired."""
    last_s = max((record.asked_s, *(responded for _, responded, _ in record.renewals)))
    bound_s = max(last_s, stable_since_s) + max((ttl for _, _, ttl in record.renewals), default=0) + slack_s
    return [
        f"{record.key} still existed at {called_s:.3f} s, read through {member}; it had to be gone by {bound_s:.3f} s:"
        f" {_listed(record)}"
        for called_s, _, exists, member in record.reads
        if exists and called_s > bound_s
    ][:1]


def _listed(record: LeaseRecord) -> str:
    """The last renewals, which guarantee the longest time."""
    last = (
        f"requested {requested:.3f} s, responded {responded:.3f} s, TTL {ttl}"
        for requested, responded, ttl in record.renewals[-4:]
    )
    return "; ".join(last)
