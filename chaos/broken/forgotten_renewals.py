"""Acknowledges lease renewals without renewing the lease.

Broken guarantee: a key stays as long as its lease is kept alive. Found by reads that miss a key before its lease could
have expired, even without any fault.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.lease.deadlines import Lease
from raftkv.state.lease.expiry import ExpiryClock


def renew_nothing(_clock: ExpiryClock, lease: Lease, now_s: float) -> bool:
    return lease.expires_at_s > now_s


if __name__ == "__main__":
    sys.exit(launch(ExpiryClock, "renew", renew_nothing))
