"""Watchers over the rate limit are delayed: etcd's Go client would close a rejected one for good."""

from __future__ import annotations

from collections import Counter
from typing import Any

import pytest

from raftkv.api.grpc.watch import NO_WATCH_ID
from raftkv.api.rate_limits import RateLimiter
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw


class Member:
    """Admits one watcher a second, and 8 for a connection."""

    def __init__(self, node: FakeNode) -> None:
        self.node = node
        self.limiter = RateLimiter(1, {}, node.now, Counter())
        node.progress_interval_s = lambda: 1e9
        self.service = node.watches(limiter=self.limiter, max_watchers=8)

    def advance(self, seconds: int) -> None:
        for _ in range(seconds):
            self.node.clock_s += 1
            self.limiter.on_tick(self.node.now())
            self.node.catch_up()
            self.service.on_tick(self.node.now())


class Stream:
    def __init__(self, member: Member, *keys: bytes) -> None:
        self.call: Any = FakeCall()
        self.receiver = member.service.open(self.call)
        for key in keys:
            self.send(create_request={"key": key})

    def send(self, **request: Any) -> None:
        self.receiver.on_message(raw(rpc_pb2.WatchRequest(**request)))

    def responses(self) -> list[rpc_pb2.WatchResponse]:
        sent, self.call.sent = self.call.sent, []
        return [rpc_pb2.WatchResponse.FromString(each) for each in sent]

    def outcomes(self) -> list[tuple[int, bool, bool]]:
        """Id, created and canceled of each new response."""
        return [(each.watch_id, each.created, each.canceled) for each in self.responses()]


@pytest.fixture
def member(fake_node: FakeNode) -> Member:
    return Member(fake_node)


def test_creations_are_answered_in_order_at_the_rate(member: Member) -> None:
    stream = Stream(member, b"a", b"b")
    stream.send(create_request={"key": b"c", "start_revision": -1})
    stream.send(create_request={"key": b"d"})
    assert stream.outcomes() == [(0, True, False)]
    member.advance(1)
    assert stream.outcomes() == [(1, True, False), (NO_WATCH_ID, True, True)]
    member.advance(1)
    assert stream.outcomes() == [(2, True, False)]
    assert (stream.receiver.usage.watchers, member.limiter._delayed) == (4, {})


def test_delayed_watcher_starts_when_its_request_arrived(member: Member) -> None:
    stream, before = Stream(member, b"a", b"b"), member.node.store.current_revision
    member.node.put(b"c")
    stream.send(create_request={"key": b"c"})
    member.node.put(b"b", b"c")
    member.advance(2)
    responses = stream.responses()
    assert [each.header.revision for each in responses if each.created] == [before, before, before + 1]
    assert [event.kv.mod_revision for each in responses for event in each.events] == [before + 2, before + 3]


def test_cancellation_waits_only_for_its_own_watcher(member: Member) -> None:
    stream = Stream(member, b"a", b"b")
    stream.send(cancel_request={"watch_id": 1})
    stream.send(cancel_request={"watch_id": 0})
    assert stream.outcomes() == [(0, True, False), (0, False, True)]
    member.advance(1)
    assert stream.outcomes() == [(1, True, False), (1, False, True)]


@pytest.mark.parametrize("written", [(), (b"b",)])
def test_progress_follows_the_events_of_a_delayed_watcher(member: Member, written: tuple[bytes, ...]) -> None:
    stream = Stream(member, b"a", b"b")
    stream.send(progress_request={})
    for key in written:
        member.node.put(key)
    member.advance(3)
    *earlier, progress = stream.responses()
    assert [each.watch_id for each in earlier] == [0, 1] + [1] * len(written)
    assert (progress.watch_id, progress.header.revision) == (NO_WATCH_ID, member.node.store.current_revision)


def test_streams_take_turns_and_a_closed_one_costs_nothing(member: Member) -> None:
    busy, closed, other = Stream(member, b"a", b"b", b"c"), Stream(member, b"a", b"b"), Stream(member, b"a")
    closed.receiver.on_closed()
    member.advance(2)
    assert [len(each.responses()) for each in (busy, closed, other)] == [2, 0, 1]
    assert closed.receiver.usage.watchers == 0


def test_delayed_watchers_leave_the_tokens_for_other_requests(member: Member) -> None:
    assert member.limiter.admits(Stream(member, b"a", b"b").call)


def test_delayed_requests_count_as_watchers(member: Member) -> None:
    stream = Stream(member, b"a", bytes(8192))
    assert "--max-watchers-per-connection" in stream.responses()[1].cancel_reason
    assert Stream(member, *[b"a"] * 7).call.failure is None
    assert Stream(member, *[b"a"] * 8).call.failure[0] is Code.RESOURCE_EXHAUSTED
