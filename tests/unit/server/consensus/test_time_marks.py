"""When a leader adds the time to the log, and which time."""

from __future__ import annotations

from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft.errors import ProposalDropped
from raftkv.server.consensus import time_marks as module
from raftkv.server.consensus.proposals import Proposals
from raftkv.server.consensus.time_marks import MAX_CLOCK_BEHIND_S, TimeMarks
from raftkv.state.apply.batch import Kind, decode_batch

NOON_S = 1_800_000_000
ME = 1


class Leader:
    def __init__(self, monkeypatch: pytest.MonkeyPatch) -> None:
        self.clock_s = float(NOON_S)
        self.passed_s = 0.0
        self.term = 7
        self.newest_s: int | None = None
        self.ahead_s: list[float | None] = []
        self.log: list[bytes] = []
        self.drops = False
        self.results: list[Any] = []
        self.proposals = Proposals(ME, 1, lambda: 0.0)
        monkeypatch.setattr(module, "time", SimpleNamespace(time=lambda: self.clock_s, monotonic=lambda: self.passed_s))
        rawnode: Any = self
        self.marks = TimeMarks(rawnode, self.proposals, lambda: self.newest_s, lambda: self.ahead_s)

    def advance(self, seconds: float) -> None:
        self.clock_s += seconds
        self.passed_s += seconds

    def propose(self, data: list[bytes]) -> None:
        if self.drops:
            raise ProposalDropped
        self.log += data

    def put(self) -> list[int]:
        """The requests of the batch that a put is in. Applies the mark."""
        self.proposals.add(Kind.PUT, b"put", lambda _, result: self.results.append(result), None)
        self.marks.before_own()
        number, data = self.proposals.take_batch(1)
        self.last = number, data
        return [kind for kind, _ in self._apply(data)]

    def _apply(self, data: bytes) -> list[tuple[int, bytes]]:
        requests = decode_batch(data).requests
        for kind, message in requests:
            if kind == Kind.LEASE_CHECKPOINT:
                request = peer_pb2.LeaseCheckpoints.FromString(message)
                assert request.term == self.term
                assert not request.leases, "a mark saves no lease"
                if request.replaces_later_times or self.newest_s is None or request.time_s > self.newest_s:
                    self.newest_s = request.time_s
        return requests


@pytest.fixture
def leader(monkeypatch: pytest.MonkeyPatch) -> Leader:
    return Leader(monkeypatch)


MARKED, UNMARKED = [Kind.LEASE_CHECKPOINT, Kind.PUT], [Kind.PUT]


def test_only_first_batch_of_a_second_has_timestamp(leader: Leader) -> None:
    assert leader.put() == MARKED
    assert leader.put() == UNMARKED
    leader.advance(0.9)
    assert leader.put() == UNMARKED
    leader.advance(0.2)
    assert leader.put() == MARKED
    assert leader.newest_s == NOON_S + 1


def test_timestamp_result_does_not_reach_client(leader: Leader) -> None:
    leader.put()
    leader.proposals.complete(ME, leader.last[0], ["of the time", "of the put"])
    assert leader.results == ["of the put"]


def test_timestamp_precedes_forwarded_entries(leader: Leader) -> None:
    leader.marks.before_forwarded()
    leader.marks.before_forwarded()
    [data] = leader.log
    assert decode_batch(data).proposer == 0
    assert leader.put() == UNMARKED


def test_lost_timestamp_is_retried(leader: Leader) -> None:
    leader.drops = True
    leader.marks.before_forwarded()
    leader.drops = False
    leader.marks.before_forwarded()
    assert len(leader.log) == 1
    leader.advance(1)
    leader.put()
    leader.proposals.fail_batch(leader.last[0], ProposalDropped())
    leader.newest_s = NOON_S
    assert leader.put() == MARKED


def test_timestamps_do_not_wait_for_unknown_clocks(leader: Leader) -> None:
    leader.ahead_s = [None, None]
    assert leader.put() == MARKED


@pytest.mark.parametrize(("ahead_s", "expected_s"), [([3600.0, 3600.0], 3600), ([-9e9, 0.0], 0), ([9e9], 0), ([], 0)])
def test_median_of_all_clocks_is_used(leader: Leader, ahead_s: list[float | None], expected_s: int) -> None:
    leader.ahead_s = ahead_s
    assert leader.put() == MARKED
    assert leader.newest_s == NOON_S + expected_s


def test_stored_times_that_stay_ahead_are_replaced(leader: Leader) -> None:
    """After a clock was wrong by hours. A clock that is briefly wrong replaces nothing."""
    leader.newest_s = NOON_S + 7200
    for _ in range(3):
        assert leader.put() == UNMARKED
        leader.advance(MAX_CLOCK_BEHIND_S / 4)
    leader.term += 1
    assert leader.put() == UNMARKED, "this leader has its own clock"
    leader.advance(MAX_CLOCK_BEHIND_S)
    assert leader.put() == MARKED
    assert leader.newest_s == int(leader.clock_s)
