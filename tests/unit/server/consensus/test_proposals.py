"""The queue of proposals: batches, limits, and results."""

from __future__ import annotations

import asyncio
from types import SimpleNamespace
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from raftkv.server.consensus import proposals as module
from raftkv.server.consensus.proposals import Proposals
from raftkv.server.errors import RequestTimedOut
from raftkv.state.apply.batch import ITEM_BYTES, Kind, decode_batch

pytestmark = pytest.mark.sources

MEMBER = 7
FIRST = 1000
TERM = 5


class Queue:
    """Proposals with a fake clock, and their results in order."""

    def __init__(self) -> None:
        self.now = 50.0
        self.results: list[tuple[Any, Any]] = []
        self.proposals = Proposals(MEMBER, FIRST, lambda: self.now)

    def add(self, context: Any, message: bytes = b"m", kind: int = Kind.PUT) -> bool:
        return self.proposals.add(kind, message, lambda *result: self.results.append(result), context)

    def register(self, context: Any) -> int:
        return self.proposals.register(
            TERM, lambda *result: self.results.append(result), context, lambda: self.results.append((context, "lost"))
        )

    def take(self, term: int = TERM) -> tuple[int, list[bytes]]:
        number, data = self.proposals.take_batch(term)
        batch = decode_batch(data)
        assert (batch.proposer, batch.number) == (MEMBER, number)
        return number, [message for _, message in batch.requests]


@pytest.fixture
def queue() -> Queue:
    return Queue()


# --- batches ----------------------------------------------------------------------------------------------------------


def test_queued_requests_form_one_batch_in_order(queue: Queue) -> None:
    for name in (b"a", b"b", b"c"):
        queue.add(name, name)
    assert queue.proposals.queued == 3
    assert queue.take() == (FIRST, [b"a", b"b", b"c"])
    queue.add(b"d", b"d")
    assert queue.take() == (FIRST + 1, [b"d"])
    assert (queue.proposals.queued, queue.proposals.pending) == (0, 4)


@given(st.lists(st.integers(0, 40), min_size=1, max_size=30))
def test_batch_is_as_large_as_limit_allows(sizes: list[int]) -> None:
    """A request that exceeds the limit by itself goes alone."""
    queue, limit = Queue(), 60
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(module, "MAX_ENTRY_BYTES", limit)
        messages = [bytes([at]) * size for at, size in enumerate(sizes)]
        for message in messages:
            queue.add(None, message)
        batches = []
        while queue.proposals.queued:
            batches.append(queue.take()[1])
    assert [message for batch in batches for message in batch] == messages
    costs = [[len(message) + ITEM_BYTES for message in batch] for batch in batches]
    for cost, following in zip(costs, [*costs[1:], [limit]], strict=True):
        assert sum(cost) <= limit or len(cost) == 1
        assert sum(cost) + following[0] > limit


# --- bounds -----------------------------------------------------------------------------------------------------------


def test_full_queue_rejects_by_count_and_by_bytes(queue: Queue) -> None:
    """G-55."""
    queue.proposals.max_queued = 3
    assert [queue.add(at) for at in range(5)] == [True, True, True, False, False]
    queue.take()
    assert queue.add("again")
    queue.take()
    queue.proposals.max_queued_bytes = 10
    assert [queue.add(None, b"12345") for _ in range(3)] == [True, True, False]
    queue.take()
    assert queue.add(None, b"12345")
    assert queue.results == [], "`add` reports a rejection, and no callback is called"


def test_abandoned_requests_leave_a_long_queue_before_they_time_out(queue: Queue) -> None:
    queue.add(SimpleNamespace(cancelled=True), bytes(module.MAX_ABANDONED_BYTES))
    queue.add(SimpleNamespace(cancelled=False), b"wanted")
    queue.proposals.expire(0.0, lambda *_, **__: RequestTimedOut())
    assert queue.take()[1] == [b"wanted"]


def test_queued_bytes_are_recounted_after_partial_batch(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_ENTRY_BYTES", 20)
    queue.proposals.max_queued_bytes = 30
    assert [queue.add(None, b"x" * 10) for _ in range(4)] == [True, True, True, False]
    queue.take()
    assert [queue.add(None, b"x" * 10) for _ in range(2)] == [True, False]


# --- results ----------------------------------------------------------------------------------------------------------


def test_each_request_gets_its_own_result(queue: Queue) -> None:
    """RF-54."""
    queue.add("a")
    queue.add("b")
    first, _ = queue.take()
    queue.add("c")
    second, _ = queue.take()
    queue.proposals.complete(MEMBER, second, ["C"])
    queue.proposals.complete(MEMBER, first, ["A", "B"])
    assert queue.results == [("c", "C"), ("a", "A"), ("b", "B")]
    assert queue.proposals.pending == 0


def test_results_without_waiting_request_are_ignored(queue: Queue) -> None:
    """RF-54. From other proposers, from before a restart, or of a completed batch."""
    queue.add("a")
    number, _ = queue.take()
    queue.proposals.complete(MEMBER + 1, number, ["other member"])
    queue.proposals.complete(MEMBER, number - 1, ["before restart", "with more requests"])
    assert queue.results == []
    queue.proposals.complete(MEMBER, number, ["A"])
    queue.proposals.complete(MEMBER, number, ["replayed"])
    assert queue.results == [("a", "A")]


def test_callback_may_propose_again(queue: Queue) -> None:
    queue.proposals.add(Kind.PUT, b"m", lambda context, _result: queue.add(context), "again")
    number, _ = queue.take()
    queue.proposals.complete(MEMBER, number, [None])
    assert queue.take()[1] == [b"m"]


# --- timeouts and failures --------------------------------------------------------------------------------------------


class Expired(Exception):
    """The arguments with which `expire` requested an error."""

    def __init__(self, started_s: float, *, proposed: bool) -> None:
        super().__init__(started_s, proposed)


def test_queued_and_proposed_requests_time_out(queue: Queue) -> None:
    """RF-71, G-52."""

    def ended() -> list[tuple[Any, Any]]:
        return [(context, error.args) for context, error in queue.results]

    queue.add("old")
    old, _ = queue.take()
    queue.now = 51.0
    queue.add("newer")
    newer, _ = queue.take()
    queue.now = 52.0
    queue.add("queued")

    queue.proposals.expire(50.0, Expired)
    assert queue.results == []
    queue.proposals.expire(50.5, Expired)
    assert ended() == [("old", (50.0, True))]
    queue.proposals.expire(52.0, Expired)
    assert ended() == [("old", (50.0, True)), ("newer", (51.0, True))]
    queue.proposals.expire(52.1, Expired)
    assert ended()[2:] == [("queued", (52.0, False))]
    assert (queue.proposals.queued, queue.proposals.pending, queue.proposals.failed) == (0, 0, 3)
    for number in (old, newer):
        queue.proposals.complete(MEMBER, number, ["late"])
    assert len(queue.results) == 3


def test_queue_that_never_drains_does_not_expire_new_requests(queue: Queue, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(module, "MAX_ENTRY_BYTES", ITEM_BYTES + 1)
    queue.add(0)
    for second in range(1, 20):
        queue.now += 1.0
        queue.add(second)
        number, _ = queue.take()
        queue.proposals.complete(MEMBER, number, ["done"])
        queue.proposals.expire(queue.now - 7.0, Expired)
    assert queue.results == [(second, "done") for second in range(19)]


def test_dropped_batch_fails_alone(queue: Queue) -> None:
    error = RequestTimedOut()
    queue.add("a")
    dropped, _ = queue.take()
    queue.add("b")
    queue.proposals.fail_batch(dropped, error)
    assert queue.results == [("a", error)]
    assert queue.proposals.queued == 1


def test_stopping_fails_each_request_once(queue: Queue) -> None:
    error = RequestTimedOut()
    queue.add("in the log")
    queue.take()
    queue.add("queued")
    queue.proposals.fail_all(error)
    queue.proposals.fail_all(error)
    assert sorted(queue.results) == [("in the log", error), ("queued", error)]


# --- a new leader -----------------------------------------------------------------------------------------------------


def test_lost_batches_return_to_the_front_of_the_queue_in_order(queue: Queue) -> None:
    numbers = []
    for name in (b"a", b"applied", b"b"):
        queue.add(name, name)
        numbers.append(queue.take()[0])
    queue.add(b"c", b"c")
    queue.proposals.complete(MEMBER, numbers[1], ["first"])
    queue.proposals.retry_lost(TERM)
    assert (queue.proposals.queued, queue.proposals.has_in_flight_before(TERM + 1)) == (1, True)
    queue.proposals.retry_lost(TERM + 1)
    assert not queue.proposals.has_in_flight_before(TERM + 1)
    number, messages = queue.take(TERM + 1)
    assert (number, messages) == (numbers[-1] + 1, [b"a", b"b", b"c"])
    queue.proposals.retry_lost(TERM + 1)
    queue.proposals.complete(MEMBER, number, ["A", "B", "C"])
    assert queue.results == [(b"applied", "first"), (b"a", "A"), (b"b", "B"), (b"c", "C")]
    assert (queue.proposals.retried, queue.proposals.failed, queue.proposals.pending) == (2, 0, 0)


def test_lost_request_is_not_retried_after_its_client_has_left(queue: Queue) -> None:
    gone = SimpleNamespace(cancelled=False)
    queue.add(gone, b"gone")
    queue.add("waits", b"waits")
    queue.take()
    gone.cancelled = True
    queue.proposals.retry_lost(TERM + 1)
    assert [(context, type(result)) for context, result in queue.results] == [(gone, RequestTimedOut)]
    assert queue.take(TERM + 1)[1] == [b"waits"]


def test_lost_request_keeps_its_time_of_arrival(queue: Queue) -> None:
    for name in (b"early", b"late"):
        queue.add(name, name)
        queue.now += 2.0
    queue.take()
    queue.proposals.retry_lost(TERM + 1)
    queue.proposals.expire(queue.now - 3.0, Expired)
    assert [context for context, _ in queue.results] == [b"early"]
    assert queue.take(TERM + 1)[1] == [b"late"]


def test_lost_registered_request_is_left_to_its_owner(queue: Queue) -> None:
    number = queue.register("change")
    queue.proposals.retry_lost(TERM + 1)
    assert queue.results == [("change", "lost")]
    assert (queue.proposals.is_waiting(number), queue.proposals.pending) == (False, 0)


# --- requests with an entry of their own ------------------------------------------------------------------------------


def test_registered_request_shares_numbers_with_batches(queue: Queue) -> None:
    """RF-54."""
    first = queue.register("change")
    queue.add("a")
    second, _ = queue.take()
    third = queue.register("another")
    assert (first, second, third) == (FIRST, FIRST + 1, FIRST + 2)
    assert queue.proposals.pending == 3
    queue.proposals.complete(MEMBER, third, ["C"])
    queue.proposals.complete(MEMBER, first, ["A"])
    assert queue.results == [("another", "C"), ("change", "A")]


def test_is_waiting_until_batch_completes_or_fails(queue: Queue) -> None:
    waiting = queue.proposals.is_waiting
    numbers = [queue.register(None) for _ in range(3)]
    assert [waiting(number) for number in (*numbers, numbers[-1] + 1, 0)] == [True, True, True, False, False]
    queue.proposals.complete(MEMBER + 1, numbers[0], ["other member"])
    assert waiting(numbers[0])
    queue.proposals.complete(MEMBER, numbers[0], ["applied"])
    queue.proposals.fail_batch(numbers[1], RequestTimedOut())
    queue.now += 10.0
    queue.proposals.expire(queue.now, Expired)
    assert [waiting(number) for number in numbers] == [False, False, False]


def test_failing_proposed_requests_keeps_queued_ones(queue: Queue) -> None:
    """RF-45. An installed snapshot may contain them, but not their results."""
    error = RequestTimedOut()
    queue.add("in the log")
    number, _ = queue.take()
    queue.add("queued")
    queue.proposals.fail_in_flight(error)
    assert queue.results == [("in the log", error)]
    queue.proposals.complete(MEMBER, number, ["late"])
    number, _ = queue.take()
    queue.proposals.complete(MEMBER, number, ["done"])
    assert queue.results[1:] == [("queued", "done")]
    assert queue.proposals.failed == 1


def test_each_queued_request_has_its_own_timeout(queue: Queue) -> None:
    """G-50, G-51."""
    queue.add("early")
    queue.now = 51.0
    queue.add("late")
    queue.proposals.expire(50.5, Expired)
    assert [(context, error.args) for context, error in queue.results] == [("early", (50.0, False))]
    assert queue.take() == (FIRST, [b"m"]), "the other one is still there to be proposed"
    queue.proposals.complete(MEMBER, FIRST, ["done"])
    assert queue.results[1:] == [("late", "done")]


# --- abandoned requests -----------------------------------------------------------------------------------------------


class Call:
    """The part of a call that proposals use."""

    def __init__(self, *, cancelled: bool = False) -> None:
        self.cancelled = cancelled


def test_requests_of_cancelled_calls_are_dropped(queue: Queue) -> None:
    """G-51."""
    future: asyncio.Future[None] = asyncio.Future(loop=asyncio.new_event_loop())
    gone, here = Call(cancelled=True), Call()
    for context, message in ((None, b"a"), (gone, b"b" * 100), (here, b"c"), (future, b"d"), (gone, b"e")):
        queue.add(context, message)
    queue.proposals.drop_abandoned()
    assert [(context, type(result)) for context, result in queue.results] == [(gone, RequestTimedOut)] * 2
    assert (queue.proposals.queued, queue.proposals.failed) == (3, 2)
    assert queue.take() == (FIRST, [b"a", b"c", b"d"])
    queue.add(here, b"f")
    queue.proposals.drop_abandoned()
    assert queue.take() == (FIRST + 1, [b"f"])
    future.get_loop().close()
