"""When a member looks at its disk, and when it tells the others (AL-23 to AL-28)."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.pb import peer_pb2, rpc_pb2
from raftkv.server.maintenance.space_watch import INTERVAL_S, SpaceWatch
from raftkv.state.apply import NOSPACE, Kind, Response

ME = 7


class Disk:
    """A member's disk, and the parts of it that ask for room. What it knows of the disk is as old as its last look."""

    def __init__(self, *, auto_disarm: bool = True) -> None:
        self.full = False
        self.log_is_full = False
        """By the last try to make its next segment; whether there is room is tried later."""
        self.has_full_disk = False
        self.headroom_bytes = 1 << 30
        self.in_use_bytes = 0
        self.has_enough_headroom = False
        self.alarms: list[tuple[int, int]] = []
        self.has_cause_known = True
        self.proposed: list[Any] = []
        self.proposed_for: list[int] = []
        self.is_sole_voter = True
        self.majority_has_room = True
        """Of several members."""
        self.reported: list[int] = []
        self.lags = False
        self.heeds_disk = True
        anything: Any = self
        self.watch = SpaceWatch(
            ME,
            anything,
            anything,
            anything,
            anything,
            self._is_log_full,
            self._propose,
            anything,
            lambda: self.lags,
            auto_disarm=auto_disarm,
        )

    def _is_log_full(self, *, space_was_freed: bool) -> bool:
        return self.full if space_was_freed else self.log_is_full

    def retry(self, *, wal_is_full: bool) -> None:
        self.has_full_disk = self.full or wal_is_full
        self.reject_on_full_disk(self.heeds_disk)

    def reject_on_full_disk(self, heeds: bool) -> None:
        self.heeds_disk = heeds
        self.headroom_bytes = 0 if self.has_full_disk and heeds else 1 << 30

    def has_majority_with_space(self, *, is_full: bool) -> bool:
        return not is_full if self.is_sole_voter else self.majority_has_room

    def is_dispensable(self, member_id: int) -> bool:
        return member_id in self.reported

    def measure(self) -> None:
        self.has_enough_headroom = not (self.full or self.log_is_full)

    def active(self, _alarm_type: int = 0) -> list[tuple[int, int]]:
        return self.alarms

    def raised_by_member(self, member_id: int, alarm_type: int) -> bool:
        return self.has_cause_known and (member_id, alarm_type) in self.alarms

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
    disk.full = True
    disk.watch.on_tick(100.0)
    disk.apply_alarm()
    assert disk.headroom_bytes == 0
    return disk


def test_after_freeing_space_and_disarming_writes_work_at_once(disk: Disk) -> None:
    """AL-27: not only after the next look, which is up to a second away."""
    disk.full = False
    disk.watch.on_tick(100.0 + INTERVAL_S / 2)
    assert disk.headroom_bytes == 0, "not looked yet"
    disk.disarm()
    assert disk.headroom_bytes > 0
    assert disk.proposed == []


def test_what_the_log_found_before_room_was_made_raises_no_alarm(disk: Disk) -> None:
    """AL-27: otherwise the alarm would have to be disarmed twice."""
    disk.log_is_full = True
    disk.full = False
    disk.disarm()
    assert (disk.headroom_bytes > 0, disk.proposed) == (True, [])
    disk.log_is_full = False  # the next try has worked
    disk.watch.on_tick(200.0)
    assert (disk.headroom_bytes > 0, disk.proposed) == (True, [])


def test_a_log_that_finds_no_room_all_the_same_raises_it_again(disk: Disk) -> None:
    """AL-28: at the next look. The file system did not know of a limit."""
    disk.log_is_full = True
    disk.full = False
    disk.disarm()
    disk.watch.on_tick(200.0)
    assert (disk.headroom_bytes, len(disk.proposed)) == (0, 1)


def test_a_disk_that_is_still_full_raises_it_again(disk: Disk) -> None:
    """AL-28: with the first write."""
    disk.disarm()
    assert (disk.headroom_bytes, disk.proposed) == (0, [])
    disk.watch.raise_alarm()
    assert len(disk.proposed) == 1


def test_the_alarm_ends_with_its_cause(disk: Disk) -> None:
    disk.watch.on_tick(200.0)
    assert disk.proposed == [], "still full"
    disk.full = False
    disk.watch.on_tick(300.0)
    disk.watch.on_tick(400.0)
    assert len(disk.proposed) == 1
    disk.apply_alarm()
    assert (disk.alarms, disk.headroom_bytes > 0) == ([], True)
    disk.watch.on_tick(500.0)
    assert disk.proposed == []


def test_an_alarm_found_at_the_start_ends_as_well() -> None:
    disk = Disk()
    disk.alarms = [(ME, NOSPACE)]
    disk.watch.on_tick(100.0)
    disk.apply_alarm()
    assert disk.alarms == []


def test_what_a_client_has_raised_a_client_ends(disk: Disk) -> None:
    disk.has_cause_known = False
    disk.full = False
    disk.watch.on_tick(200.0)
    assert disk.proposed == []


def test_with_the_way_of_etcd_only_a_disarm_ends_it() -> None:
    """AL-27."""
    disk = Disk(auto_disarm=False)
    disk.full = True
    disk.watch.on_tick(100.0)
    disk.apply_alarm()
    disk.full = False
    disk.watch.on_tick(200.0)
    assert (disk.alarms, disk.proposed) == ([(ME, NOSPACE)], [])


def test_an_alarm_that_is_active_is_looked_at_no_more_than_once_a_second(disk: Disk) -> None:
    disk.full = False
    for _ in range(3):
        disk.watch.after_apply()
    assert disk.headroom_bytes == 0


# --- among others -----------------------------------------------------------------------------------------------------


@pytest.fixture
def one_of_three() -> Disk:
    disk = Disk()
    disk.is_sole_voter = False
    disk.watch.on_tick(100.0)
    return disk


def test_a_full_disk_that_the_others_can_do_without_raises_no_alarm(one_of_three: Disk) -> None:
    disk = one_of_three
    disk.full = True
    disk.watch.on_tick(200.0)
    assert disk.headroom_bytes > 0, "what is reserved is left"
    disk.watch.raise_alarm()
    disk.lags = True
    disk.watch.on_tick(300.0)
    assert (disk.headroom_bytes, disk.watch.is_left_behind, disk.proposed) == (0, True, [])


def test_without_a_majority_the_alarm_is_raised_and_ends(one_of_three: Disk) -> None:
    disk = one_of_three
    disk.majority_has_room = False
    disk.watch.on_tick(200.0)
    disk.apply_alarm()
    disk.watch.on_tick(300.0)
    assert (disk.alarms, disk.proposed) == ([(ME, NOSPACE)], [])
    disk.majority_has_room = True
    disk.watch.on_tick(400.0)
    disk.apply_alarm()
    assert disk.alarms == []


def test_a_leader_ends_the_alarm_of_a_member_that_the_others_do_without(one_of_three: Disk) -> None:
    disk = one_of_three
    disk.alarms = [(3, NOSPACE), (4, NOSPACE)]
    disk.watch.on_tick(200.0)
    assert disk.proposed == []
    disk.reported = [4]
    disk.watch.on_tick(300.0)
    [(action, _, _)] = disk.proposed
    assert (action, disk.proposed_for) == (rpc_pb2.AlarmRequest.DEACTIVATE, [4])
