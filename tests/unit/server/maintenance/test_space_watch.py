"""When a member checks its disk space, and when it raises or disarms NOSPACE (AL-23 to AL-28)."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.maintenance.quota import Allowance, Quota
from raftkv.server.maintenance.space_watch import INTERVAL_S, SpaceWatch
from raftkv.state.apply.alarms import NOSPACE
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from tests.unit.server.maintenance import support

ME = 7


class Disk(support.Disk):
    """Also acts as the alarms and the other members."""

    def __init__(self, *, auto_disarm: bool = True) -> None:
        super().__init__()
        self.alarms: list[tuple[int, int]] = []
        self.raised_automatically = True
        self.proposed: list[Any] = []
        self.proposed_for: list[int] = []
        self.is_sole_voter = True
        self.majority_has_space = True
        """Used if there are several voters."""
        self.reported: list[int] = []
        self.quota = Quota(self, self.space, 1 << 30)
        self.quota.update()
        self.watch = SpaceWatch(ME, self, self.space, self.quota, self, self._propose, self, auto_disarm=auto_disarm)

    def has_majority_with_space(self, *, is_full: bool) -> bool:
        return not is_full if self.is_sole_voter else self.majority_has_space

    def is_dispensable(self, member_id: int) -> bool:
        return member_id in self.reported

    def active(self, _alarm_type: int = 0) -> list[tuple[int, int]]:
        return self.alarms

    def raised_by_member(self, member_id: int, alarm_type: int) -> bool:
        return self.raised_automatically and (member_id, alarm_type) in self.alarms

    def _propose(self, kind: int, message: bytes, finish: Any, context: Any) -> None:
        assert kind == Kind.ALARM
        assert peer_pb2.AlarmOrigin.FromString(message).by_member
        request = rpc_pb2.AlarmRequest.FromString(message)
        self.proposed.append((request.action, finish, context))
        self.proposed_for.append(request.memberID)

    def apply_alarm(self) -> None:
        action, finish, context = self.proposed.pop()
        self.alarms = [(ME, NOSPACE)] if action == rpc_pb2.AlarmRequest.ACTIVATE else []
        finish(context, Response(1))
        self.watch.after_apply()

    def disarm(self) -> None:
        self.alarms = []
        self.watch.after_apply()


@pytest.fixture
def disk() -> Disk:
    """Full, and the alarm is raised."""
    disk = Disk()
    disk.store_is_full = True
    disk.watch.on_tick(100.0)
    disk.apply_alarm()
    assert disk.quota.headroom_bytes == 0
    return disk


def test_writes_succeed_immediately_after_freeing_space_and_disarming(disk: Disk) -> None:
    """AL-27."""
    disk.store_is_full = False
    disk.watch.on_tick(100.0 + INTERVAL_S / 2)
    assert disk.quota.headroom_bytes == 0, "not checked yet"
    disk.disarm()
    assert disk.quota.headroom_bytes > 0
    assert disk.proposed == []


def test_stale_wal_failure_does_not_raise_alarm_again(disk: Disk) -> None:
    """AL-27: otherwise the alarm would have to be disarmed twice."""
    disk.wal_is_full = True
    disk.store_is_full = False
    disk.disarm()
    assert (disk.quota.headroom_bytes > 0, disk.proposed) == (True, [])
    disk.wal_is_full = False  # the next try has worked
    disk.watch.on_tick(200.0)
    assert (disk.quota.headroom_bytes > 0, disk.proposed) == (True, [])


def test_wal_that_is_still_full_raises_alarm_at_next_check(disk: Disk) -> None:
    """AL-28. The file system did not know of a limit."""
    disk.wal_is_full = True
    disk.store_is_full = False
    disk.disarm()
    disk.watch.on_tick(200.0)
    assert (disk.quota.headroom_bytes, len(disk.proposed)) == (0, 1)


def test_disk_that_is_still_full_raises_alarm_at_first_write(disk: Disk) -> None:
    """AL-28."""
    disk.disarm()
    assert (disk.quota.headroom_bytes, disk.proposed) == (0, [])
    disk.watch.raise_alarm()
    assert len(disk.proposed) == 1


def test_alarm_is_disarmed_when_space_is_freed(disk: Disk) -> None:
    disk.watch.on_tick(200.0)
    assert disk.proposed == [], "still full"
    disk.store_is_full = False
    disk.watch.on_tick(300.0)
    disk.watch.on_tick(400.0)
    assert len(disk.proposed) == 1
    disk.apply_alarm()
    assert (disk.alarms, disk.quota.headroom_bytes > 0) == ([], True)
    disk.watch.on_tick(500.0)
    assert disk.proposed == []


def test_alarm_found_at_startup_is_disarmed() -> None:
    disk = Disk()
    disk.alarms = [(ME, NOSPACE)]
    disk.watch.on_tick(100.0)
    disk.apply_alarm()
    assert disk.alarms == []


def test_alarm_raised_by_client_is_not_disarmed(disk: Disk) -> None:
    disk.raised_automatically = False
    disk.store_is_full = False
    disk.watch.on_tick(200.0)
    assert disk.proposed == []


def test_alarm_stays_without_auto_disarm() -> None:
    """AL-27."""
    disk = Disk(auto_disarm=False)
    disk.store_is_full = True
    disk.watch.on_tick(100.0)
    disk.apply_alarm()
    disk.store_is_full = False
    disk.watch.on_tick(200.0)
    assert (disk.alarms, disk.proposed) == ([(ME, NOSPACE)], [])


# --- with several members ---------------------------------------------------------------------------------------------


@pytest.fixture
def one_of_three() -> Disk:
    disk = Disk()
    disk.is_sole_voter = False
    disk.watch.on_tick(100.0)
    return disk


def test_full_minority_member_raises_no_alarm(one_of_three: Disk) -> None:
    disk = one_of_three
    disk.store_is_full = True
    disk.watch.on_tick(200.0)
    assert disk.quota.headroom_bytes > 0, "reserved blocks can still be used"
    disk.watch.raise_alarm()
    disk.drops_appends = True
    disk.watch.on_tick(300.0)
    assert (disk.quota.headroom_bytes, disk.watch.is_left_behind, disk.proposed) == (0, True, [])


def test_alarm_follows_whether_quorum_has_space(one_of_three: Disk) -> None:
    disk = one_of_three
    disk.majority_has_space = False
    disk.watch.on_tick(200.0)
    disk.apply_alarm()
    disk.watch.on_tick(300.0)
    assert (disk.alarms, disk.proposed) == ([(ME, NOSPACE)], [])
    disk.majority_has_space = True
    disk.watch.on_tick(400.0)
    disk.apply_alarm()
    assert disk.alarms == []


def test_leader_disarms_alarm_of_dispensable_member(one_of_three: Disk) -> None:
    disk = one_of_three
    disk.alarms = [(3, NOSPACE), (4, NOSPACE)]
    disk.watch.on_tick(200.0)
    assert disk.proposed == []
    disk.reported = [4]
    disk.watch.on_tick(300.0)
    [(action, _, _)] = disk.proposed
    assert (action, disk.proposed_for) == (rpc_pb2.AlarmRequest.DEACTIVATE, [4])


@pytest.mark.parametrize("has_margin", [False, True])
def test_a_check_that_finds_the_quota_reached_raises_the_alarm_only_without_a_margin(has_margin: bool) -> None:
    disk = Disk()
    disk.quota.allow(Allowance(has_margin=has_margin))
    disk.size_bytes = 1 << 30
    disk.watch.check()
    assert bool(disk.proposed) != has_margin
