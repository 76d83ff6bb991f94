"""Lease expiry: the leader revokes expired leases through the log, at a limited rate (L-14, L-15)."""

from __future__ import annotations

import math
from typing import Any
from unittest.mock import MagicMock, Mock

import pytest

from raftkv.pb import peer_pb2
from raftkv.server.cluster.lease_keeper import MAX_IN_FLIGHT, SCAN_INTERVAL_S, LeaseKeeper
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from raftkv.state.lease.errors import LeaseExpired
from raftkv.state.lease.lessor import Lessor as RealLessor
from raftkv.storage.backend.backend import Backend

EXTEND_S = 1.5
LATE_S = 5.0


class Lessor:
    """Reports each of `out` once."""

    def __init__(self) -> None:
        self.out: list[int] = []
        self.left_s: dict[int, int] = {}
        self.calls: list[tuple[Any, ...]] = []
        self.is_primary = False

    def promote(self, now: float, extend_s: float, *, checkpoints: bool) -> None:
        self.is_primary = True
        self.calls.append(("promote", now, extend_s))

    def __contains__(self, _lease_id: int) -> bool:
        return True

    def demote(self) -> None:
        self.is_primary = False
        self.calls.append(("demote",))

    def expired(self, now: float, limit: int, _handled_until_s: float) -> list[int]:
        self.calls.append(("expired", now, limit))
        found, self.out = self.out[:limit], self.out[limit:]
        return found

    def renew(self, lease_id: int, _now: float, suspended_s: float) -> int:
        self.calls.append(("renew", suspended_s))
        if lease_id not in self.left_s:
            raise LeaseExpired
        return 600


def no_checkpoints() -> Any:
    return MagicMock(is_enabled=False, waiting_since_s=math.inf)


class Leader:
    def __init__(self) -> None:
        self.lessor = Lessor()
        self.proposed: list[int] = []
        self.terms: list[int] = []
        """The term of each proposal."""
        self.waiting: list[tuple[Any, Any]] = []
        self.term = 3
        lessor: Any = self.lessor
        self.has_space = True
        self.keeper = LeaseKeeper(
            lessor,
            self._propose,
            lambda: self.term,
            pytest.fail,
            EXTEND_S,
            LATE_S,
            lambda _kind, _message: self.has_space,
            no_checkpoints(),
        )

    def _propose(self, kind: int, message: bytes, finish: Any, context: Any) -> None:
        assert kind == Kind.LEASE_EXPIRE
        expiry = peer_pb2.LeaseExpiry.FromString(message)
        self.terms.append(expiry.term)
        self.proposed.append(expiry.ID)
        self.waiting.append((finish, context))

    def complete(self, count: int, result: Any) -> None:
        for _ in range(count):
            finish, context = self.waiting.pop(0)
            finish(context, result)


@pytest.fixture
def leader() -> Leader:
    leader = Leader()
    leader.keeper.promote(100.0)
    return leader


def test_new_leader_extends_leases_by_election_timeout(leader: Leader) -> None:
    """L-51."""
    assert leader.keeper.primary
    assert leader.lessor.calls == [("promote", 100.0, EXTEND_S)]


def test_only_primary_revokes(leader: Leader) -> None:
    """L-52."""
    leader.lessor.out = [1]
    leader.keeper.demote()
    leader.keeper.on_tick(200.0)
    assert (leader.proposed, leader.keeper.primary) == ([], False)
    leader.keeper.promote(201.0)
    leader.keeper.on_tick(201.0)
    assert leader.proposed == [1]


def test_deposed_leader_proposes_with_its_own_term(leader: Leader) -> None:
    """L-52. The new leader's message and a tick can arrive in one loop iteration. With the new term, the proposal would
    revoke leases that the new leader has renewed."""
    leader.lessor.out = [1]
    leader.term += 1
    leader.keeper.on_tick(100.0)
    assert leader.terms == [3]


def test_expiry_waits_for_disk_space(leader: Leader) -> None:
    """In the log it would block all later entries."""
    leader.lessor.out = [1]
    leader.has_space = False
    leader.keeper.on_tick(100.0)
    assert leader.proposed == []
    leader.lessor.out = list(range(1, MAX_IN_FLIGHT + 10))
    leader.has_space = True
    leader.keeper.on_tick(100.0 + SCAN_INTERVAL_S)
    assert len(leader.proposed) == MAX_IN_FLIGHT


def test_revokes_in_flight_are_limited(leader: Leader) -> None:
    """L-15."""
    leader.lessor.out = list(range(1, MAX_IN_FLIGHT + 10))
    leader.keeper.on_tick(100.0)
    leader.keeper.on_tick(101.0)
    assert leader.proposed == list(range(1, MAX_IN_FLIGHT + 1))
    leader.complete(3, Response(7))
    leader.complete(2, RequestTimedOut())
    leader.keeper.on_tick(102.0)
    assert leader.proposed[MAX_IN_FLIGHT:] == list(range(MAX_IN_FLIGHT + 1, MAX_IN_FLIGHT + 6))


def test_only_revoked_leases_are_counted(leader: Leader) -> None:
    leader.lessor.out = [1, 2, 3]
    leader.keeper.on_tick(100.0)
    leader.complete(2, Response(7))
    leader.complete(1, RequestTimedOut())
    assert leader.keeper.expired == 2


def test_suspended_leader_reads_renewals_before_expiring(leader: Leader) -> None:
    """L-14. They arrived during the suspension and are waiting in its sockets."""
    leader.lessor.out = [1]
    leader.keeper.on_tick(100.0 + LATE_S + 0.1)
    assert leader.proposed == []
    leader.keeper.on_tick(100.0 + LATE_S + 0.1 + SCAN_INTERVAL_S)
    assert leader.proposed == [1]


def test_lease_that_expired_during_suspension_is_renewable_until_next_scan(leader: Leader) -> None:
    """L-16."""
    leader.lessor.left_s = {7: 0}
    late, scan = 100.0 + LATE_S + 0.1, 100.0 + LATE_S + 0.1 + SCAN_INTERVAL_S
    for now, suspended_s in ((100.0, math.inf), (late, 100.0)):
        leader.keeper.renew(7, now, lambda *_: None, None)
        assert leader.lessor.calls[-1] == ("renew", suspended_s)
    for tick, suspended_s in ((late, 100.0), (scan, math.inf)):
        leader.keeper.on_tick(tick)
        leader.keeper.renew(7, tick, lambda *_: None, None)
        assert leader.lessor.calls[-1] == ("renew", suspended_s)


def test_leader_that_is_always_late_still_expires_leases(leader: Leader) -> None:
    leader.lessor.out = [1]
    for tick in range(1, 3):
        leader.keeper.on_tick(100.0 + tick * (LATE_S + 0.1))
    assert leader.proposed == [1]


def test_new_id_is_neither_zero_nor_in_use(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(Lessor, "__contains__", lambda _lessor, lease_id: lease_id == 7, raising=False)
    monkeypatch.setattr("secrets.randbits", Mock(side_effect=[0, 7, 8]))
    assert Leader().keeper.new_id() == 8


@pytest.mark.parametrize("confirmed_s", [10.5, 12.0, 30.0])
def test_renewals_that_arrive_in_time_keep_their_leases_while_the_followers_pause(tmp_path, confirmed_s: float) -> None:
    """Lease 1 is renewed in time, 2 by a request that is queued behind that one, 3 never, and 4 too late."""
    backend = Backend.open(tmp_path, map_size_bytes=64 << 20)
    lessor, revoked, ttls = RealLessor(backend.tables), [], []

    def propose(_kind: int, message: bytes, *_: Any) -> None:
        revoked.append(peer_pb2.LeaseExpiry.FromString(message).ID)

    keeper = LeaseKeeper(lessor, propose, lambda: 1, pytest.fail, EXTEND_S, 0.3, lambda *_: True, no_checkpoints())
    ticks = iter(range(1, 1000))

    def tick_until(end_s: float) -> None:
        while (now := next(ticks) / 10) < end_s:
            keeper.on_tick(now)

    keeper.promote(0.0)
    for lease_id, ttl_s in ((1, 10), (2, 10), (3, 10), (4, 5)):
        lessor.grant(backend.begin_write(), lease_id, ttl_s)
    tick_until(9.0)
    keeper.begin_renewal(9.0)
    tick_until(confirmed_s)
    assert set(revoked) == {4}
    for lease_id in (1, 2):
        keeper.renew(lease_id, confirmed_s, lambda _context, ttl_s: ttls.append(ttl_s), None)
        keeper.end_renewal(confirmed_s)
        keeper.begin_renewal(confirmed_s)
    with pytest.raises(LeaseExpired):
        keeper.renew(4, confirmed_s, pytest.fail, None)
    keeper.end_renewal(confirmed_s)
    tick_until(confirmed_s + 1)
    assert (ttls, set(revoked)) == ([10, 10], {3, 4})
    backend.close()
