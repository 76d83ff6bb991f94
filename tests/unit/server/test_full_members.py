"""Which members have a full disk, and whether the others are a majority without them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft import ConfState
from raftkv.server.maintenance.full_members import (
    COLLECT_REPORTS_S,
    REPORT_TTL_S,
    TRANSFER_TIMEOUT_S,
    UNREACHABLE_S,
    FullMembers,
)

ME = 1


class Cluster:
    """Stands for the node and its core."""

    def __init__(self, *voters: int, outgoing: tuple[int, ...] = ()) -> None:
        self.is_leader = True
        self.lead = 2
        self.now_s = 100.0
        self.unreachable: set[int] = set()
        self.targets: list[int] = []
        self.told: list[Any] = []
        self.applier = SimpleNamespace(conf_state=ConfState(voters=voters or (1, 2, 3), voters_outgoing=outgoing))
        self.members = SimpleNamespace(get=lambda each: each < 10 or None, was_removed=lambda each: each == 20)
        anything: Any = self
        self.full = FullMembers(
            ME,
            anything,
            anything.applier,
            anything.members,
            self._connected_since,
            lambda *call: self.told.append(call),
            lambda: None,
            lambda: self.now_s,
        )

    def _connected_since(self, member_id: int) -> float | None:
        return None if member_id in self.unreachable else 0.0

    def transfer_leader(self, target: int) -> None:
        self.targets.append(target)

    def looks(self, count: int, *, is_full: bool) -> list[bool]:
        """One each second, and some more, which must not count."""
        responses = []
        for _ in range(count):
            responses += [self.full.has_majority_with_space(is_full=is_full) for _ in range(3)][2:]
            self.now_s += 1.0
        return responses


def test_a_minority_without_space_does_not_stop_the_others() -> None:
    cluster = Cluster()
    for _ in range(20):
        cluster.full.on_report(3)
        assert cluster.looks(1, is_full=False) == [True]
    assert (cluster.full.reported, cluster.targets) == ([3], [])


def test_without_a_majority_there_is_no_room() -> None:
    cluster = Cluster()
    cluster.full.on_report(2)
    cluster.full.on_report(3)
    assert cluster.looks(1, is_full=False) == [False]


def test_an_unreachable_member_counts_as_full() -> None:
    cluster = Cluster()
    cluster.unreachable = {2}
    assert cluster.looks(1, is_full=False) == [True]
    cluster.full.on_report(3)
    assert cluster.looks(1, is_full=False) == [False]


def test_in_a_change_of_members_both_majorities_count() -> None:
    cluster = Cluster(1, 2, 3, outgoing=(1, 4, 5))
    cluster.full.on_report(4)
    assert cluster.looks(1, is_full=False) == [True]
    cluster.full.on_report(5)
    assert cluster.looks(1, is_full=False) == [False]


def test_a_member_that_reports_no_more_has_room() -> None:
    cluster = Cluster()
    cluster.full.on_report(2)
    cluster.full.on_report(3)
    cluster.now_s += REPORT_TTL_S
    assert cluster.looks(1, is_full=False) == [True]


def test_a_leader_without_room_lets_one_lead_that_has_some() -> None:
    """Not before the others have had the time to say that they have none."""
    cluster = Cluster(1, 2, 3, 4, 5)
    cluster.full.on_report(2)
    new = int(COLLECT_REPORTS_S)
    assert cluster.looks(new, is_full=True) == [True] * new
    assert cluster.targets == []
    assert cluster.looks(3, is_full=True) == [True] * 3
    assert cluster.targets == [3, 4, 5]


def test_a_full_leader_without_a_successor_is_needed() -> None:
    cluster = Cluster()
    patient = int(COLLECT_REPORTS_S + TRANSFER_TIMEOUT_S)
    assert cluster.looks(patient + 1, is_full=True) == [True] * patient + [False]


@pytest.mark.parametrize("is_leader", [True, False])
def test_a_lone_member_needs_its_disk(is_leader: bool) -> None:
    cluster = Cluster(ME)
    cluster.is_leader = is_leader
    assert cluster.full.is_sole_voter
    assert cluster.looks(1, is_full=True) == [False]


def test_a_follower_tells_the_leader_and_waits_for_the_answer() -> None:
    cluster = Cluster()
    cluster.is_leader = False
    assert cluster.looks(3, is_full=True) == [True] * 3
    [(method, body, answer, context, until_s)] = cluster.told
    assert until_s == 101.0
    assert (method, peer_pb2.MemberRecord.FromString(body).ID) == (peer_pb2.ForwardRequest.DISK_FULL, ME)
    answer(context, b"")
    cluster.looks(1, is_full=True)
    assert len(cluster.told) == 2
    answer(context, b"")
    cluster.looks(1, is_full=False)
    assert len(cluster.told) == 2


def test_a_report_does_not_wait_for_a_leader() -> None:
    """The disk may have room again by then."""
    cluster = Cluster()
    cluster.is_leader, cluster.lead = False, 0
    cluster.looks(3, is_full=True)
    assert cluster.told == []
    cluster.lead = 2
    cluster.looks(1, is_full=True)
    assert len(cluster.told) == 1


def test_whose_alarm_the_leader_may_end() -> None:
    cluster = Cluster()
    cluster.full.on_report(3)
    cluster.unreachable = {2}
    assert [cluster.full.is_dispensable(each) for each in (2, 3, 4, 12, 20)] == [False, True, False, False, True]
    cluster.now_s += UNREACHABLE_S
    assert cluster.full.is_dispensable(2), "gone for so long"
    cluster.unreachable = set()
    assert not cluster.full.is_dispensable(2)
    cluster.is_leader = False
    assert not cluster.full.is_dispensable(3)
