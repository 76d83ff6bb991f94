"""Which members have a full disk, and whether the others are a majority without them."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft.types import ConfState
from raftkv.server.maintenance.full_members import (
    COLLECT_REPORTS_S,
    REPORT_TTL_S,
    TRANSFER_TIMEOUT_S,
    UNREACHABLE_S,
    FullMembers,
)

ME = 1


class Cluster:
    """Acts as the node and its core."""

    def __init__(self, *voters: int) -> None:
        self.is_leader = True
        self.lead = 2
        self.now_s = 100.0
        self.unreachable: set[int] = set()
        self.targets: list[int] = []
        self.reports: list[Any] = []
        self.applier = SimpleNamespace(conf_state=ConfState(voters=voters or (1, 2, 3)))
        self.members = SimpleNamespace(get=lambda each: each < 10 or None, was_removed=lambda each: each == 20)
        anything: Any = self
        self.full = FullMembers(
            ME,
            anything,
            anything.applier,
            anything.members,
            self._connected_since,
            lambda *call: self.reports.append(call),
            self._start_transfer,
            lambda: self.now_s,
        )

    def _connected_since(self, member_id: int) -> float | None:
        return None if member_id in self.unreachable else 0.0

    def _start_transfer(self, _reason: str, among: Any) -> int:
        self.targets.append(min(among))
        return min(among)

    def check(self, count: int, *, is_full: bool) -> list[bool]:
        """Check once a second, plus extra calls that must have no effect."""
        results = []
        for _ in range(count):
            results += [self.full.has_majority_with_space(is_full=is_full) for _ in range(3)][2:]
            self.now_s += 1.0
        return results


def test_full_minority_does_not_stop_the_cluster() -> None:
    cluster = Cluster()
    for _ in range(20):
        cluster.full.on_report(3)
        assert cluster.check(1, is_full=False) == [True]
    assert (cluster.full.reported, cluster.targets) == ([3], [])


def test_unreachable_member_counts_as_full() -> None:
    cluster = Cluster()
    cluster.unreachable = {2}
    assert cluster.check(1, is_full=False) == [True]
    cluster.full.on_report(3)
    assert cluster.check(1, is_full=False) == [False]


def test_report_expires() -> None:
    cluster = Cluster()
    cluster.full.on_report(2)
    cluster.full.on_report(3)
    cluster.now_s += REPORT_TTL_S
    assert cluster.check(1, is_full=False) == [True]


def test_full_leader_transfers_to_member_with_space() -> None:
    """It first waits for the reports of the others."""
    cluster = Cluster(1, 2, 3, 4, 5)
    cluster.full.on_report(2)
    new = int(COLLECT_REPORTS_S)
    assert cluster.check(new, is_full=True) == [True] * new
    assert cluster.targets == []
    assert cluster.check(3, is_full=True) == [True] * 3
    assert cluster.targets == [3, 4, 5]


def test_cluster_is_full_if_leader_finds_no_successor() -> None:
    cluster = Cluster()
    limit = int(COLLECT_REPORTS_S + TRANSFER_TIMEOUT_S)
    assert cluster.check(limit + 1, is_full=True) == [True] * limit + [False]


@pytest.mark.parametrize("is_leader", [True, False])
def test_sole_voter_needs_its_own_disk(is_leader: bool) -> None:
    cluster = Cluster(ME)
    cluster.is_leader = is_leader
    assert cluster.full.is_sole_voter
    assert cluster.check(1, is_full=True) == [False]


def test_follower_has_one_report_in_flight() -> None:
    cluster = Cluster()
    cluster.is_leader = False
    assert cluster.check(3, is_full=True) == [True] * 3
    [(method, body, respond, context, until_s)] = cluster.reports
    assert until_s == 101.0
    assert (method, peer_pb2.MemberRecord.FromString(body).ID) == (peer_pb2.ForwardRequest.DISK_FULL, ME)
    respond(context, b"")
    cluster.check(1, is_full=True)
    assert len(cluster.reports) == 2
    respond(context, b"")
    cluster.check(1, is_full=False)
    assert len(cluster.reports) == 2


def test_no_report_is_sent_without_leader() -> None:
    """The disk may have space again by the time there is one."""
    cluster = Cluster()
    cluster.is_leader, cluster.lead = False, 0
    cluster.check(3, is_full=True)
    assert cluster.reports == []
    cluster.lead = 2
    cluster.check(1, is_full=True)
    assert len(cluster.reports) == 1


def test_full_removed_and_unreachable_members_are_dispensable() -> None:
    cluster = Cluster()
    cluster.full.on_report(3)
    cluster.unreachable = {2}
    assert [cluster.full.is_dispensable(each) for each in (2, 3, 4, 12, 20)] == [False, True, False, False, True]
    cluster.now_s += UNREACHABLE_S
    assert cluster.full.is_dispensable(2), "unreachable for too long"
    cluster.unreachable = set()
    assert not cluster.full.is_dispensable(2)
    cluster.is_leader = False
    assert not cluster.full.is_dispensable(3)
