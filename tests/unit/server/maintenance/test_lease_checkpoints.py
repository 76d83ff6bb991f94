"""Lease checkpoints and renewals in each order in which the log can bring them together (L-54)."""

from collections import deque

import pytest

from raftkv.pb import peer_pb2
from raftkv.server.errors import RequestTimedOut
from raftkv.server.maintenance.lease_checkpoints import LEASES_PER_ROUND
from raftkv.server.maintenance.lease_keeper import SCAN_INTERVAL_S, LeaseKeeper
from raftkv.state.apply import Kind, Response
from raftkv.state.lease import LeaseNotFound, Lessor, NotPrimaryLessor
from raftkv.storage.backend import Backend

LEASE = 7
TTL_S = 20
TERM = 3


class Leader:
    """A real keeper and lessor with one lease, granted at time 0. The test decides when proposals are applied."""

    def __init__(self, backend: Backend, has_gate: bool) -> None:
        self.txn = backend.begin_write()
        self.lessor = Lessor(backend.tables)
        self.now = 0.0
        self.term = TERM
        self.has_space = True
        self.proposed = deque()
        self.expired = []
        self.keeper = LeaseKeeper(
            self.lessor,
            self._propose,
            lambda: self.term,
            lambda: self.now,
            election_timeout_s=1.0,
            late_s=1.0,
            has_space_for=lambda *_: self.has_space,
            checkpoints=has_gate,
        )
        self.keeper.promote(0.0)
        self.lessor.grant(self.txn, LEASE, TTL_S)
        self.lessor.expired(0.0)

    def _propose(self, kind, message, finish, context) -> None:
        if kind == Kind.LEASE_EXPIRE:
            self.expired.append(peer_pb2.LeaseExpiry.FromString(message).ID)
            return
        request = peer_pb2.LeaseCheckpoints.FromString(message)
        assert request.term == TERM
        self.proposed.append(({each.ID: each.remaining_s for each in request.leases}, finish, context))

    def tick_until(self, end_s: float) -> None:
        while self.now < end_s:
            self.now += SCAN_INTERVAL_S
            self.keeper.on_tick(self.now)

    def apply(self) -> dict[int, int]:
        """Apply the oldest proposal, and return its checkpoints."""
        leases, finish, context = self.proposed.popleft()
        for lease_id, remaining_s in leases.items():
            if lease_id in self.lessor:
                self.lessor.checkpoint(self.txn, lease_id, remaining_s)
        finish(context, Response(1))
        return leases

    def apply_all(self) -> list[dict[int, int]]:
        applied = []
        while self.proposed:
            applied.append(self.apply())
        return applied

    def time_out(self) -> None:
        _, finish, context = self.proposed.popleft()
        finish(context, RequestTimedOut())

    def renew(self) -> list:
        """Returns a list that receives the result, possibly later."""
        results = []
        self.keeper.renew(LEASE, self.now, list.append, results)
        return results

    def revoke(self) -> None:
        list(self.lessor.revoke_in_steps(self.txn, LEASE))


@pytest.fixture
def backend(tmp_path):
    backend = Backend.open(tmp_path, map_size_bytes=64 << 20)
    yield backend
    backend.close()


@pytest.fixture
def leader(backend: Backend) -> Leader:
    """At half of the TTL, so it has begun a round."""
    leader = Leader(backend, has_gate=True)
    leader.tick_until(TTL_S / 2)
    return leader


def test_round_saves_the_time_that_remained_when_it_began(leader: Leader) -> None:
    leader.tick_until(16.0)
    assert leader.apply_all() == [{}, {LEASE: 10}]


def test_leader_that_cannot_commit_saves_nothing_and_renews_at_once(leader: Leader) -> None:
    leader.time_out()
    leader.tick_until(19.0)
    assert leader.renew() == [TTL_S]
    assert leader.apply_all() == [{}]


def test_nothing_is_saved_without_disk_space(leader: Leader) -> None:
    """In the log it would block all later entries."""
    leader.has_space = False
    assert leader.apply_all() == [{}]
    assert leader.renew() == [TTL_S]


def test_leader_without_the_gate_saves_nothing_but_resets_what_it_inherits(backend: Backend) -> None:
    leader = Leader(backend, has_gate=False)
    leader.lessor.checkpoint(leader.txn, LEASE, 10)
    leader.tick_until(19.0)
    results = leader.renew()
    assert not results
    assert leader.apply_all() == [{LEASE: 0}]
    assert results == [TTL_S]


def test_renewal_waits_for_a_checkpoint_in_flight_to_be_reset(leader: Leader) -> None:
    leader.term += 1  # a deposed leader may not know it yet, and must propose with its own term
    leader.apply()
    results = leader.renew()
    assert leader.apply() == {LEASE: 10}
    assert not results
    assert leader.apply() == {LEASE: 0}
    assert results == leader.renew() == [TTL_S]
    assert leader.lessor.renewed == 2


def test_checkpoint_that_timed_out_counts_until_the_next_round(leader: Leader) -> None:
    leader.apply()
    leader.time_out()
    assert not leader.renew()
    leader.tick_until(11.0)
    assert leader.apply_all() == [{LEASE: 0}, {}]
    assert leader.renew() == [TTL_S]


def test_ttl_counts_from_the_response_to_a_renewal_that_had_to_wait(leader: Leader) -> None:
    leader.apply_all()
    results = leader.renew()
    leader.tick_until(40.0)
    assert leader.apply_all() == [{LEASE: 0}]
    assert results == [TTL_S]
    leader.tick_until(59.5)
    assert not leader.expired
    leader.tick_until(60.0)
    assert leader.expired == [LEASE]


@pytest.mark.parametrize(
    ("interfere", "error"),
    [
        (Leader.time_out, RequestTimedOut),
        (Leader.revoke, LeaseNotFound),
        (lambda leader: leader.keeper.demote(), NotPrimaryLessor),
    ],
)
def test_renewal_is_acknowledged_only_if_it_holds_after_the_reset(leader: Leader, interfere, error) -> None:
    leader.apply_all()
    results = leader.renew()
    interfere(leader)
    leader.apply_all()
    assert [type(each) for each in results] == [error]


def test_id_that_is_granted_again_does_not_keep_the_checkpoint_of_its_predecessor(leader: Leader) -> None:
    leader.apply()
    leader.revoke()
    leader.lessor.grant(leader.txn, LEASE, TTL_S)
    assert leader.apply_all() == [{LEASE: 10}, {LEASE: 0}]


def test_many_checkpoints_are_spread_over_rounds(backend: Backend) -> None:
    leader = Leader(backend, has_gate=True)
    for lease_id in range(100, 100 + LEASES_PER_ROUND):
        leader.lessor.grant(leader.txn, lease_id, TTL_S)
    leader.lessor.expired(0.0)
    for now, count in ((10.0, LEASES_PER_ROUND), (10.5, 1)):
        leader.tick_until(now)
        assert [len(each) for each in leader.apply_all()] == [0, count]
