"""Lease checkpoints and renewals in each order in which the log can bring them together (L-54)."""

from collections import deque
from types import SimpleNamespace

import pytest

from raftkv.pb import peer_pb2
from raftkv.raft.errors import ProposalDropped
from raftkv.raft.types import Entry, EntryType
from raftkv.server.cluster.lease_checkpoints import LEASES_PER_ENTRY, MAX_WRITE_S, LeaseCheckpoints
from raftkv.server.cluster.lease_keeper import SCAN_INTERVAL_S, LeaseKeeper
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.batch import Kind, requests_in
from raftkv.state.apply.results import Response
from raftkv.state.lease.errors import LeaseNotFound, NotPrimaryLessor
from raftkv.state.lease.lessor import Lessor
from raftkv.storage.backend.backend import Backend

LEASE = 7
TTL_S = 20
TERM = 3
TIMEOUT_S = 35.0


class Core:
    """A leader's log, as `RawNode` shows it."""

    def __init__(self) -> None:
        self.is_leader = True
        self.is_transferring = False
        self.term = TERM
        self.last_index = self.committed = 0
        self.unapplied = deque()

    def propose(self, payloads) -> None:
        if self.is_transferring:
            raise ProposalDropped("leadership transfer in progress")
        [(_, message)] = requests_in([Entry(0, 0, EntryType.NORMAL, data) for data in payloads])
        self.append(message, lambda _context, _result: None, None)

    def append(self, message, finish, context) -> None:
        self.last_index += 1
        leases = {each.ID: each.remaining_s for each in peer_pb2.LeaseCheckpoints.FromString(message).leases}
        self.unapplied.append((self.last_index, leases, finish, context))


class Leader:
    """A real keeper and lessor with one lease, granted at time 0. The test decides when entries are applied."""

    def __init__(self, backend: Backend, has_gate: bool) -> None:
        self.txn = backend.begin_write()
        self.lessor = Lessor(backend.tables)
        self.core = Core()
        self.now = 0.0
        self.expired = []
        self.disk = SimpleNamespace(has_space_for=lambda *_: True, fits_request=lambda *_: True)
        raft = SimpleNamespace(core=self.core, loop=self, propose=self._propose, wake=lambda: None)
        self.checkpoints = LeaseCheckpoints(
            raft, self.lessor, self.disk, self.disk, SimpleNamespace(ids=set), timeout_s=TIMEOUT_S, is_enabled=has_gate
        )
        self.keeper = LeaseKeeper(
            self.lessor, self._propose, lambda: TERM, self.time, 1.0, 1.0, lambda *_: True, self.checkpoints
        )
        self.keeper.promote(0.0)
        self.lessor.grant(self.txn, LEASE, TTL_S)
        self.lessor.expired(0.0)

    def time(self) -> float:
        return self.now

    def _propose(self, kind, message, finish, context) -> None:
        if kind == Kind.LEASE_EXPIRE:
            self.expired.append(peer_pb2.LeaseExpiry.FromString(message).ID)
        else:
            self.core.append(message, finish, context)

    def tick_until(self, end_s: float) -> None:
        while self.now < end_s:
            self.now += SCAN_INTERVAL_S
            self.keeper.on_tick(self.now)
            self.checkpoints.advance()

    def commit(self, index: int) -> None:
        self.core.committed = max(index, self.core.committed)
        self.checkpoints.advance()

    def apply(self) -> dict[int, int]:
        """Commit and apply the oldest entry, and return its checkpoints."""
        index, leases, finish, context = self.core.unapplied.popleft()
        for lease_id, remaining_s in leases.items():
            if lease_id in self.lessor:
                self.lessor.checkpoint(self.txn, lease_id, remaining_s)
        finish(context, Response(1))
        self.checkpoints.on_applied(index)
        self.commit(index)
        return leases

    def apply_all(self) -> list[dict[int, int]]:
        applied = []
        while self.core.unapplied:
            applied.append(self.apply())
        return applied

    def renew(self) -> list:
        """Returns a list that receives the result, possibly later."""
        results = []
        self.keeper.renew(LEASE, self.now, list.append, results)
        self.checkpoints.advance()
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
    leader.tick_until(leader.now + MAX_WRITE_S)
    assert leader.apply_all() == [{}, {LEASE: 10}]


def test_slow_round_saves_nothing_and_is_not_repeated_before_the_next_checkpoint(leader: Leader) -> None:
    leader.tick_until(leader.now + MAX_WRITE_S + SCAN_INTERVAL_S)
    assert leader.apply_all() == [{}]
    leader.tick_until(14.5)
    assert leader.apply_all() == []
    leader.tick_until(15.0)
    assert leader.apply_all() == [{}, {LEASE: 5}]


def test_leader_that_cannot_commit_saves_nothing_and_renews_at_once(leader: Leader) -> None:
    *_, finish, context = leader.core.unapplied.popleft()
    finish(context, RequestTimedOut())
    leader.tick_until(19.0)
    assert leader.renew() == [TTL_S]
    assert leader.apply_all() == [{}]


@pytest.mark.parametrize("check", ["has_space_for", "fits_request"], ids=["WAL", "store"])
def test_nothing_is_saved_without_disk_space(leader: Leader, check: str) -> None:
    setattr(leader.disk, check, lambda *_: False)
    assert leader.apply_all() == [{}]
    assert leader.checkpoints.lacked_space
    assert leader.renew() == [TTL_S]


def test_leader_without_the_gate_saves_nothing_but_resets_what_it_inherits(backend: Backend) -> None:
    leader = Leader(backend, has_gate=False)
    leader.lessor.checkpoint(leader.txn, LEASE, 10)
    leader.tick_until(19.0)
    results = leader.renew()
    assert not results
    assert leader.apply_all() == [{LEASE: 0}]
    assert results == [TTL_S]


def test_renewal_waits_until_its_reset_is_committed_but_not_until_it_is_applied(leader: Leader) -> None:
    leader.apply()
    results = leader.renew()
    leader.commit(leader.core.last_index - 1)
    assert not results
    leader.commit(leader.core.last_index)
    assert results == [TTL_S]
    assert leader.apply_all()[:2] == [{LEASE: 10}, {LEASE: 0}]
    assert leader.renew() == [TTL_S]
    assert leader.lessor.renewed == 2


def test_reset_waits_for_a_transfer_that_fails(leader: Leader) -> None:
    leader.apply_all()
    leader.core.is_transferring = True
    results = leader.renew()
    leader.core.is_transferring = False
    leader.tick_until(11.0)
    assert leader.apply_all() == [{LEASE: 0}]
    assert results == [TTL_S]


def test_deposed_leader_saves_nothing(leader: Leader) -> None:
    leader.core.is_leader = False
    assert leader.apply_all() == [{}]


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
        (lambda leader: leader.tick_until(leader.now + TIMEOUT_S + 1), RequestTimedOut),
        (Leader.revoke, LeaseNotFound),
        (lambda leader: setattr(leader.core, "term", TERM + 1), NotPrimaryLessor),
    ],
)
def test_renewal_is_acknowledged_only_if_it_holds_after_the_reset(leader: Leader, interfere, error) -> None:
    leader.apply_all()
    results = leader.renew()
    interfere(leader)
    leader.apply_all()
    assert [type(each) for each in results] == [error]


def test_many_checkpoints_are_spread_over_rounds(backend: Backend) -> None:
    leader = Leader(backend, has_gate=True)
    for lease_id in range(100, 100 + LEASES_PER_ENTRY):
        leader.lessor.grant(leader.txn, lease_id, TTL_S)
    leader.lessor.expired(0.0)
    for now, count in ((10.0, LEASES_PER_ENTRY), (10.5, 1)):
        leader.tick_until(now)
        assert [len(each) for each in leader.apply_all()] == [0, count]
