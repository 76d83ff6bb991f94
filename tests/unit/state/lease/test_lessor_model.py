"""The lessor compared with a model of a few dictionaries, with simulated time, restarts, aborted transactions and
changes of leader."""

from __future__ import annotations

import math
import shutil
import tempfile
from pathlib import Path

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import RuleBasedStateMachine, invariant, precondition, rule

from raftkv.state.lease.errors import LeaseExists, LeaseExpired, LeaseNotFound
from raftkv.state.lease.expiry import REVOKE_RETRY_S
from raftkv.state.lease.lessor import Lessor
from raftkv.steps import run_to_end
from tests.support.examples import examples
from tests.support.store_writes import revoke_lease
from tests.support.tables import open_tables

IDS = st.sampled_from([1, 2, 3, -1, -(2**63), 2**63 - 1])
LONG = b"p" * 600
KEYS = [b"a", b"b\x00", b"\xff", b"p" * 480, b"p" * 481, b"p" * 496, LONG + b"1", LONG + b"2"]
EXTEND_S = 1


class LessorModel(RuleBasedStateMachine):
    """A key belongs to the lease of its last put. A lease expires on the leader only, and never before its TTL."""

    def __init__(self) -> None:
        super().__init__()
        self.directory = Path(tempfile.mkdtemp())
        self.env, opened = open_tables(self.directory)
        self.tables = opened.tables
        self.lessor = Lessor(self.tables)
        self.ttls: dict[int, int] = {}
        self.remaining: dict[int, int] = {}
        """What checkpoints left; absent = all."""
        self.attached: dict[bytes, int] = {}
        self.now = 1000.0
        self.primary = False
        self.deadlines: dict[int, float] = {}
        """On the leader; a lease that is not in here starts to count with the next call that passes the time."""
        self.reported: dict[int, float] = {}

    def teardown(self) -> None:
        self.env.close()
        shutil.rmtree(self.directory)

    # --- log entries ----------------------------------------------------------------------------------------

    @rule(lease_id=IDS, ttl_s=st.integers(-1, 20))
    def grant(self, lease_id: int, ttl_s: int) -> None:
        with self.env.begin(write=True) as txn:
            if lease_id in self.ttls:
                with pytest.raises(LeaseExists):
                    self.lessor.grant(txn, lease_id, ttl_s)
            else:
                self.ttls[lease_id] = self.lessor.grant(txn, lease_id, ttl_s)
                assert self.ttls[lease_id] == max(ttl_s, 1)

    @rule(lease_id=IDS)
    def revoke(self, lease_id: int) -> None:
        """L-10, L-11. The store then deletes the keys, and reports these changes too."""
        with self.env.begin(write=True) as txn:
            if lease_id not in self.ttls:
                with pytest.raises(LeaseNotFound):
                    revoke_lease(self.lessor, txn, lease_id)
                return
            keys = revoke_lease(self.lessor, txn, lease_id)
            self.lessor.move(txn, [(key, lease_id, 0) for key in keys])
        assert keys == self.keys_of(lease_id)
        for key in keys:
            del self.attached[key]
        for per_lease in (self.ttls, self.remaining, self.deadlines, self.reported):
            per_lease.pop(lease_id, None)

    @rule(key=st.sampled_from(KEYS), lease_id=st.one_of(st.just(0), IDS))
    def put_or_delete(self, key: bytes, lease_id: int) -> None:
        """L-40, L-41. For the lessor, a put without a lease and a delete are the same (PUT-04, DEL-04)."""
        if lease_id and lease_id not in self.ttls:
            return
        with self.env.begin(write=True) as txn:
            self.lessor.move(txn, [(key, self.attached.pop(key, 0), lease_id)])
        if lease_id:
            self.attached[key] = lease_id

    @rule(lease_id=IDS, remaining_s=st.integers(-1, 25))
    def checkpoint(self, lease_id: int, remaining_s: int) -> None:
        """L-54: negative values and values above the TTL mean the whole TTL."""
        with self.env.begin(write=True) as txn:
            if lease_id not in self.ttls:
                with pytest.raises(LeaseNotFound):
                    self.lessor.checkpoint(txn, lease_id, remaining_s)
                return
            self.lessor.checkpoint(txn, lease_id, remaining_s)
        self.remaining.pop(lease_id, None)
        if 0 < remaining_s < self.ttls[lease_id]:
            self.remaining[lease_id] = remaining_s
        assert self.lessor.has_checkpoint(lease_id) == (lease_id in self.remaining)

    @rule(lease_id=IDS, start=st.sampled_from([b"", *KEYS]))
    def first_key(self, lease_id: int, start: bytes) -> None:
        with self.env.begin() as txn:
            found = self.lessor.first_key(txn, lease_id, start)
        assert found == min((key for key in self.keys_of(lease_id) if key >= start), default=None)

    @rule()
    def restart(self) -> None:
        """L-42, L-53: applied changes are still there, but the member must become leader again."""
        self.lessor = Lessor(self.tables)
        self.load()

    @rule(lease_id=IDS)
    def batch_is_aborted(self, lease_id: int) -> None:
        """After another `load`, the changes of the aborted transaction are gone."""
        txn = self.env.begin(write=True)
        if lease_id in self.ttls:
            revoke_lease(self.lessor, txn, lease_id)
        else:
            self.lessor.grant(txn, lease_id, 5)
        txn.abort()
        self.load()

    def load(self) -> None:
        with self.env.begin() as txn:
            self.lessor.load(txn)
        self.primary = False
        self.deadlines.clear()
        self.reported.clear()

    # --- leadership and time --------------------------------------------------------------------------------

    @rule()
    def promote(self) -> None:
        """L-50, L-53."""
        self.lessor.promote(self.now, EXTEND_S)
        self.primary = True
        self.reported.clear()
        self.deadlines = {
            lease_id: self.now + self.remaining.get(lease_id, ttl_s) + EXTEND_S for lease_id, ttl_s in self.ttls.items()
        }

    @rule()
    def demote(self) -> None:
        self.lessor.demote()
        self.primary = False
        self.deadlines.clear()
        self.reported.clear()

    @rule(seconds=st.sampled_from([0.25, 1.0, 5.0, 8.0]))
    def time_passes(self, seconds: float) -> None:
        self.now += seconds

    def start_fresh(self) -> None:
        for lease_id, ttl_s in self.ttls.items():
            self.deadlines.setdefault(lease_id, self.now + ttl_s)

    @precondition(lambda self: self.primary)
    @rule(lease_id=IDS)
    def renew(self, lease_id: int) -> None:
        """L-20, L-21, L-25."""
        self.start_fresh()
        if lease_id not in self.ttls:
            with pytest.raises(LeaseNotFound):
                self.lessor.renew(lease_id, self.now)
        elif self.deadlines[lease_id] <= self.now:
            with pytest.raises(LeaseExpired):
                self.lessor.renew(lease_id, self.now)
        else:
            assert self.lessor.renew(lease_id, self.now) == self.ttls[lease_id]
            self.deadlines[lease_id] = self.now + self.ttls[lease_id]

    @precondition(lambda self: self.primary)
    @rule(lease_id=IDS)
    def time_to_live(self, lease_id: int) -> None:
        """L-30, L-31."""
        self.start_fresh()
        if lease_id in self.ttls:
            left = self.lessor.remaining_s(lease_id, self.now)
            exact = self.deadlines[lease_id] - self.now
            assert left == (math.ceil(exact) - 1 if exact > 0 else int(exact))
        else:
            with pytest.raises(LeaseNotFound):
                self.lessor.remaining_s(lease_id, self.now)

    def due(self) -> dict[int, float]:
        """lease id -> time from which its revoke should be proposed (again)."""
        return {
            lease_id: max(deadline, self.reported.get(lease_id, 0.0) + REVOKE_RETRY_S)
            if lease_id in self.reported
            else deadline
            for lease_id, deadline in self.deadlines.items()
        }

    @rule(limit=st.integers(1, 4))
    def scan(self, limit: int) -> None:
        """L-15, L-16, L-52."""
        found = self.lessor.expired(self.now, limit)
        if not self.primary:
            assert found == []
            return
        self.start_fresh()
        due = {lease_id: since for lease_id, since in self.due().items() if since <= self.now}
        assert set(found) <= set(due)
        assert len(found) == len(set(found)) == min(limit, len(due))
        late = sorted(due.values())[: len(found)]
        assert sorted(due[lease_id] for lease_id in found) == late, "those that wait longest come first"
        for lease_id in found:
            self.reported[lease_id] = self.now

    # --- what must hold -------------------------------------------------------------------------------------

    def keys_of(self, lease_id: int) -> list[bytes]:
        return sorted(key for key, owner in self.attached.items() if owner == lease_id)

    @invariant()
    def same_leases_and_keys(self) -> None:
        assert len(self.lessor) == len(self.ttls)
        if self.primary:
            self.start_fresh()  # listing the leases does the same
        assert sorted(run_to_end(self.lessor.ids(self.now))) == sorted(self.ttls)
        with self.env.begin() as txn:
            for lease_id, ttl_s in self.ttls.items():
                assert lease_id in self.lessor
                assert self.lessor.ttl_s(lease_id) == ttl_s
                assert self.lessor.keys(txn, lease_id) == self.keys_of(lease_id)
            assert self.tables.lease_keys.count(txn) == len(self.attached), "a key on no lease, or two"

    @invariant()
    def leadership_is_known(self) -> None:
        assert self.lessor.is_primary == self.primary


TestLessorModel = LessorModel.TestCase
TestLessorModel.settings = settings(max_examples=examples(100), stateful_step_count=40)
