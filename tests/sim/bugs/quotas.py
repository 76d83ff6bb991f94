"""Bugs in the quotas of prefixes."""

from __future__ import annotations

from collections.abc import Iterator

from raftkv.state.apply.prefix_quotas import Tally
from tests.sim.bugs import Replacement, bug


@bug("the keys of a lease still count towards their quota after it has ended", operations="quotas")
def lease_keys_stay_in_quota() -> Iterator[Replacement]:
    yield Tally, "count_deleted_keys", lambda _tally, _steps: iter(())


@bug("a write that exceeds a quota is accepted", operations="quotas")
def quota_not_enforced() -> Iterator[Replacement]:
    settle = Tally.settle
    yield Tally, "settle", lambda tally, **_options: settle(tally, enforce=False)
