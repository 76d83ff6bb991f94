"""How much more may be written: AL-20 to AL-28, on a fake backend."""

from __future__ import annotations

import pytest

from raftkv.server.maintenance.disk_space import DiskState
from raftkv.server.maintenance.quota import Allowance, Quota
from tests.unit.server.maintenance.support import Disk


@pytest.fixture
def disk() -> Disk:
    return Disk()


def quota(disk: Disk, limit_bytes: int | None = 2000) -> Quota:
    made = Quota(disk, disk.space, limit_bytes)
    made.update()
    return made


def test_request_fits_if_total_stays_below_quota(disk: Disk) -> None:
    """AL-22."""
    assert quota(disk).allows(999)
    assert not quota(disk).allows(1000)


def test_request_without_cost_always_fits(disk: Disk) -> None:
    """AL-22, AL-26. Deleting must remain possible."""
    disk.size_bytes, disk.store_is_full = 5000, True
    assert quota(disk).allows(0)


def test_everything_fits_without_quota(disk: Disk) -> None:
    """AL-20."""
    assert quota(disk, None).allows(1 << 50)


def test_open_transaction_is_measured_before_rejecting(disk: Disk) -> None:
    """Its size is overestimated until it is committed."""
    disk.open_bytes, disk.committed_as = 900, 50
    measured = quota(disk)
    assert measured.headroom_bytes == 100
    assert measured.allows(99)
    assert disk.commits == 0
    assert measured.allows(500)
    assert (disk.commits, measured.headroom_bytes) == (1, 950)


def test_free_pages_do_not_count(disk: Disk) -> None:
    """AL-22."""
    disk.size_bytes, disk.free_bytes = 3000, 2500
    assert quota(disk).headroom_bytes == 1500


def test_pages_freed_by_compaction_are_found_on_demand(disk: Disk) -> None:
    """It reports no bytes, and its transaction may stay open for long."""
    disk.size_bytes = 2000
    subject = quota(disk)
    disk.free_bytes = 1500
    assert subject.headroom_bytes == 0
    assert subject.allows(1000)


def test_alarm_needs_more_headroom_than_rejected_request(disk: Disk) -> None:
    subject = quota(disk, 10_000)
    disk.size_bytes = 9500
    subject.update()
    assert not subject.has_enough_headroom
    disk.free_bytes = 1000
    subject.update()
    assert subject.has_enough_headroom
    assert not subject.allows(3000)
    assert not subject.has_enough_headroom
    disk.free_bytes = 6000
    subject.update()
    assert subject.has_enough_headroom
    assert not subject.allows(50_000)
    assert subject.has_enough_headroom, "what can never fit is no reason to reject the rest"


def test_rejections_do_not_commit_repeatedly(disk: Disk) -> None:
    disk.open_bytes = disk.committed_as = 900
    measured = quota(disk)
    assert not measured.allows(500)
    assert not measured.allows(500)
    assert disk.commits == 1


@pytest.mark.parametrize("limit_bytes", [2000, None])
@pytest.mark.parametrize("cause", ["store_is_full", "wal_is_full"])
def test_full_disk_has_no_headroom_until_a_check_finds_space(disk: Disk, limit_bytes: int | None, cause: str) -> None:
    """AL-27."""
    subject = quota(disk, limit_bytes)
    subject.allow(Allowance(has_margin=True))
    for is_full in (True, False):
        setattr(disk, cause, is_full)
        disk.space.check()
        subject.update()
        assert (subject.headroom_bytes == 0, subject.allows(1)) == (is_full, not is_full)


def test_a_full_disk_that_the_cluster_does_not_need_takes_writes_until_it_is_exhausted(disk: Disk) -> None:
    subject = quota(disk)
    disk.store_is_full = True
    subject.reject_at(DiskState.EXHAUSTED)
    assert subject.allows(1)
    disk.drops_appends = True
    subject.update()
    assert not subject.allows(1)


def test_headroom_is_never_negative(disk: Disk) -> None:
    """AL-28."""
    disk.size_bytes = 3000
    assert quota(disk).headroom_bytes == 0
