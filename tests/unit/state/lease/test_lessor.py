"""Corner cases and limits of the lessor. test_lessor_model.py checks the general rules."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import pairwise
from pathlib import Path

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.state.lease import deadlines, expiry
from raftkv.state.lease import lessor as module
from raftkv.state.lease.errors import LeaseExists, LeaseExpired, LeaseNotFound, LeaseTTLTooLarge, NotPrimaryLessor
from raftkv.state.lease.lessor import Lessor
from raftkv.state.lease.ttl import MAX_TTL_S, granted_ttl_s, min_ttl_s
from raftkv.steps import run_to_end
from raftkv.storage.backend.errors import SchemaError
from tests.support.store_writes import revoke_lease
from tests.support.tables import open_tables


class Disk:
    """The tables, and a write transaction that commits on request."""

    def __init__(self, directory: Path) -> None:
        self.env, opened = open_tables(directory)
        self.tables = opened.tables
        self.txn = self.env.begin(write=True)

    def commit(self) -> None:
        self.txn.commit()
        self.txn = self.env.begin(write=True)

    def close(self) -> None:
        self.txn.abort()
        self.env.close()


@pytest.fixture
def disk(tmp_path: Path) -> Iterator[Disk]:
    disk = Disk(tmp_path)
    yield disk
    disk.close()


@pytest.fixture
def lessor(disk: Disk) -> Lessor:
    return Lessor(disk.tables)


# --- grant --------------------------------------------------------------------------------------------------


@pytest.mark.parametrize(
    ("election_ticks", "heartbeat_ms", "expected_s"),
    [(10, 100, 2), (10, 1000, 15), (3, 100, 1), (11, 100, 2), (5, 10, 1), (50, 100, 8)],
)
def test_minimum_ttl_is_one_and_a_half_election_timeouts(
    election_ticks: int, heartbeat_ms: int, expected_s: int
) -> None:
    """L-04."""
    assert min_ttl_s(election_ticks, heartbeat_ms) == expected_s


def test_short_ttl_is_raised_without_an_error() -> None:
    """L-04."""
    assert [granted_ttl_s(ttl_s, 2) for ttl_s in (-5, 0, 1, 2, 3, MAX_TTL_S)] == [2, 2, 2, 2, 3, MAX_TTL_S]


def test_rejected_grant_changes_nothing(disk: Disk, lessor: Lessor) -> None:
    """L-02, L-03."""
    assert lessor.grant(disk.txn, 7, MAX_TTL_S) == MAX_TTL_S
    with pytest.raises(LeaseExists):
        lessor.grant(disk.txn, 7, 10)
    with pytest.raises(LeaseTTLTooLarge):
        lessor.grant(disk.txn, 8, MAX_TTL_S + 1)
    with pytest.raises(LeaseNotFound):
        lessor.grant(disk.txn, 0, 10)
    assert (list(run_to_end(lessor.ids(0.0))), lessor.ttl_s(7), lessor.granted) == ([7], MAX_TTL_S, 1)


# --- keys ---------------------------------------------------------------------------------------------------


def test_revoke_returns_keys_of_any_length_in_order(disk: Disk, lessor: Lessor) -> None:
    """L-11."""
    keys = [
        b"b",
        b"k" * 5000,
        b"k" * 480,
        b"k" * 481,
        b"a",
        b"k" * 464 + b"\xff" * 40,
        b"k" * 464 + b"\x00" * 40,
    ]
    lessor.grant(disk.txn, 7, 10)
    lessor.grant(disk.txn, 8, 10)
    for key in keys:
        lessor.attach(disk.txn, key, 7)
    lessor.attach(disk.txn, b"other", 8)
    assert lessor.keys(disk.txn, 7) == sorted(keys)
    assert revoke_lease(lessor, disk.txn, 7) == sorted(keys)
    assert 7 not in lessor
    assert lessor.keys(disk.txn, 8) == [b"other"]
    with pytest.raises(LeaseNotFound):
        revoke_lease(lessor, disk.txn, 7)


def test_keys_are_listed_in_steps(disk: Disk, lessor: Lessor, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "LISTED_KEYS", 2)
    lessor.grant(disk.txn, 7, 10)
    for key in (b"a", b"b", b"c", b"d", b"e"):
        lessor.attach(disk.txn, key, 7)
    assert list(lessor.keys_in_steps(disk.txn, 7)) == [[b"a", b"b"], [b"c", b"d"], [b"e"]]
    assert list(lessor.keys_in_steps(disk.txn, 8)) == []


def test_revoke_keeps_keys_that_have_moved_to_another_lease(disk: Disk, lessor: Lessor) -> None:
    """L-41."""
    lessor.grant(disk.txn, 7, 10)
    lessor.grant(disk.txn, 8, 10)
    lessor.move(disk.txn, [(b"k", 0, 7), (b"free", 0, 7), (b"k", 7, 8), (b"free", 7, 0), (b"k", 8, 8)])
    assert revoke_lease(lessor, disk.txn, 7) == []
    assert revoke_lease(lessor, disk.txn, 8) == [b"k"]


def test_every_method_reports_an_unknown_lease(disk: Disk, lessor: Lessor) -> None:
    lessor.promote(0.0, 1.0)
    for call in (
        lambda: lessor.keys(disk.txn, 5),
        lambda: lessor.ttl_s(5),
        lambda: lessor.renew(5, 0.0),
        lambda: lessor.remaining_s(5, 0.0),
        lambda: lessor.checkpoint(disk.txn, 5, 1),
        lambda: lessor.has_checkpoint(5),
    ):
        with pytest.raises(LeaseNotFound):
            call()


def test_corrupt_tables_raise_schema_error(disk: Disk, lessor: Lessor) -> None:
    disk.tables.leases.put(disk.txn, b"short", b"")
    with pytest.raises(SchemaError):
        lessor.load(disk.txn)


# --- the leader's clock -------------------------------------------------------------------------------------


def test_only_the_leader_counts_time(disk: Disk, lessor: Lessor) -> None:
    """L-26, L-52."""
    lessor.grant(disk.txn, 7, 5)
    assert lessor.expired(1e9) == []
    assert lessor.due_checkpoints(1e9, 1) == []
    with pytest.raises(NotPrimaryLessor):
        lessor.renew(7, 0.0)
    with pytest.raises(NotPrimaryLessor):
        lessor.remaining_s(7, 0.0)


def test_one_call_returns_a_limited_number_of_expired_leases(disk: Disk, lessor: Lessor) -> None:
    """L-15."""
    lessor.promote(0.0, 1.0)
    for lease_id in range(1, 703):
        lessor.grant(disk.txn, lease_id, 5)
    assert lessor.expired(0.0) == []
    assert lessor.expired(5.0) == list(range(1, 501))
    assert lessor.expired(5.0) == list(range(501, 703))


def test_lease_that_expired_while_the_leader_was_paused_can_be_renewed(disk: Disk, lessor: Lessor) -> None:
    """L-16: its renewal may have waited in the socket of a suspended leader."""
    lessor.promote(0.0, 1.0)
    lessor.grant(disk.txn, 7, 5)
    assert lessor.expired(0.0) == []
    with pytest.raises(LeaseExpired):
        lessor.renew(7, 9.0, handled_until_s=5.0)
    assert lessor.renew(7, 9.0, handled_until_s=4.9) == 5
    assert lessor.expired(13.9) == []
    assert lessor.expired(14.0) == [7]


def test_lease_revoked_before_its_timer_started_never_expires(disk: Disk, lessor: Lessor) -> None:
    lessor.promote(0.0, 1.0)
    lessor.grant(disk.txn, 7, 5)
    revoke_lease(lessor, disk.txn, 7)
    assert lessor.expired(1.0) == lessor.expired(100.0) == []


def test_leases_are_listed_by_remaining_time_on_the_leader(disk: Disk, lessor: Lessor) -> None:
    """L-34."""
    for lease_id, ttl_s in ((1, 30), (2, 10), (3, 20)):
        lessor.grant(disk.txn, lease_id, ttl_s)
    assert list(run_to_end(lessor.ids(0.0))) == [1, 2, 3]
    lessor.promote(0.0, 1.0)
    assert list(run_to_end(lessor.ids(0.0))) == [2, 3, 1]
    lessor.renew(2, 10.5)
    assert list(run_to_end(lessor.ids(10.5))) == [2, 3, 1]
    lessor.renew(2, 10.9)
    lessor.renew(3, 0.95)
    assert list(run_to_end(lessor.ids(10.9))) == [2, 3, 1]
    lessor.grant(disk.txn, 4, 5)
    assert list(run_to_end(lessor.ids(11.0))) == [4, 2, 3, 1], "a lease counts from the first call that passes the time"
    lessor.demote()
    assert list(run_to_end(lessor.ids(12.0))) == [1, 2, 3, 4]


def test_renewal_does_not_change_the_heap(disk: Disk, lessor: Lessor, monkeypatch: pytest.MonkeyPatch) -> None:
    """A renewal takes constant time: a lease that is renewed a hundred times has one entry, which moves when its old
    time comes."""
    lessor.promote(0.0, 1.0)
    lessor.grant(disk.txn, 7, 10)
    assert lessor.expired(0.0) == []
    pushes: list[float] = []
    monkeypatch.setattr(deadlines, "heappush", lambda heap, entry: pushes.append(entry[0]) or heap.append(entry))
    for tenth in range(100):
        assert lessor.renew(7, tenth / 10) == 10
    assert pushes == []
    assert lessor.expired(10.0) == []
    assert pushes == [19.9]
    assert lessor.renewed == 100


def test_stale_heap_entries_are_removed(disk: Disk, lessor: Lessor) -> None:
    lessor.promote(0.0, 1.0, checkpoints=True)
    for lease_id in range(1, 2000):
        lessor.grant(disk.txn, lease_id, 10**9)
        assert lessor.expired(0.0) == []
        revoke_lease(lessor, disk.txn, lease_id)
    assert lessor._clock is not None
    assert len(lessor._clock._deadlines._heap) < 200
    assert len(lessor._clock.checkpoints._long._heap) < 200


def test_new_leader_starts_many_lease_timers_in_steps(
    disk: Disk, lessor: Lessor, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Starting all in one step would delay its heartbeats. Clients see the same times as if all had started."""
    monkeypatch.setattr(expiry, "LEASES_PER_STEP", 1)
    for lease_id, ttl_s in ((1, 400), (2, 20), (3, 30), (4, 40), (5, 10)):
        lessor.grant(disk.txn, lease_id, ttl_s)
    lessor.promote(0.0, 1.0, checkpoints=True)
    assert lessor._clock is not None
    assert len(lessor._clock._deadlines._heap) == 1
    assert list(run_to_end(lessor.ids(0.0))) == [5, 2, 3, 4, 1]
    assert [lessor.remaining_s(lease_id, 0.0) for lease_id in (5, 2, 1)] == [10, 20, 400]
    revoke_lease(lessor, disk.txn, 3)
    assert lessor.renew(1, 5.0) == 400
    assert lessor.renew(2, 5.0) == 20
    for lease_id, expires_s in ((5, 11.0), (2, 25.0), (4, 41.0)):
        assert lessor.expired(expires_s - 0.1) == []
        assert lessor.expired(expires_s) == [lease_id]
        revoke_lease(lessor, disk.txn, lease_id)
    assert lessor.due_checkpoints(305.0, 10) == [(1, 100)]


@given(st.lists(st.integers(1, 6), max_size=60), st.integers(1, 5))
def test_expiries_after_a_change_of_leader_are_spread_over_time(ttls: list[int], rate: int) -> None:
    """L-51."""
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(expiry, "REVOKE_RATE", rate)
        leases = [expiry.Lease(number, ttl_s) for number, ttl_s in enumerate(ttls, start=1)]
        patch.setattr(expiry, "LEASES_PER_STEP", 7)
        clock = expiry.ExpiryClock(leases, 100.0, 1.0, expiry.CheckpointSchedule(is_enabled=False))
        for _ in range(10):
            assert clock.expired(100.0, 1) == []
        deadlines = sorted(lease.expires_at_s for lease in leases)
    for early, late in zip(deadlines, deadlines[rate:], strict=False):
        assert late - early >= 1.0
    for lease in leases:
        assert lease.expires_at_s >= 101.0 + lease.ttl_s, "postponed, never brought forward"
    if len(ttls) <= rate:
        assert all(lease.expires_at_s == 101.0 + lease.ttl_s for lease in leases)
    by_ttl = sorted(leases, key=lambda lease: (lease.ttl_s, lease.id))
    assert all(one.expires_at_s <= other.expires_at_s for one, other in pairwise(by_ttl))


# --- checkpoints --------------------------------------------------------------------------------------------


def checkpoints_of(disk: Disk, lessor: Lessor, ttl_s: int, renewals_s: range = range(0)) -> list[tuple[int, int]]:
    """(time, remaining_s) of all checkpoints of a lease that is granted at time 0."""
    lessor.promote(0.0, 1.0, checkpoints=True)
    lessor.grant(disk.txn, 1, ttl_s)
    found, now_s = [], 0
    while not lessor.expired(float(now_s)):
        found += [(now_s, remaining_s) for _, remaining_s in lessor.due_checkpoints(float(now_s), 10)]
        if now_s in renewals_s:
            lessor.renew(1, float(now_s))
        now_s += 1
    return found


@pytest.mark.parametrize(
    ("ttl_s", "expected"),
    [
        (5, []),
        (6, [(3, 5)]),
        (20, [(10, 10), (15, 5)]),
        (60, [(30, 30), (45, 15), (53, 7), (57, 5)]),
        (600, [(300, 300), (450, 150), (525, 75), (563, 37), (582, 18), (591, 9), (596, 5)]),
        (920, [(300, 620), (600, 320), (780, 140), (900, 20)]),
    ],
)
def test_checkpoint_is_due_when_half_of_the_stored_time_has_passed(disk: Disk, lessor: Lessor, ttl_s, expected) -> None:
    """L-54."""
    assert checkpoints_of(disk, lessor, ttl_s) == expected


@pytest.mark.parametrize("ttl_s", [6, 15, 60, 600, 897])
def test_lease_that_is_renewed_at_a_third_gets_no_checkpoint(disk: Disk, lessor: Lessor, ttl_s: int) -> None:
    renewals_s = range(0, 3 * ttl_s, ttl_s // 3)
    first_s, _ = checkpoints_of(disk, lessor, ttl_s, renewals_s)[0]
    assert first_s > renewals_s[-1]


@pytest.mark.parametrize(("ttl_s", "gap_s"), [(60, 30), (60, 40), (60, 59), (3600, 1200)])
def test_holder_that_renews_rarely_is_taken_for_dead_only_once(disk: Disk, lessor: Lessor, ttl_s, gap_s) -> None:
    found = checkpoints_of(disk, lessor, ttl_s, range(0, 5 * gap_s, gap_s))
    assert found[0][0] <= gap_s
    assert not [at_s for at_s, _ in found if gap_s < at_s <= 5 * gap_s]


@pytest.mark.parametrize("ttl_s", [601, 1000, 3600])
def test_long_leases_are_due_together_once_a_minute_until_they_end(disk: Disk, lessor: Lessor, ttl_s: int) -> None:
    lessor.promote(0.0, 1.0, checkpoints=True)
    saved_s = {}
    for now_s in range(1, ttl_s + 300):
        if now_s < 300:
            lessor.grant(disk.txn, now_s, ttl_s)
            saved_s[now_s] = now_s
        for lease_id in lessor.expired(float(now_s)):
            assert now_s - saved_s.pop(lease_id) <= 120
            revoke_lease(lessor, disk.txn, lease_id)
        for lease_id, remaining_s in lessor.due_checkpoints(float(now_s), 1000):
            assert now_s % 60 == 0
            assert now_s - saved_s[lease_id] <= 360
            assert remaining_s == max(lease_id + ttl_s - now_s, 5)
            saved_s[lease_id] = now_s
    assert not saved_s


def test_short_lease_does_not_wait_behind_a_crowd_of_long_ones(disk: Disk, lessor: Lessor) -> None:
    lessor.promote(0.0, 1.0, checkpoints=True)
    for lease_id in (1, 2, 3):
        lessor.grant(disk.txn, lease_id, 3600)
    lessor.expired(0.0)
    lessor.grant(disk.txn, 4, 20)
    lessor.expired(291.0)
    assert lessor.due_checkpoints(301.0, 2) == [(4, 10), (1, 3299)]


def test_new_leader_halves_the_checkpoint_that_it_inherits(disk: Disk, lessor: Lessor) -> None:
    lessor.promote(0.0, 1.0, checkpoints=True)
    lessor.grant(disk.txn, 1, 60)
    lessor.expired(0.0)
    lessor.renew(1, 59.0)  # what this term has learned of the holder is forgotten in the next
    lessor.checkpoint(disk.txn, 1, 30)
    lessor.promote(100.0, 1.0, checkpoints=True)
    assert not lessor.has_due_checkpoints(115.9)
    assert lessor.due_checkpoints(116.0, 10) == [(1, 15)]


def test_revoked_lease_is_not_checkpointed(disk: Disk, lessor: Lessor) -> None:
    lessor.grant(disk.txn, 2, 1000)
    lessor.promote(0.0, 1.0, checkpoints=True)
    assert lessor.has_due_checkpoints(400.0)
    revoke_lease(lessor, disk.txn, 2)
    assert lessor.due_checkpoints(400.0, 10) == []


def test_keys_are_counted_up_to_a_limit(disk: Disk, lessor: Lessor) -> None:
    txn = disk.txn
    for lease_id in (1, 2, 3):
        lessor.grant(txn, lease_id, 10)
    for lease_id, key in ((1, b"b"), (1, b"c"), (1, b"a"), (2, b"d")):
        lessor.attach(txn, key, lease_id)
    assert [lessor.keys_work(txn, lease_id, 100) for lease_id in (1, 2, 3, 99)] == [3, 1, 0, 0]
    assert lessor.keys_work(txn, 1, 2) == 2
