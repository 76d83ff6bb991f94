"""A connection has a bounded number of writes in the Raft pipeline. Its others wait, and only its own are rejected."""

from typing import Any

import pytest

from raftkv.api.write_window import BYTES_PER_OPERATION, WINDOW, WriteWindows
from raftkv.server.consensus.proposals import MAX_ABANDONED_BYTES
from raftkv.server.errors import RequestTimedOut, TooManyRequests
from tests.support.fakes import FakeCall


class Pipeline:
    def __init__(self) -> None:
        self.windows = WriteWindows(
            lambda _kind, message, finish, context: self.proposed.append((message, finish, context)), 100, 1 << 30
        )
        self.proposed: list[Any] = []
        self.results: dict[bytes, Any] = {}

    def write(self, flow: Any, name: bytes, operations: int = WINDOW // 2) -> FakeCall:
        call = FakeCall()
        call.flow = flow
        self.windows.propose(1, name, lambda _call, result: self.results.update({name: result}), call, operations)
        return call

    def complete_first(self, result: Any = "applied") -> None:
        _, finish, context = self.proposed.pop(0)
        finish(context, result)

    @property
    def names(self) -> list[bytes]:
        return [each[0] for each in self.proposed]


@pytest.fixture
def pipeline() -> Pipeline:
    """The flow "greedy" has `a` and `b` in flight, and `c` and `d` waiting."""
    pipeline = Pipeline()
    pipeline.calls = [pipeline.write("greedy", name) for name in (b"a", b"b", b"c", b"d")]
    return pipeline


def test_other_connections_overtake_waiting_writes_which_keep_their_order(pipeline: Pipeline) -> None:
    pipeline.write("other", b"X")
    while pipeline.proposed:
        pipeline.complete_first()
    assert list(pipeline.results) == [b"a", b"b", b"X", b"c", b"d"]
    assert not pipeline.windows._windows


def test_bytes_fill_the_window_too() -> None:
    pipeline = Pipeline()
    pipeline.write("greedy", bytes(WINDOW * BYTES_PER_OPERATION), operations=1)
    pipeline.write("greedy", b"small", operations=1)
    assert len(pipeline.proposed) == 1


def test_only_a_write_that_would_wait_is_rejected(pipeline: Pipeline) -> None:
    pipeline.windows.max_waiting = 2
    pipeline.write("greedy", b"e")
    pipeline.write("other", b"X")
    assert isinstance(pipeline.results[b"e"], TooManyRequests)
    assert pipeline.names == [b"a", b"b", b"X"]


def test_an_abandoned_write_is_not_proposed(pipeline: Pipeline) -> None:
    pipeline.calls[2].cancelled = True
    pipeline.complete_first()
    assert pipeline.names == [b"b", b"d"]


def test_abandoned_writes_do_not_pile_up_behind_a_stalled_window(pipeline: Pipeline) -> None:
    large = bytes(MAX_ABANDONED_BYTES // 4)
    for _ in range(20):
        pipeline.write("greedy", large).cancelled = True
        assert pipeline.windows._waiting_bytes < 2 * MAX_ABANDONED_BYTES
    for _ in range(2):
        pipeline.complete_first()
    assert pipeline.names == [b"c", b"d"]


def test_waiting_writes_time_out_with_the_one_before_them(pipeline: Pipeline) -> None:
    timeout = RequestTimedOut()
    pipeline.complete_first(timeout)
    assert pipeline.results == {b"a": timeout, b"c": timeout, b"d": timeout}
    assert pipeline.names == [b"b"]


def test_waiting_writes_do_not_fail_with_an_abandoned_one(pipeline: Pipeline) -> None:
    """After an election, queued writes whose deadline has passed are dropped with this error."""
    pipeline.calls[0].cancelled = True
    pipeline.complete_first(RequestTimedOut())
    assert list(pipeline.results) == [b"a"]
    assert pipeline.names == [b"b", b"c"]
