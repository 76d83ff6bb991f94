"""Leases never expire.

Broken guarantee: the key of a client that is gone disappears after the TTL. Found after the faults, when leadership has
been stable for long enough.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.lease.expiry import ExpiryClock


def expired_never(_clock: ExpiryClock, _now_s: float, _limit: int) -> list[int]:
    return []


if __name__ == "__main__":
    sys.exit(launch(ExpiryClock, "expired", expired_never))
