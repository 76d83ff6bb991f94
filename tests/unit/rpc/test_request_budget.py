"""Large writes beyond the request budget stay with their clients: they get no flow-control window."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.rpc.codes import Code
from raftkv.rpc.http2 import frames
from raftkv.rpc.limits import Limits
from raftkv.rpc.request_budget import FIRST_WINDOW_BYTES, MAX_ARRIVING_BYTES, MIN_PROGRESS_BYTES, RequestBudget
from tests.unit.rpc.kit import Peer, message, request

BODY = message(bytes(200_000))
HOLD = "/test.Echo/Hold"


class Sender(Peer):
    """Its connection has room for one BODY."""

    def __init__(self) -> None:
        super().__init__(Limits(request_budget_bytes=4 * len(BODY)))
        routes: Any = self.service.routes
        routes[HOLD.encode()] = routes[HOLD.encode()]._replace(is_budgeted=True)
        self.budget = self.context.request_budget

    def begin(self, *stream_ids: int, path: str = HOLD) -> None:
        for stream_id in stream_ids:
            self.headers(stream_id, request(path))
            self.data(stream_id, BODY[:FIRST_WINDOW_BYTES])

    def complete(self, stream_id: int) -> None:
        for at in range(FIRST_WINDOW_BYTES, len(BODY), 16_384):
            self.data(stream_id, BODY[at : at + 16_384], end=at + 16_384 >= len(BODY))

    def granted(self) -> list[int]:
        return [stream_id for kind, _, stream_id, _ in self.frames() if kind == frames.WINDOW_UPDATE and stream_id]


def test_streams_start_with_a_small_window() -> None:
    _, _, _, settings = Peer(Limits(request_budget_bytes=1), start=False).frames()[0]
    assert dict(frames.parse_settings(settings))[frames.SETTINGS_INITIAL_WINDOW_SIZE] == FIRST_WINDOW_BYTES


@pytest.mark.parametrize("ending", ["reply", "fail", "reset"])
def test_next_write_gets_its_window_when_a_call_ends(ending: str) -> None:
    sender = Sender()
    sender.begin(1, 3, 5)
    sender.complete(1)
    assert sender.granted() == [1]
    [(call, _)] = sender.service.held
    if ending == "reply":
        call.reply(b"")
    elif ending == "fail":
        call.fail(Code.UNAVAILABLE, "")
    else:
        sender.send(frames.rst_stream(1, frames.ErrorCode.CANCEL))
    assert sender.granted() == [3]
    sender.connection.connection_lost()
    assert (sender.budget.held_bytes, sender.budget._queues, sender.budget._by_connection) == (0, {}, {})


def test_other_calls_of_the_connection_do_not_wait() -> None:
    sender = Sender()
    sender.begin(1, 3)
    sender.begin(5, path="/test.Echo/Bidi")
    sender.begin(7, path="/test.Echo/Unary")
    sender.call(9, bytes(60_000), HOLD)
    assert (sender.granted(), len(sender.service.held)) == ([1, 5, 7], 1)


def test_writes_that_never_wait_do_not_starve_a_large_one() -> None:
    sender, small = Sender(), message(bytes(60_000))
    sender.headers(1, request(HOLD))
    for at in range(0, len(small), 16_384):
        sender.data(1, small[at : at + 16_384], end=at + 16_384 >= len(small))
    sender.begin(3)
    assert (len(sender.service.held), 3 in sender.granted()) == (1, True)


def test_slow_request_counts_and_so_does_a_stalled_one_that_continues() -> None:
    sender = Sender()
    sender.begin(1)
    held = []
    for size in (0, MIN_PROGRESS_BYTES, MIN_PROGRESS_BYTES, 1, MIN_PROGRESS_BYTES):
        sender.data(1, bytes(size))
        sender.budget.on_tick()
        held.append(sender.budget.held_bytes // len(BODY))
    assert held == [1, 1, 1, 0, 1]


def test_connection_sends_few_requests_at_a_time() -> None:
    budget, granted = RequestBudget(1 << 30), []
    shares = [budget.acquire("a", MAX_ARRIVING_BYTES // 2, lambda: granted.append("a")) for _ in range(5)]
    assert len(granted) == 2
    budget.on_received(shares[0])
    assert len(granted) == 3


def test_stalled_request_keeps_nobody_waiting() -> None:
    sender = Sender()
    sender.begin(1, 3, 5)
    sender.budget.on_tick()
    assert sender.granted() == [1]
    sender.budget.on_tick()
    assert sender.granted() == [3]
    sender.complete(1)
    sender.complete(3)
    for _ in range(3):
        sender.budget.on_tick()
    assert (sender.granted(), sender.budget.held_bytes) == ([], 2 * len(BODY))


def test_connections_share_the_budget_and_take_turns() -> None:
    budget, granted = RequestBudget(8), []
    names = ["a1", "a2", "a3", "b1", "b2", "c1", "c2", "d1", "d2", "e1", "e2", "f1"]
    shares = {name: budget.acquire(name[0], 1, lambda name=name: granted.append(name)) for name in names}
    assert granted == ["a1", "a2", "b1", "b2", "c1", "c2", "d1", "d2"]
    for name in ("b1", "b2", "a1", "c1"):
        budget.release(shares[name])
    assert granted[8:] == ["e1", "f1", "a3", "e2"]


def test_request_larger_than_the_budget_goes_alone() -> None:
    budget, granted = RequestBudget(8), []
    first = budget.acquire("a", 1, lambda: granted.append("a"))
    budget.acquire("b", 100, lambda: granted.append("b"))
    budget.acquire("c", 1, lambda: granted.append("c"))
    budget.release(first)
    assert granted == ["a", "b"]
