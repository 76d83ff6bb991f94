"""Leases never end.

Broken guarantee: the key of a client that is gone disappears after the TTL. Found after the faults, when one leader has
had time enough.
"""

from __future__ import annotations

import sys

from chaos.broken._launch import launch
from raftkv.state.lease.expiry import ExpiryClock


def expired_never(_clock: ExpiryClock, _now_s: float, _limit: int) -> list[int]:
    return []


if __name__ == "__main__":
    sys.exit(launch(ExpiryClock, "expired", expired_never))
