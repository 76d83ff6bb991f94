"""Watch streams under a controlled clock and backpressure. The Watch rules are in tests/contract."""

from __future__ import annotations

from typing import Any

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from raftkv.api.grpc import watch
from raftkv.api.grpc.watch import NO_WATCH_ID, WatchStream
from raftkv.pb import kv_pb2, rpc_pb2
from raftkv.pb.splice import framed
from raftkv.rpc.agenda import Agenda
from raftkv.rpc.codes import Code
from raftkv.state.apply.batch import Kind
from raftkv.state.mvcc.watch.events import EventBatch
from tests.support.examples import examples
from tests.support.fakes import FakeCall
from tests.unit.api.support import MEMBER_ID, FakeNode, Served, raw

LIMIT = 300
"""Maximum response size. A larger batch is fragmented."""


class Client:
    """One stream as its client sees it."""

    def __init__(self, node: FakeNode, capacity: int | None = None, **metadata: str) -> None:
        self.call: Any = FakeCall(capacity, **metadata)
        self.node = node
        service = node.watches(max_response_bytes=LIMIT)
        self.service = Served(node, service)
        self.registered = self.service.open(self.call)
        self.stream: WatchStream = self.registered._receiver
        self._seen = 0

    def create(self, key: bytes = b"k", **fields: Any) -> None:
        self._send(create_request=rpc_pb2.WatchCreateRequest(key=key, **fields))

    def cancel(self, watch_id: int) -> None:
        self._send(cancel_request=rpc_pb2.WatchCancelRequest(watch_id=watch_id))

    def request_progress(self) -> None:
        self._send(progress_request=rpc_pb2.WatchProgressRequest())

    def _send(self, **request: Any) -> None:
        self.stream.on_message(raw(rpc_pb2.WatchRequest(**request)))

    def received(self) -> list[rpc_pb2.WatchResponse]:
        """The responses since the last call."""
        new = self.call.sent[self._seen :]
        self._seen = len(self.call.sent)
        return [rpc_pb2.WatchResponse.FromString(message) for message in new]

    def created_ids(self) -> list[int]:
        return [response.watch_id for response in self.received() if response.created]

    def keys(self) -> list[bytes]:
        return [event.kv.key for response in self.received() for event in response.events]


@pytest.fixture
def client(fake_node: FakeNode) -> Client:
    return Client(fake_node)


# --- closing----------------------------------------------------------------------------------------------------------


def test_a_closed_stream_leaves_nothing_in_the_hub(fake_node: FakeNode, client: Client) -> None:
    client.create()
    client.create(start_revision=1)
    client.registered.on_closed()
    statistics = fake_node.hub.statistics()
    assert (statistics.streams, statistics.watchers) == (0, 0)
    assert not any(client.service.streams._calls.values())


# --- watchers that a compaction has ended -----------------------------------------------------------------------------


def create_compacted(client: Client, *watch_ids: int) -> None:
    node = client.node
    node.put(b"k", b"k")
    node.apply((Kind.COMPACT, raw(rpc_pb2.CompactionRequest(revision=node.store.current_revision))))
    for watch_id in watch_ids:
        client.create(start_revision=1, watch_id=watch_id)
        node.catch_up()
        assert client.received()[-1].compact_revision


@pytest.mark.sources
def test_only_the_newest_compacted_ids_are_kept(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    """W-43: a client that never cancels them neither fills the memory nor runs into the limit of watchers."""
    monkeypatch.setattr(watch, "MAX_ENDED", 2)
    create_compacted(client, 1, 2, 3, 4)
    assert (client.stream.usage.watchers, client.stream.usage.ended) == (1, 2)
    for watch_id in (1, 2, 3):
        client.cancel(watch_id)
    assert [each.watch_id for each in client.received()] == [3]
    client.registered.on_closed()
    assert client.stream.usage.ended == 0


def test_compacted_id_is_used_again_only_on_request(client: Client) -> None:
    """W-43: otherwise the client's cancel of the old watcher would end a new one."""
    create_compacted(client, 1, 2)
    for watch_id in (0, 0, 2):
        client.create(watch_id=watch_id)
    assert client.created_ids() == [0, 3, 2]
    for watch_id in (2, 2, 1):
        client.cancel(watch_id)
    assert [each.watch_id for each in client.received()] == [2, 1]


# --- events -----------------------------------------------------------------------------------------------------------


def test_slow_stream_catches_up_when_writable(fake_node: FakeNode) -> None:
    """W-91: in order, each event once; another stream does not wait."""
    slow, quick = Client(fake_node, capacity=2), Client(fake_node)
    for client in (slow, quick):
        client.create(key=b"a", range_end=b"z")
        client.received()

    fake_node.put(b"a", b"b", b"c")
    assert slow.keys() == [b"a"]  # with it the queue is full
    assert quick.keys() == [b"a", b"b", b"c"]
    fake_node.catch_up()
    assert slow.keys() == []

    slow.call.capacity = None
    slow.stream.on_writable()
    fake_node.catch_up()
    assert slow.keys() == [b"b", b"c"]
    fake_node.put(b"d")
    assert slow.keys() == [b"d"]


# --- fragments --------------------------------------------------------------------------------------------------------


def big_events(*sizes: int) -> list[bytes]:
    """Entries of a WatchResponse with values of these sizes."""
    events = (kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"k", value=b"v" * size)) for size in sizes)
    return [framed(b"\x5a", raw(event)) for event in events]


@settings(max_examples=examples(100), suppress_health_check=[HealthCheck.function_scoped_fixture])
@given(st.lists(st.integers(0, 120) | st.integers(250, 400), min_size=1, max_size=8))
def test_fragments_are_as_few_as_the_limit_allows(fake_node: FakeNode, sizes: list[int]) -> None:
    """W-80, W-81: cut between events only, each fragment filled until the next event would reach the limit."""
    client, limit = Client(fake_node), LIMIT
    client.create(fragment=True)
    client.create(watch_id=300)
    client.received()
    entries = big_events(*sizes)
    batch = EventBatch(9, 9, 9, entries)
    ids = client.stream._ids

    assert client.stream.deliver(ids[0], batch)
    messages = client.call.sent[-(len(client.call.sent) - 2) :]
    fragments = client.received()
    assert client.stream.deliver(ids[300], batch)
    (whole,) = client.received()

    assert not whole.fragment, "W-82"
    assert [event for part in fragments for event in part.events] == list(whole.events)
    assert [part.fragment for part in fragments] == [True] * (len(fragments) - 1) + [False]
    assert {(part.watch_id, part.header.revision) for part in fragments} == {(0, 9)}
    at = 0
    for part, message in zip(fragments, messages, strict=True):
        at += len(part.events)
        assert len(message) < limit or len(part.events) == 1
        if at < len(entries):
            assert len(message) + len(entries[at]) >= limit
    client.registered.on_closed()


def test_fragment_flag_counts_towards_the_limit(fake_node: FakeNode) -> None:
    """W-80: at every size near the limit."""
    client, limit = Client(fake_node), LIMIT
    client.create(fragment=True)
    for size in range(limit - 80, limit):
        client.call.sent.clear()
        client.stream.deliver(client.stream._ids[0], EventBatch(9, 9, 9, big_events(size, 0, 0)))
        fragments = [rpc_pb2.WatchResponse.FromString(message) for message in client.call.sent]
        for message, part in zip(client.call.sent, fragments, strict=True):
            assert len(message) < limit or len(part.events) == 1


def test_fragments_stay_together_even_if_the_queue_fills_up_meanwhile(fake_node: FakeNode) -> None:
    """W-55, W-80."""
    client = Client(fake_node, capacity=2)
    client.create(key=b"a", range_end=b"z", fragment=True)
    ops = [rpc_pb2.RequestOp(request_put=rpc_pb2.PutRequest(key=key, value=b"v" * 200)) for key in (b"a", b"b", b"c")]
    fake_node.apply((Kind.TXN, raw(rpc_pb2.TxnRequest(success=ops))))
    fake_node.put(b"d")
    assert [(len(part.events), part.fragment) for part in client.received()[1:]] == [
        (1, True),
        (1, True),
        (1, False),
    ]


# --- progress ---------------------------------------------------------------------------------------------------------


def test_progress_follows_everything_up_to_its_revision(fake_node: FakeNode, client: Client) -> None:
    """W-70, W-72, with a watcher that had history to read."""
    fake_node.put(b"k")
    client.create(start_revision=1)
    client.create()
    client.request_progress()
    assert client.created_ids() == [0, 1], "one watcher is not synced: no response, and the request is not queued"
    fake_node.catch_up()
    fake_node.put(b"k")
    client.request_progress()
    *events, progress = client.received()
    assert [event.kv.mod_revision for response in events for event in response.events] == [2, 3, 3]
    assert (progress.watch_id, progress.header.revision, len(progress.events)) == (NO_WATCH_ID, 3, 0)
    assert not progress.created
    assert not progress.canceled


def test_no_progress_while_the_queue_is_full(fake_node: FakeNode) -> None:
    """W-75: and none that covers undelivered events."""
    client = Client(fake_node, capacity=2)
    client.create()
    fake_node.put(b"k")
    client.received()
    client.request_progress()
    assert client.received() == [], "everything was sent, but the queue is full"
    fake_node.put(b"k")
    client.request_progress()
    assert client.received() == []
    client.call.capacity = None
    client.stream.on_writable()
    client.request_progress()
    assert client.received() == [], "the second event is still to come"
    fake_node.catch_up()
    client.request_progress()
    assert [(response.watch_id, response.header.revision) for response in client.received()] == [(0, 3), (-1, 3)]


def test_automatic_progress_goes_to_quiet_watchers_that_asked(fake_node: FakeNode, client: Client) -> None:
    """W-73, W-74: every 10 s; a watcher that got events in between is skipped once."""
    client.create(progress_notify=True)
    client.create(progress_notify=True, key=b"other")
    client.create()
    client.received()

    def at(now: float) -> list[tuple[int, int]]:
        client.service.on_tick(now)
        return [(response.watch_id, response.header.revision) for response in client.received()]

    assert at(100.0) == []
    assert at(109.9) == []
    assert at(110.0) == [(0, 1), (1, 1)]
    fake_node.put(b"k")
    client.received()
    assert at(119.9) == []
    assert at(120.0) == [(1, 2)]
    client.cancel(1)
    client.received()
    assert at(130.0) == [(0, 2)]


def test_a_tick_visits_only_the_streams_whose_progress_is_due(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    for _ in range(100):
        client.service.open(FakeCall(hasleader="true"))
    client.service.on_tick(0.0)
    client.create(progress_notify=True)
    client.received()
    agenda = client.service.agenda
    due, visits = Agenda.due, []
    monkeypatch.setattr(Agenda, "due", lambda _, now: visits.append(due(agenda, now)) or visits[-1])
    for now in range(1, 13):
        client.service.on_tick(float(now))
    assert visits == [[client.stream], *[[]] * 9, [client.stream], []]
    assert len(client.received()) == 1


# --- leaders ----------------------------------------------------------------------------------------------------------


def test_hasleader_stream_fails_after_three_election_timeouts(fake_node: FakeNode) -> None:
    """G-21, G-22: a leader in between resets the timer, and only the exact value `true` counts."""
    needing, other = Client(fake_node, hasleader="true"), Client(fake_node, hasleader="True")

    def tick(now: float, leader_id: int) -> None:
        fake_node.leader_id = leader_id
        for each in (needing, other):
            each.service.streams.on_tick(1.0, now)

    tick(10.0, leader_id=0)
    tick(12.9, leader_id=0)
    tick(13.0, leader_id=MEMBER_ID)
    tick(13.1, leader_id=0)
    tick(16.0, leader_id=0)
    assert needing.call.failure is None
    tick(16.2, leader_id=0)
    assert needing.call.failure == (Code.UNAVAILABLE, "etcdserver: no leader")
    assert other.call.failure is None


def test_a_closed_stream_is_forgotten(fake_node: FakeNode) -> None:
    client = Client(fake_node, hasleader="true")
    client.create(progress_notify=True)
    client.service.on_tick(0.0)
    client.registered.on_closed()
    fake_node.leader_id = 0
    for now in (0.0, 99.0):
        client.service.streams.on_tick(1.0, now)
    assert (client.call.failure, client.service.agenda.due(99.0)) == (None, [])
