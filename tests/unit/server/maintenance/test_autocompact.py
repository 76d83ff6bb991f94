"""Automatic compaction (CMP-12), on a fake clock."""

from types import SimpleNamespace
from typing import Any, Final

import pytest
from hypothesis import given, strategies

from raftkv.config.model import AutoCompaction
from raftkv.pb import rpc_pb2
from raftkv.server.errors import RequestTimedOut
from raftkv.server.maintenance.autocompact import AutoCompactor, make_plan
from raftkv.state.apply.batch import Kind
from raftkv.state.apply.results import Response
from raftkv.state.mvcc.errors import CompactedError

MINUTE: Final = 60.0
HOUR: Final = 3600.0
DONE: Final = Response(1)


class FakeNode:
    """The node as the compactor sees it. Completes each proposal with `result`, or not at all if that is None."""

    def __init__(self, **settings: Any) -> None:
        self.now = 5000.0
        """Not zero: a monotonic clock starts anywhere."""
        self.store = SimpleNamespace(current_revision=1, compaction=SimpleNamespace(pending=False))
        self.is_full = False
        self.aged = 0
        """The revision that has expired according to its timestamp."""
        self.is_leader = True
        self.result: Any = DONE
        self.waiting: list[Any] = []
        self.proposed: list[tuple[float, int]] = []
        """(seconds since the start, revision) of every proposal."""
        self._start = self.now
        plan = make_plan(AutoCompaction(**settings), lambda _age_s: self.aged)
        store: Any = self.store
        self._compactor = AutoCompactor(plan, store, lambda: self.is_leader, lambda: self.is_full, self._propose)
        self._compactor.on_tick(self.now)

    def _propose(self, kind: int, message: bytes, finish: Any, context: Any) -> None:
        assert kind == Kind.COMPACT
        request = rpc_pb2.CompactionRequest.FromString(message)
        assert not request.physical
        self.proposed.append((self.now - self._start, request.revision))
        if self.result is None:
            self.waiting.append((finish, context))
        else:
            finish(context, self.result)

    def run(self, seconds: float, step: float, revisions_per_step: int = 1) -> None:
        """Let time pass, writing at each step after the compactor has ticked."""
        for _ in range(round(seconds / step)):
            self.now += step
            self._compactor.on_tick(self.now)
            self.store.current_revision += revisions_per_step


def test_one_hour_retention_compacts_hourly() -> None:
    node = FakeNode(period_s=HOUR)
    node.run(3.5 * HOUR, step=MINUTE)
    # Revision 1 is the first sample's; the tick at minute n sees n revisions.
    assert node.proposed == [(HOUR, 1), (2 * HOUR, 60), (3 * HOUR, 120)]


def test_retention_under_an_hour_compacts_every_period() -> None:
    node = FakeNode(period_s=10.0)
    node.run(35.0, step=0.5)
    assert node.proposed == [(10.0, 1), (20.0, 20), (30.0, 40)]


def test_retention_over_an_hour_compacts_hourly_after_first_period() -> None:
    node = FakeNode(period_s=24 * HOUR)
    node.run(27 * HOUR, step=6 * MINUTE)
    assert node.proposed == [(24 * HOUR, 1), (25 * HOUR, 10), (26 * HOUR, 20), (27 * HOUR, 30)]


def test_same_revision_is_not_proposed_twice() -> None:
    node = FakeNode(period_s=HOUR)
    node.run(3 * HOUR, step=MINUTE, revisions_per_step=0)
    assert node.proposed == [(HOUR, 1)]
    node.store.current_revision = 7
    node.run(2 * HOUR, step=MINUTE, revisions_per_step=0)
    # Sampled 6 minutes after the write, and an hour old an hour later.
    assert node.proposed[1:] == [(4 * HOUR + 6 * MINUTE, 7)]


def test_failure_is_retried_at_next_sample(caplog: pytest.LogCaptureFixture) -> None:
    node = FakeNode(period_s=HOUR)
    node.result = RequestTimedOut()
    node.run(HOUR, step=MINUTE)
    assert node.proposed == [(HOUR, 1)]
    record = caplog.records[-1]
    assert (record.levelname, record.getMessage()) == ("WARNING", "automatic compaction failed")
    assert record.__dict__["kv"] == {
        "mode": "periodic",
        "revision": 1,
        "error": "RequestTimedOut",
        "retry_s": 360.0,
    }
    node.result = DONE
    node.run(HOUR + 6 * MINUTE, step=MINUTE)
    # The retry takes what is an hour old by then, and the next hour counts from it.
    assert node.proposed[1:] == [(HOUR + 6 * MINUTE, 6), (2 * HOUR + 6 * MINUTE, 66)]


def test_already_compacted_revision_counts_as_success() -> None:
    node = FakeNode(period_s=HOUR)
    node.result = CompactedError(1, 5)
    node.run(1.9 * HOUR, step=MINUTE)
    assert node.proposed == [(HOUR, 1)]


def test_only_one_compaction_is_in_flight() -> None:
    node = FakeNode(period_s=10.0)
    node.result = None
    node.run(30.0, step=0.5)
    assert node.proposed == [(10.0, 1)]
    node.result = DONE
    finish, context = node.waiting.pop()
    finish(context, DONE)
    node.run(10.0, step=0.5)
    assert node.proposed[1:] == [(40.0, 60)]


def test_follower_samples_but_does_not_propose() -> None:
    """So a new leader knows the revision of an hour ago."""
    node = FakeNode(period_s=HOUR)
    node.is_leader = False
    node.run(5 * HOUR, step=MINUTE)
    assert node.proposed == []
    node.is_leader = True
    node.run(6 * MINUTE, step=MINUTE)
    assert node.proposed == [(5 * HOUR + 6 * MINUTE, 246)]


@given(
    strategies.lists(strategies.floats(0.0, 5000.0), max_size=300),
    strategies.sampled_from([10.0, HOUR, 9000.0]),
)
def test_late_ticks_never_shorten_history(gaps: list[float], period_s: float) -> None:
    node = FakeNode(period_s=period_s)
    written_at = {1: 0.0}
    elapsed = 0.0
    for gap in gaps:
        elapsed += gap
        node.run(gap, step=gap) if gap else None
        written_at[node.store.current_revision] = elapsed
    for proposed_at, revision in node.proposed:
        assert written_at[revision] <= proposed_at - period_s + 1e-6


def test_revision_mode_keeps_last_revisions() -> None:
    node = FakeNode(revisions=100)
    node.store.current_revision = 100
    node.run(5 * MINUTE, step=MINUTE, revisions_per_step=0)
    assert node.proposed == []
    node.store.current_revision = 130
    node.run(4 * MINUTE, step=MINUTE, revisions_per_step=0)
    assert node.proposed == []
    node.run(11 * MINUTE, step=MINUTE, revisions_per_step=0)
    assert node.proposed == [(10 * MINUTE, 30)]
    node.store.current_revision = 131
    node.run(5 * MINUTE, step=MINUTE, revisions_per_step=0)
    assert node.proposed[1:] == [(25 * MINUTE, 31)]


def test_timestamps_stand_in_for_the_samples_from_before_the_start() -> None:
    node = FakeNode(period_s=24 * HOUR)
    node.aged = 70
    node.run(HOUR, step=MINUTE)
    assert node.proposed == [(6 * MINUTE, 70)]


@pytest.mark.parametrize("settings", [{"period_s": HOUR}, {"revisions": 30}])
def test_a_full_store_does_not_wait_for_the_next_sample(settings: dict[str, float]) -> None:
    node = FakeNode(**settings)
    node.store.current_revision, node.aged, node.is_full = 100, 70, True
    node.run(MINUTE, step=1, revisions_per_step=0)
    assert node.proposed == [(1, 70)]
