"""Limits of a lease's TTL.

The proposer chooses the TTL before the grant enters the log. The minimum depends on the election timeout, so members
with different settings would otherwise store different leases for the same entry.
"""

from typing import Final

MAX_TTL_S: Final = 9_000_000_000
"""About 285 years, as in etcd."""


def min_ttl_s(election_ticks: int, heartbeat_ms: int) -> int:
    """The shortest TTL: one and a half election timeouts. A lease cannot be renewed during an election, and must
    survive one. 2 s with the default 10 ticks of 100 ms."""
    return -(-(3 * election_ticks // 2 * heartbeat_ms) // 1000)


def granted_ttl_s(requested_s: int, minimum_s: int) -> int:
    """The TTL to propose for a request; also for negative ones. A TTL that is too large is only rejected when the entry
    is applied, because an active alarm must be reported first, and is only known there."""
    return max(requested_s, minimum_s)
