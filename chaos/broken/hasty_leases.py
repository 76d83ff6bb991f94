"""Leases expire 1.5 s after their renewal, regardless of their TTL.

Broken guarantee: a key stays for the TTL of its lease. Found by reads that miss a key too early.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.lease.expiry import ExpiryClock, Lease

LASTS_S = 1.5


def start_briefly(clock: ExpiryClock, lease: Lease, now_s: float, deadline_s: float) -> None:
    _start(clock, lease, now_s, min(deadline_s, now_s + LASTS_S))


_start = ExpiryClock._start

if __name__ == "__main__":
    sys.exit(launch(ExpiryClock, "_start", start_briefly))
