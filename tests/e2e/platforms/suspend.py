"""Checks that a lease is lost after a sleep of the machine, with the clocks of macOS."""

import time

from raftkv.client._lease_state import EXPIRED, LeaseState, now

if __name__ == "__main__":
    lease = LeaseState(1, 3600, now())
    assert not lease.why_lost
    awake = time.clock_gettime
    time.clock_gettime = lambda clock: awake(clock) + (3600 if clock == time.CLOCK_MONOTONIC_RAW else 0)
    assert lease.why_lost == EXPIRED
