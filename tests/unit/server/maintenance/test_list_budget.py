"""The budget of response bytes in flight: queueing, priority, stalled clients, and accounting."""

from __future__ import annotations

import pytest
from hypothesis import settings
from hypothesis import strategies as st
from hypothesis.stateful import Bundle, RuleBasedStateMachine, consumes, invariant, rule

from raftkv.server.errors import TooManyRequests
from raftkv.server.maintenance.list_budget import MIN_PROGRESS_BYTES, STALLED_S, BudgetShare, ListBudget
from tests.support.examples import examples


class Recorder:
    """Records which shares were granted, and which clients were disconnected."""

    def __init__(self) -> None:
        self.granted: list[str] = []
        self.disconnected: list[str] = []

    def acquire(self, budget: ListBudget, name: str, size_bytes: int) -> BudgetShare:
        share = budget.acquire(size_bytes)
        share.on_granted = lambda: self.granted.append(name)
        return share

    def send(self, share: BudgetShare, name: str, size_bytes: int) -> None:
        share.start_sending(size_bytes, lambda: self.disconnected.append(name))


@pytest.fixture
def recorder() -> Recorder:
    return Recorder()


def test_requests_beyond_limit_wait_in_order(recorder: Recorder) -> None:
    budget = ListBudget(100)
    first, second = recorder.acquire(budget, "first", 60), recorder.acquire(budget, "second", 60)
    third = recorder.acquire(budget, "third", 10)
    assert (first.granted, second.granted, third.granted) == (True, False, False), "a small one does not overtake"
    assert (budget.in_flight_bytes, budget.waiting) == (60, 2)
    first.release(19)
    assert recorder.granted == []
    first.release(1)
    assert recorder.granted == ["second"]
    assert second.granted
    second.close()
    assert recorder.granted == ["second", "third"]
    first.close()
    third.close()
    assert (budget.in_flight_bytes, budget.waiting) == (0, 0)


def test_oversized_response_is_admitted_alone(recorder: Recorder) -> None:
    budget = ListBudget(100)
    small = recorder.acquire(budget, "small", 1)
    large = recorder.acquire(budget, "large", 500)
    assert not large.granted
    small.close()
    assert (large.granted, recorder.granted, budget.in_flight_bytes) == (True, ["large"], 500)
    assert not recorder.acquire(budget, "next", 1).granted


def test_only_oldest_share_may_exceed_limit(recorder: Recorder) -> None:
    budget = ListBudget(100)
    old, young = recorder.acquire(budget, "old", 50), recorder.acquire(budget, "young", 50)
    assert not young.grow_to(51)
    assert old.grow_to(80)
    assert old.grow_to(200)
    assert (budget.in_flight_bytes, budget.waiting) == (250, 1)
    old.close()
    assert (recorder.granted, young.held_bytes, budget.waiting) == (["young"], 51, 0)
    young.close()
    assert budget.in_flight_bytes == 0


def test_growing_shares_take_priority_over_queue(recorder: Recorder) -> None:
    budget = ListBudget(100)
    old, young = recorder.acquire(budget, "old", 50), recorder.acquire(budget, "young", 40)
    recorder.acquire(budget, "waits", 20)
    assert not young.grow_to(60)
    old.release(10)
    assert recorder.granted == ["young"]
    old.close()
    assert recorder.granted == ["young", "waits"]


def test_estimate_is_corrected_when_size_is_known(recorder: Recorder) -> None:
    budget = ListBudget(100)
    share = recorder.acquire(budget, "share", 90)
    recorder.acquire(budget, "waits", 50)
    recorder.send(share, "share", 40)
    assert (budget.in_flight_bytes, recorder.granted) == (90, ["waits"])
    recorder.send(share, "share", 70)
    assert budget.in_flight_bytes == 120, "the real size counts, even above the request"


def test_counted_response_is_granted_immediately(recorder: Recorder) -> None:
    budget = ListBudget(100)
    recorder.acquire(budget, "first", 100)
    recorder.acquire(budget, "waits", 1)
    counted = budget.count(50)
    assert (counted.granted, budget.in_flight_bytes) == (True, 150)
    counted.release(99)
    counted.release(99)
    counted.close()
    assert budget.in_flight_bytes == 100


def test_nothing_waits_without_limit(recorder: Recorder) -> None:
    budget = ListBudget(0)
    shares = [recorder.acquire(budget, "", 1 << 40) for _ in range(3)]
    assert all(share.granted and share.grow_to(1 << 50) for share in shares)
    assert (budget.in_flight_bytes, budget.waiting) == (3 << 50, 0)


def test_full_queue_rejects() -> None:
    budget = ListBudget(100)
    first = budget.acquire(100)
    budget.max_waiting = 10
    waiting = [budget.acquire(100) for _ in range(10)]
    with pytest.raises(TooManyRequests):
        budget.acquire(100)
    assert (budget.rejected, budget.waiting) == (1, 10)
    waiting[5].close()
    assert not budget.acquire(1).granted, "the queue has a free slot again"
    for share in [first, *waiting]:
        share.close()
    assert budget.in_flight_bytes == 1


def test_closed_share_leaves_queue(recorder: Recorder) -> None:
    budget = ListBudget(100)
    first = recorder.acquire(budget, "first", 60)
    recorder.acquire(budget, "second", 90).close()
    assert recorder.acquire(budget, "third", 40).granted
    first.close()
    assert recorder.granted == []


def test_stalled_client_is_disconnected_while_others_wait(recorder: Recorder) -> None:
    size = 4 * MIN_PROGRESS_BYTES
    budget = ListBudget(3 * size)
    stuck, slow, made = (recorder.acquire(budget, name, size) for name in ("stuck", "slow", "made"))
    recorder.send(stuck, "stuck", size)
    recorder.send(slow, "slow", size)
    assert made.granted
    budget.on_tick(0.0)
    slow.release(MIN_PROGRESS_BYTES)
    budget.on_tick(STALLED_S)
    assert recorder.disconnected == [], "no response is waiting"
    recorder.acquire(budget, "waits", size)
    budget.on_tick(STALLED_S + 0.5)
    assert recorder.disconnected == [], "checked too recently"
    budget.on_tick(STALLED_S + 1)
    assert recorder.disconnected == ["stuck"], (
        "not a client that makes progress, nor a response that is still being built"
    )
    budget.on_tick(2 * STALLED_S - 1)
    assert recorder.disconnected == ["stuck"]
    budget.on_tick(2 * STALLED_S + 1)
    assert sorted(recorder.disconnected) == ["slow", "stuck", "stuck"]
    assert budget.aborted == 3


class Model(RuleBasedStateMachine):
    """Any order of operations on the shares."""

    LIMIT = 100

    def __init__(self) -> None:
        super().__init__()
        self.budget = ListBudget(self.LIMIT)
        self.queue: list[BudgetShare] = []
        """Responses that are waiting to start, in request order."""
        self.open: list[BudgetShare] = []
        self.counted: set[BudgetShare] = set()

    shares = Bundle("shares")

    @rule(target=shares, size=st.integers(1, 150))
    def acquire(self, size: int) -> BudgetShare:
        share = self.budget.acquire(size)
        share.on_granted = lambda: self.on_granted(share)
        if not share.granted:
            self.queue.append(share)
        self.open.append(share)
        return share

    def on_granted(self, share: BudgetShare) -> None:
        if share in self.queue:
            assert self.queue[0] is share, "not first in the queue"
            self.queue.remove(share)

    @rule(target=shares, size=st.integers(1, 50))
    def count(self, size: int) -> BudgetShare:
        share = self.budget.count(size)
        self.open.append(share)
        self.counted.add(share)
        return share

    @rule(share=shares, more=st.integers(1, 60))
    def grow(self, share: BudgetShare, more: int) -> None:
        if share.granted and share.cut_off is None and share not in self.counted and share.held_bytes:
            share.grow_to(share.held_bytes + more)

    @rule(share=shares, less=st.integers(0, 30))
    def send(self, share: BudgetShare, less: int) -> None:
        if share.granted and share.cut_off is None and share.held_bytes > less and not share.wanted_bytes:
            share.start_sending(share.held_bytes - less, lambda: None)

    @rule(share=shares, size=st.integers(1, 80))
    def release(self, share: BudgetShare, size: int) -> None:
        if share.cut_off is not None:
            share.release(size)

    @rule(share=consumes(shares))
    def end(self, share: BudgetShare) -> None:
        self.close(share)

    def close(self, share: BudgetShare) -> None:
        if share in self.queue:
            self.queue.remove(share)
        share.close()
        self.open.remove(share)

    @invariant()
    def in_flight_bytes_equal_held_bytes(self) -> None:
        assert self.budget.in_flight_bytes == sum(share.held_bytes for share in self.open if share.granted)
        growing = sum(share.wanted_bytes > 0 for share in self.open)
        assert self.budget.waiting == len(self.queue) + growing

    @invariant()
    def only_the_oldest_exceeds_the_limit(self) -> None:
        requested = [share for share in self.open if share.granted and share.held_bytes and share not in self.counted]
        largest = max((share.held_bytes for share in requested), default=0)
        counted = sum(share.held_bytes for share in self.counted & set(self.open))
        assert self.budget.in_flight_bytes <= self.LIMIT + largest + counted

    @invariant()
    def some_share_can_make_progress(self) -> None:
        if self.budget.waiting:
            held = [share for share in self.open if share.granted and share.held_bytes]
            assert held, "all wait, and none can continue"
            assert any(not share.wanted_bytes for share in held), "deadlock among granted shares"

    def teardown(self) -> None:
        for share in list(self.open):
            self.close(share)
        assert (self.budget.in_flight_bytes, self.budget.waiting) == (0, 0)


Model.TestCase.settings = settings(max_examples=examples(100), stateful_step_count=40)
TestModel = Model.TestCase
