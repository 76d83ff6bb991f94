"""How much more may be written: AL-20 to AL-28, on a fake backend."""

from __future__ import annotations

import pytest

from raftkv.server.maintenance.quota import AHEAD_BYTES, DISARM_FREE_BYTES, Quota
from raftkv.storage.backend import NoSpaceError


class Disk:
    """Acts as the backend. A commit turns `open_bytes` into `committed_as` more bytes of the file."""

    def __init__(self) -> None:
        self.size_bytes = 1000
        self.open_bytes = 0
        self.is_writing = True
        self.free_bytes = 0
        self.disk_free_bytes = 1 << 30
        self.committed_as = 0
        self.commits = 0
        self.is_full = False
        self.reserved: list[int] = []

    def ensure_headroom(self, extra_bytes: int) -> None:
        self.reserved.append(extra_bytes)
        if self.is_full:
            raise NoSpaceError("full")

    @property
    def in_use_bytes(self) -> int:
        return self.size_bytes - self.free_bytes

    def commit(self) -> None:
        assert self.is_writing
        self.is_writing = False
        self.commits += 1
        self.size_bytes += self.committed_as
        self.open_bytes = self.committed_as = 0


@pytest.fixture
def disk() -> Disk:
    return Disk()


def quota(disk: Disk, limit_bytes: int | None = 2000) -> Quota:
    return Quota(disk, limit_bytes)


def test_request_fits_if_total_stays_below_quota(disk: Disk) -> None:
    """AL-22."""
    assert quota(disk).allows(999)
    assert not quota(disk).allows(1000)


def test_request_without_cost_always_fits(disk: Disk) -> None:
    """AL-22, AL-26. Deleting must remain possible."""
    disk.size_bytes, disk.is_full = 5000, True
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
def test_full_disk_has_no_headroom_until_retry_finds_space(disk: Disk, limit_bytes: int | None) -> None:
    """AL-27."""
    subject = quota(disk, limit_bytes)
    disk.is_full = True
    subject.update()
    assert (subject.disk_is_full, subject.headroom_bytes, subject.allows(1)) == (True, 0, False)
    tries = len(disk.reserved)
    subject.update()
    assert len(disk.reserved) == tries
    subject.retry(wal_is_full=False)
    assert subject.headroom_bytes == 0
    disk.is_full = False
    subject.update()
    assert subject.headroom_bytes == 0
    subject.retry(wal_is_full=False)
    assert (subject.disk_is_full, subject.allows(1)) == (False, True)


def test_little_free_space_still_counts_as_full(disk: Disk) -> None:
    """The next write would use it up, and the alarm would flap."""
    subject = quota(disk)
    disk.is_full = True
    subject.update()
    disk.is_full, disk.disk_free_bytes = False, AHEAD_BYTES
    subject.retry(wal_is_full=False)
    assert (subject.has_full_disk, subject.headroom_bytes) == (True, 0)
    disk.disk_free_bytes = DISARM_FREE_BYTES
    subject.retry(wal_is_full=False)
    assert (subject.has_full_disk, subject.headroom_bytes) == (False, 1000)


def test_full_wal_disk_also_rejects(disk: Disk) -> None:
    subject = quota(disk)
    subject.retry(wal_is_full=True)
    subject.update()
    assert (subject.headroom_bytes, subject.disk_is_full, subject.allows(1)) == (0, False, False)
    subject.retry(wal_is_full=False)
    assert subject.allows(1)


def test_headroom_is_never_negative(disk: Disk) -> None:
    """AL-28."""
    disk.size_bytes = 3000
    assert quota(disk).headroom_bytes == 0
