"""The state of the disk, for each of its causes."""

import pytest

from raftkv.server.maintenance.disk_space import AHEAD_BYTES, DISARM_FREE_BYTES, DiskState
from tests.unit.server.maintenance.support import Disk


@pytest.mark.parametrize(
    ("facts", "state"),
    [
        ({}, DiskState.AMPLE),
        ({"disk_free_bytes": AHEAD_BYTES + 2000}, DiskState.AMPLE),
        ({"disk_free_bytes": AHEAD_BYTES + 1999}, DiskState.TIGHT),
        ({"store_is_full": True}, DiskState.FULL),
        ({"wal_is_full": True}, DiskState.FULL),
        ({"wal_is_full": True, "drops_appends": True}, DiskState.EXHAUSTED),
        ({"wal_is_full": True, "drops_appends": True, "is_leader": True}, DiskState.FULL),
        ({"rejects_snapshot": True}, DiskState.EXHAUSTED),
    ],
    ids=str,
)
def test_the_state_of_a_disk_with_a_store_of_1000_bytes(facts, state):
    disk = Disk()
    vars(disk).update(facts)
    disk.space.check()
    assert disk.space.state is state


def test_a_store_that_grows_makes_the_disk_tight_before_the_next_check():
    disk = Disk()
    disk.size_bytes = disk.disk_free_bytes // 2
    assert disk.space.state is DiskState.TIGHT


def test_a_full_disk_stays_full_until_a_check_finds_much_free_space():
    """AL-27. The next write would use up less, and the alarm would flap."""
    disk = Disk()
    disk.store_is_full = True
    disk.space.reserve()
    tries, disk.store_is_full, disk.disk_free_bytes = disk.reservations, False, DISARM_FREE_BYTES - 1
    disk.space.check()
    disk.disk_free_bytes = DISARM_FREE_BYTES
    disk.space.reserve()
    assert (disk.space.state, disk.reservations) == (DiskState.FULL, tries)
    disk.space.check()
    assert disk.space.state is DiskState.AMPLE


@pytest.mark.parametrize("was_full", [True, False])
def test_a_store_that_was_shrunk_needs_only_its_reserve(was_full):
    """A small volume may never have more. The blocks of the old file become free a little later."""
    disk = Disk()
    disk.store_is_full, disk.disk_free_bytes = was_full, DISARM_FREE_BYTES - 1
    disk.space.reserve()
    disk.store_is_full = True
    disk.size_bytes -= 1
    disk.space.check()
    assert disk.space.state is DiskState.FULL
    disk.store_is_full = False
    disk.space.check()
    assert disk.space.state is DiskState.AMPLE
