"""Bugs in leases."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from raftkv.server import node
from raftkv.server.cluster.leader_calls import LeaderCalls
from raftkv.server.cluster.lease_checkpoints import LeaseCheckpoints
from raftkv.server.cluster.lease_keeper import LeaseKeeper
from raftkv.state.apply import handlers
from raftkv.state.lease.expiry import ExpiryClock
from tests.sim.bugs import Replacement, bug


@bug("a renewal is acknowledged but has no effect", workloads="lease")
def renewal_forgotten() -> Iterator[Replacement]:
    yield ExpiryClock, "renew", lambda _clock, lease, now_s: lease.expires_at_s > now_s


@bug("a new leader gives leases half of their TTL", workloads="short-lease", operations="move_leader", faults="kill")
def short_lease_after_election() -> Iterator[Replacement]:
    init = ExpiryClock.__init__

    def begin_late(clock: ExpiryClock, leases: Any, now_s: float, extend_s: float, checkpoints: Any) -> None:
        init(clock, leases, now_s - 1.5 - extend_s, extend_s, checkpoints)

    yield ExpiryClock, "__init__", begin_late


@bug("a lease never expires", workloads="lease")
def lease_alive_after_expiry() -> Iterator[Replacement]:
    yield ExpiryClock, "expired", lambda _clock, _now_s, _limit: []


@bug(
    "a leader that was suspended expires leases that its successor has renewed",
    workloads="short-lease",
    faults="freeze",
)
def expiry_of_old_leader() -> Iterator[Replacement]:
    yield node, "LATE_TICKS", 1 << 30
    yield handlers, "_check_term", lambda _entry, _term: None


@bug("a leader renews leases without confirming its leadership", workloads="short-lease", faults="suspend_leader")
def renewal_by_old_leader() -> Iterator[Replacement]:
    def renew(calls: LeaderCalls, body: bytes, response: Any, context: Any, until_s: float) -> None:
        calls._keep_alive_confirmed((body, response, context, until_s), None)

    yield LeaderCalls, "_keep_alive", renew


@bug(
    "a lease expires while its renewal waits for the leader's quorum",
    faults="pause_followers",
    symptom="expired although it was renewed in time",
)
def expiry_during_renewal() -> Iterator[Replacement]:
    yield LeaseKeeper, "begin_renewal", lambda _keeper, _now: None
    yield LeaseKeeper, "end_renewal", lambda _keeper, _now: None


@bug("a renewal leaves the lease's checkpoint in place", workloads="late-lease", symptom="had guaranteed it")
def checkpoint_kept_after_renewal() -> Iterator[Replacement]:
    yield LeaseCheckpoints, "__contains__", lambda _checkpoints, _lease_id: False


@bug("each new leader gives a dead holder's lease its whole TTL", workloads="late-lease", symptom="still exists")
def lease_never_checkpointed() -> Iterator[Replacement]:
    yield LeaseCheckpoints, "save_due", lambda _checkpoints, _handled_until_s: None
