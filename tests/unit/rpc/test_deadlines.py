"""Deadlines expire on time, and only one sweep is requested at a time."""

from __future__ import annotations

from time import process_time

from raftkv.rpc.deadlines import TICK_S, Deadlines
from tests.unit.rpc.kit import Peer, message


class Item:
    def __init__(self) -> None:
        self.expired = 0

    def on_deadline(self) -> None:
        self.expired += 1


def test_a_sweep_is_requested_once_until_it_runs() -> None:
    requests: list[None] = []
    deadlines = Deadlines(lambda: requests.append(None))
    for _ in range(10):
        item = Item()
        deadlines.discard(item, deadlines.add(item, 5.0, 1.0))
    assert len(requests) == 1
    deadlines.sweep(1.01)
    assert len(requests) == 1
    deadlines.add(Item(), 5.0, 2.0)
    assert len(requests) == 2


def test_calls_expire_once_and_never_early() -> None:
    deadlines = Deadlines(lambda: None)
    items = [Item() for _ in range(100)]
    for number, item in enumerate(items):
        deadlines.add(item, 10.0 + number * 0.003, 10.0)
    for step in range(60):
        now = 10.0 + step * 0.007
        deadlines.sweep(now)
        for number, item in enumerate(items):
            deadline = 10.0 + number * 0.003
            assert item.expired == (1 if now >= deadline + 2 * TICK_S else item.expired)
            assert now >= deadline or not item.expired
    assert all(item.expired == 1 for item in items)


def test_call_completed_during_a_sweep_does_not_expire() -> None:
    peer = Peer()
    for stream_id in (1, 3):
        peer.call(stream_id, b"", "/test.Echo/Hold", (b"grpc-timeout", b"1S"))
    (first, _), (second, _) = peer.service.held
    first.when_closed(lambda: second.reply(bytes(20_000)))
    peer.context.deadlines.sweep(peer.now + 2)
    replies = peer.replies()
    assert replies[1][0][b"grpc-status"] == b"4"
    assert (replies[3][0][b"grpc-status"], replies[3][1]) == (b"0", message(bytes(20_000)))
    assert not peer.connection.streams
    assert peer.stats.calls_expired == 1


def test_overdue_call_added_during_a_sweep_expires_in_the_next() -> None:
    deadlines = Deadlines(lambda: None)
    late = Item()

    class Successor(Item):
        def on_deadline(self) -> None:
            deadlines.add(late, 1.0, 2.0)

    deadlines.add(Successor(), 1.5, 1.0)
    deadlines.sweep(2.0)
    deadlines.sweep(2.0 + 2 * TICK_S)
    assert late.expired == 1


def test_sweep_is_fast_after_a_week_of_suspension() -> None:
    deadlines = Deadlines(lambda: None)
    early, late = Item(), Item()
    deadlines.add(early, 3.0, 1.0)
    deadlines.add(late, 1e9, 1.0)
    started_s = process_time()
    deadlines.sweep(7 * 24 * 3600.0)
    assert process_time() - started_s < 1
    assert (early.expired, late.expired) == (1, 0)
