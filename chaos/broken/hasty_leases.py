"""Leases expire 1.5 s after their renewal, regardless of their TTL.

Broken guarantee: a key stays for the TTL of its lease. Found by reads that miss a key too early.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.lease.deadlines import Lease
from raftkv.state.lease.expiry import ExpiryClock

LASTS_S = 1.5


def start_briefly(clock: ExpiryClock, lease: Lease, deadline_s: float, stored_s: int) -> None:
    _start(clock, lease, deadline_s - stored_s + LASTS_S, stored_s)


_start = ExpiryClock._start

if __name__ == "__main__":
    sys.exit(launch(ExpiryClock, "_start", start_briefly))
