"""Watches of raftkv's client."""

import asyncio
import math
import threading
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.client import AsyncClient, Client, Compacted, Refused
from raftkv.client._events import WatchReader
from raftkv.client._io.blocking import Connection, Member
from raftkv.client._sync.watch import Watch
from raftkv.pb import kv_pb2, rpc_pb2
from tests.support.waiting import wait_until


def test_events_have_what_was_asked_for(client: Client) -> None:
    with client.watch(prefix="w/", previous=True) as events:
        client.put("w/a", "1")
        client.put("w/a", "2")
        client.put("other", "")
        client.delete("w/a")
        seen = [next(events) for _ in range(3)]
    assert [(event.kind, event.value) for event in seen] == [("put", b"1"), ("put", b"2"), ("delete", b"")]
    assert [event.previous and event.previous.text for event in seen] == [None, "1", "2"]


def test_a_watch_may_begin_in_the_past(client: Client) -> None:
    revisions = [client.put("a", str(number)).revision for number in range(5)]
    with client.watch("a", revision=revisions[2]) as events:
        assert [next(events).text for _ in range(3)] == ["2", "3", "4"]
        assert events.revision == revisions[4] + 1
        assert events.next(timeout=0.01) is None


def test_a_program_may_look_for_changes_without_waiting(client: Client) -> None:
    with client.watch("a") as events:
        assert events.next(timeout=0) is None
        client.put("a", "1")
        wait_until("the change is there", lambda: events.next(timeout=0) is not None)


def test_a_look_without_waiting_goes_past_other_messages() -> None:
    """The first message of each stream has no change."""
    change = kv_pb2.Event(kv=kv_pb2.KeyValue(key=b"a", mod_revision=5))
    responses = [rpc_pb2.WatchResponse(created=True), rpc_pb2.WatchResponse(events=[change])]
    messages = [each.SerializeToString() for each in responses]
    calls: Any = None

    def receive(timeout_s: float) -> bytes | None:
        """Below 0 a stream does not look at its socket. With TLS each message may need a read of its own."""
        return messages.pop(0) if messages and timeout_s >= 0 else None

    stream: Any = SimpleNamespace(receive=receive)
    events = Watch(calls, b"a", b"", 1, False, True, True)
    events._stream, events._idle_at = stream, math.inf
    found = events.next(timeout=0)
    assert found is not None
    assert found.revision == 5
    assert events.next(timeout=0) is None


def test_progress_says_up_to_which_revision_all_changes_are_known(client: Client) -> None:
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


def test_an_idle_watch_goes_on_where_history_is_kept(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client._sync.watch.IDLE_S", 0.02)
    with client.watch("a") as changes:
        other = client.put("b", "1").revision
        while changes.revision <= other:
            assert changes.next(timeout=0.1) is None


def test_so_does_one_that_is_asked_often(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("raftkv.client._sync.watch.IDLE_S", 0.1)
    with client.watch("a") as changes:
        other = client.put("b", "1").revision
        for _ in range(500):
            assert changes.next(timeout=0.01) is None
            if changes.revision > other:
                return
    pytest.fail("the watch stays where it began")


def test_an_event_that_comes_after_its_progress_is_not_lost() -> None:
    """etcd before 3.5.13 may answer a request for progress too early."""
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
        assert puts.next(timeout=0.01) is None


def test_compacted_history_is_an_error_that_names_the_oldest_revision(client: Client) -> None:
    old = client.put("a", "1").revision
    compacted = client.put("a", "2").revision
    client.compact(compacted)
    with client.watch("a", revision=old) as events, pytest.raises(Compacted) as error:
        next(events)
    assert error.value.revision == compacted


def test_an_empty_interval_is_rejected(client: Client) -> None:
    with client.watch(start="b", end="a") as events, pytest.raises(Refused, match="watcher range is empty"):
        next(events)


def test_another_thread_can_end_a_watch(client: Client) -> None:
    with client.watch("a") as events:
        threading.Timer(0.05, events.cancel).start()
        assert list(events) == []


def test_a_watch_survives_a_connection_that_breaks_at_once(client: Client, monkeypatch: pytest.MonkeyPatch) -> None:
    connect, broken = Member._connect, []

    def connect_in_vain(member: Member, timeout_s: float) -> Connection:
        connection = connect(member, timeout_s)
        if not broken:
            broken.append(connection)
            connection.shut_down()
        return connection

    client.put("a", "1")  # other calls have a connection now
    monkeypatch.setattr(Member, "_connect", connect_in_vain)
    with client.watch("a") as events:
        client.put("a", "2")
        assert next(events).text == "2"
    assert broken


def test_a_slow_task_holds_the_server_back_and_loses_nothing(endpoint: str) -> None:
    """More than the client queues for one watch."""
    count, value = 40, b"x" * 500_000

    async def use() -> list[bytes]:
        async with AsyncClient(endpoint, timeout=60) as client, client.watch(prefix="big/") as events:
            for number in range(count):
                await client.put(f"big/{number:03}", value)
            return [(await anext(events)).key for _ in range(count)]

    assert asyncio.run(use()) == [b"big/%03d" % number for number in range(count)]


def test_a_cancelled_wait_loses_no_event(endpoint: str) -> None:
    async def use() -> list[str]:
        async with AsyncClient(endpoint, timeout=60) as client, client.watch("a") as events:
            seen = []
            for number in range(20):
                waiting = asyncio.ensure_future(events.next())
                await asyncio.sleep(0)
                waiting.cancel()
                await client.put("a", str(number))
                seen.append((await events.next()).text)
            return seen

    assert asyncio.run(use()) == [str(number) for number in range(20)]
