"""What one connection can make the services hold: large single keys, previous values, watchers and events."""

from __future__ import annotations

from typing import Any

import pytest

from raftkv.api.grpc import watch
from raftkv.api.grpc.watch import WatchService
from raftkv.api.grpc.watch_limits import WatchUsage
from raftkv.config.loader import load
from raftkv.pb import rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.limits import DEFAULT_LIMITS
from raftkv.scheduler import Flow
from raftkv.server.maintenance import list_budget
from raftkv.state.mvcc.watch import hub
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, Served, raw

VALUE = bytes(100_000)


class ImmediateFlow(Flow):
    """Never defers, so that no timing decides a test."""

    def run(self, work: Any, argument: Any) -> None:
        work(argument)


def unread_call(flow: Flow, capacity: int | None = None) -> Any:
    call: Any = FakeCall(capacity)
    call.flow, call.holds_counted = flow, True
    return call


@pytest.fixture
def flow(fake_node: FakeNode) -> Flow:
    return ImmediateFlow(fake_node.scheduler)


def test_unread_single_keys_wait_for_the_budget(fake_node: FakeNode, flow: Flow) -> None:
    fake_node.put(b"k", value=VALUE)
    fake_node.list_budget.limit_bytes = 250_000
    kv, calls = Served(fake_node, fake_node.kv()), [unread_call(flow) for _ in range(4)]
    for call in calls:
        kv.range(call, raw(rpc_pb2.RangeRequest(key=b"k")))
    assert [len(call.replies) for call in calls] == [1, 1, 0, 0]
    fake_node.put(b"k", value=b"newer")
    calls[0].releases[0](1 << 30)
    fake_node.run_steps()
    assert [rpc_pb2.RangeResponse.FromString(call.replies[0]).kvs[0].value for call in calls[1:3]] == [VALUE, b"newer"]


def test_unread_previous_values_delay_the_next_write(fake_node: FakeNode, flow: Flow, monkeypatch) -> None:
    monkeypatch.setattr(list_budget, "MIN_TXN_BYTES", 0)
    fake_node.put(b"a", b"b", b"c", value=VALUE)
    fake_node.list_budget.limit_bytes = 250_000
    kv, calls = Served(fake_node, fake_node.kv()), [unread_call(flow) for _ in range(3)]
    before = fake_node.store.current_revision
    for call, key in zip(calls, (b"a", b"b", b"c"), strict=True):
        kv.delete_range(call, raw(rpc_pb2.DeleteRangeRequest(key=key, prev_kv=True)))
    assert ([len(call.replies) for call in calls], fake_node.store.current_revision) == ([1, 1, 0], before + 2)
    calls[0].releases[0](1 << 30)
    fake_node.run_steps()
    assert rpc_pb2.DeleteRangeResponse.FromString(calls[2].replies[0]).prev_kvs[0].value == VALUE


class Stream:
    def __init__(self, service: WatchService, flow: Flow, capacity: int | None = None) -> None:
        self.call = unread_call(flow, capacity)
        self.receiver = service.open(self.call)

    def create(self, key: bytes, range_end: bytes = b"") -> str:
        """Returns why it was rejected."""
        create = rpc_pb2.WatchCreateRequest(key=key, range_end=range_end)
        self.receiver.on_message(raw(rpc_pb2.WatchRequest(create_request=create)))
        return rpc_pb2.WatchResponse.FromString(self.call.sent[-1]).cancel_reason

    def events(self) -> list[tuple[int, bytes]]:
        responses = map(rpc_pb2.WatchResponse.FromString, self.call.sent)
        return [(each.watch_id, event.kv.key) for each in responses for event in each.events]


@pytest.fixture
def service(fake_node: FakeNode) -> WatchService:
    return fake_node.watches()


def limited(node: FakeNode, max_watchers: int) -> WatchService:
    return node.watches(max_watchers=max_watchers)


def test_the_watcher_limit_spans_the_streams_of_a_connection(fake_node: FakeNode, flow: Flow) -> None:
    service = limited(fake_node, 6)
    one, other = Stream(service, flow), Stream(service, flow)
    assert [one.create(b"a"), one.create(b"a"), one.create(b"a", b"z")] == ["", "", ""]
    assert "--max-watchers-per-connection" in other.create(bytes(1024))
    assert other.create(b"b") == ""
    assert "at most 6 watchers" in other.create(b"c")
    assert Stream(service, flow).call.status[0] == Code.RESOURCE_EXHAUSTED
    assert Stream(service, ImmediateFlow(fake_node.scheduler)).create(b"c") == ""
    one.receiver.on_closed()
    assert (other.create(b"b"), fake_node.hub.statistics().watchers) == ("", 3)


@pytest.mark.slow
def test_the_default_limit_admits_what_earlier_releases_were_used_for(fake_node: FakeNode, flow: Flow) -> None:
    stream = Stream(limited(fake_node, load([], {}).max_watchers_per_connection), flow)
    assert not any(stream.create(b"device/%d/" % number, b"device/%d0" % number) for number in range(20_100))


def test_unread_replies_are_limited(service: WatchService, flow: Flow, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(watch, "MAX_UNREAD_REPLIES", 3)
    stream = Stream(service, flow, capacity=1)
    for _ in range(5):
        stream.create(b"z", b"a")
    assert (len(stream.call.sent), stream.call.status[0]) == (4, Code.RESOURCE_EXHAUSTED)


def congestible(node: FakeNode, max_queued_bytes: int) -> WatchService:
    return node.watches(max_queued_bytes=max_queued_bytes)


def test_large_events_wait_in_the_store_while_the_connection_is_congested(fake_node: FakeNode, flow: Flow) -> None:
    service = congestible(fake_node, 4 * len(VALUE))
    streams = [Stream(service, flow, capacity=2) for _ in range(4)]
    for stream in streams:
        stream.create(b"k")
    fake_node.put(b"k", value=VALUE)
    assert [len(stream.events()) for stream in streams] == [1, 1, 0, 0], "one unread stream delays no other"
    streams[0].receiver.on_writable()
    fake_node.catch_up()
    assert [len(stream.events()) for stream in streams] == [1, 1, 1, 0]
    streams[1].receiver.on_closed()
    fake_node.catch_up()
    assert [len(stream.events()) for stream in streams] == [1, 1, 1, 1]


@pytest.mark.parametrize("unread", [1, 2, 50])
@pytest.mark.parametrize("max_queued_bytes", [len(VALUE) // 2, 10 * len(VALUE)])
def test_unread_streams_do_not_silence_the_others(
    fake_node: FakeNode, flow: Flow, unread: int, max_queued_bytes: int
) -> None:
    service = congestible(fake_node, max_queued_bytes)
    streams, read = [Stream(service, flow, capacity=2) for _ in range(unread)], Stream(service, flow)
    for stream in streams:
        stream.create(b"large")
    read.create(b"lock")
    fake_node.put(b"large", value=VALUE)
    fake_node.put(b"lock")
    assert read.events() == [(0, b"lock")]
    assert (sum(len(stream.events()) for stream in streams) - 1) * len(VALUE) <= max_queued_bytes // 2


def test_unread_streams_are_bounded_whatever_the_sizes_of_their_events() -> None:
    """Each takes the largest response that there is room for."""
    usage, limit_bytes = WatchUsage(0), DEFAULT_LIMITS.max_queued_bytes
    usage.on_unread(10 * limit_bytes)
    held_bytes, size_bytes = 0, limit_bytes
    for _ in range(DEFAULT_LIMITS.max_concurrent_streams):
        while not usage.has_room(size_bytes):
            size_bytes = size_bytes * 99 // 100
        usage.on_unread(size_bytes)
        held_bytes += size_bytes
    assert held_bytes < limit_bytes
    assert size_bytes > 100


@pytest.mark.parametrize("capacity", [None, 8])
def test_large_fan_out_continues_in_steps_without_losing_events(
    fake_node: FakeNode, service: WatchService, flow: Flow, monkeypatch: pytest.MonkeyPatch, capacity: int | None
) -> None:
    monkeypatch.setattr(hub, "LIVE_DELIVERIES", 7)
    monkeypatch.setattr(hub, "RESUMED_PER_STEP", 2)
    stream, keys = Stream(service, flow, capacity), [b"a", b"b", b"c"]
    for _ in range(7):
        stream.create(b"a", b"z")
    fake_node.put(*keys)
    assert len(stream.events()) <= 7
    stream.call.capacity = None
    stream.receiver.on_writable()
    fake_node.catch_up()
    by_watcher = sorted(stream.events(), key=lambda event: event[0])
    assert by_watcher == [(watch_id, key) for watch_id in range(7) for key in keys]
    assert fake_node.hub.statistics().slow == 0
