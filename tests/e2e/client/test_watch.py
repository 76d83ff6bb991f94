"""Watches of raftkv's client."""

import asyncio
import math
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import AsyncClient, Client, Compacted, Refused
from raftkv.client._events import WatchReader
from raftkv.client._io.blocking import Member
from raftkv.client._io.connection import Connection
from raftkv.client._sync.watch import Watch
from raftkv.pb import kv_pb2, rpc_pb2
from tests.support.patience import EXPIRES_S
from tests.support.waiting import wait_until


def test_events_have_kind_value_and_previous_value(client: Client) -> None:
    with client.watch(prefix="w/", previous=True) as events:
        client.put("w/a", "1")
        client.put("w/a", "2")
        client.put("other", "")
        client.delete("w/a")
        seen = [next(events) for _ in range(3)]
    assert [(event.kind, event.value) for event in seen] == [("put", b"1"), ("put", b"2"), ("delete", b"")]
    assert [event.previous and event.previous.text for event in seen] == [None, "1", "2"]


def test_watch_from_a_past_revision(client: Client) -> None:
    revisions = [client.put("a", str(number)).revision for number in range(5)]
    with client.watch("a", revision=revisions[2]) as events:
        assert [next(events).text for _ in range(3)] == ["2", "3", "4"]
        assert events.revision == revisions[4] + 1
        assert events.next(timeout=EXPIRES_S) is None


def test_zero_timeout_polls(client: Client) -> None:
    with client.watch("a") as events:
        assert events.next(timeout=0) is None
        client.put("a", "1")
        wait_until("the event arrives", lambda: events.next(timeout=0) is not None)


def test_poll_skips_messages_without_events() -> None:
    """The first message of each stream has no event."""
    change = kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"a", mod_revision=5))
    responses = [rpc_pb2.WatchResponse(created=True), rpc_pb2.WatchResponse(events=[change])]
    messages = [each.SerializeToString() for each in responses]
    calls: Any = SimpleNamespace(namespace=b"")

    def receive(timeout_s: float) -> bytes | None:
        """With a negative timeout a stream does not read its socket. With TLS each message may need its own read."""
        return messages.pop(0) if messages and timeout_s >= 0 else None

    stream: Any = SimpleNamespace(receive=receive, abandon=lambda: None)
    events = Watch(calls, b"a", b"", 1, False, True, True)
    events._stream, events._idle_at = stream, math.inf
    found = events.next(timeout=0)
    assert found is not None
    assert found.revision == 5
    assert events.next(timeout=0) is None


def test_progress_notification_has_the_current_revision(client: Client) -> None:
    with client.watch("a") as changes:
        changes.request_progress()
        response = changes.next_answer()
        assert response is not None
        assert (response.events, response.revision) == ((), changes.revision - 1)
        put = client.put("a", "1").revision
        response = changes.next_answer()
        assert response is not None
        assert ([event.text for event in response.events], response.revision) == (["1"], put)
        other = client.put("b", "1").revision
        changes.request_progress()
        response = changes.next_answer()
        assert response is not None
        assert (response.events, response.revision) == ((), other)


def test_idle_watch_advances_its_revision_even_if_polled_often(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client._sync.watch.IDLE_S", 0.1)
    with client.watch("a") as changes:
        other = client.put("b", "1").revision
        wait_until("the watch advances", lambda: changes.next(timeout=EXPIRES_S) is None and changes.revision > other)


def test_event_after_its_progress_notification_is_not_lost() -> None:
    """etcd before 3.5.13 may respond to a progress request too early."""
    reader = WatchReader(b"a", b"", 5, False, True, True)
    header = rpc_pb2.ResponseHeader(revision=7)
    reader.read(rpc_pb2.WatchResponse(header=header, watch_id=-1).SerializeToString())
    event = kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"a", mod_revision=7))
    response = reader.read(rpc_pb2.WatchResponse(header=header, events=[event]).SerializeToString())
    assert response is not None
    assert [each.revision for each in response.events] == [7]
    assert reader.next_revision == 8


def test_filters(client: Client) -> None:
    with client.watch(puts=False) as deletes, client.watch(deletes=False) as puts:
        client.put("a", "1")
        client.delete("a")
        assert next(deletes).kind == "delete"
        assert next(puts).kind == "put"
        assert puts.next(timeout=EXPIRES_S) is None


def test_compacted_error_has_the_oldest_revision(client: Client) -> None:
    old = client.put("a", "1").revision
    compacted = client.put("a", "2").revision
    client.compact(compacted)
    with client.watch("a", revision=old) as events, pytest.raises(Compacted) as error:
        next(events)
    assert error.value.revision == compacted


def test_empty_range_is_rejected(client: Client) -> None:
    with client.watch(start="b", end="a") as events, pytest.raises(Refused, match="watcher range is empty"):
        next(events)


def test_another_thread_can_cancel_a_watch(client: Client) -> None:
    with client.watch("a") as events:
        threading.Timer(0.05, events.cancel).start()
        assert list(events) == []


def test_watch_survives_a_connection_that_breaks_immediately(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    connect, broken = Member._connect, []

    def connect_and_break(member: Member, timeout_s: float) -> Connection:
        connection = connect(member, timeout_s)
        if not broken:
            broken.append(connection)
            connection.shut_down()
        return connection

    client.put("a", "1")  # other calls have a connection now
    monkeypatch.setattr(Member, "_connect", connect_and_break)
    with client.watch("a") as events:
        client.put("a", "2")
        assert next(events).text == "2"
    assert broken


async def test_slow_reader_applies_backpressure_and_loses_nothing(endpoint: str) -> None:
    """More data than the client queues for one watch."""
    count, value = 40, b"x" * 500_000

    async with AsyncClient(endpoint, timeout=60) as client, client.watch(prefix="big/") as events:
        for number in range(count):
            await client.put(f"big/{number:03}", value)
        for number in range(count):
            assert (await anext(events)).key == b"big/%03d" % number


def test_a_cancelled_wait_loses_no_event(endpoint: str) -> None:
    async def use() -> None:
        async with AsyncClient(endpoint, timeout=60) as client, client.watch("a") as events:
            for number in range(20):
                waiting = asyncio.ensure_future(events.next())
                await asyncio.sleep(0)
                waiting.cancel()
                await client.put("a", str(number))
                assert (await events.next()).text == str(number)
