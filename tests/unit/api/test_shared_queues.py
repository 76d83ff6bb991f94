"""One connection's flood of scrapes, renewals, samples, searches or relayed calls leaves room for another's."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.audit import search
from raftkv.api.grpc.lease import MAX_IN_FLIGHT, MAX_RENEWALS
from raftkv.api.grpc.snapshot_sender import MAX_PER_CONNECTION, SnapshotSender
from raftkv.api.http import metrics_page
from raftkv.api.http.request import Request
from raftkv.api.http.router import MAX_QUERY_CHARS, _dispatch
from raftkv.api.inspect.authors import Authors
from raftkv.api.inspect.relay import MAX_IN_FLIGHT_PER_CONNECTION, Relay
from raftkv.api.inspect.requests import MAX_TALLIES, MAX_TALLIES_PER_CONNECTION, Requests
from raftkv.pb import inspect_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.rpc.http_exchange import HttpExchange
from raftkv.scheduler import Flow
from tests.support.fakes import FakeCall, FakeLoop
from tests.unit.api.support import FakeNode, ManualScheduler, raw

GREEDY: Any = "the flow of a greedy connection"
OTHER: Any = "the flow of another"


def call_on(flow: Any) -> Any:
    call = FakeCall()
    call.flow = flow
    return call


def get(target: str, statuses: list[int], flow: Any = None) -> HttpExchange:
    return HttpExchange("GET", target, [], b"", "peer", None, lambda status, *_: statuses.append(status), flow=flow)


def test_scrapes_share_a_rendering(monkeypatch: pytest.MonkeyPatch) -> None:
    renderings: list[None] = []

    def chunks() -> list[str]:
        renderings.append(None)
        return ["up 1\n"]

    reading: Any = SimpleNamespace(result=lambda: "", add_done_callback=lambda callback: callback(reading))
    node: Any = SimpleNamespace(
        loop=SimpleNamespace(run_in_executor=lambda *_: reading),
        scheduler=ManualScheduler(),
        config=SimpleNamespace(metrics="basic"),
        on_tick=lambda _: None,
    )
    monkeypatch.setattr(metrics_page, "readers", lambda *_: {})
    monkeypatch.setattr(metrics_page, "Descriptors", lambda _: SimpleNamespace(on_tick=None))
    monkeypatch.setattr(metrics_page, "Exposition", lambda *_: SimpleNamespace(chunks=chunks))
    page = metrics_page.MetricsPage(node, node, node, node, None)
    greedy: list[int] = []
    other: list[int] = []
    for _ in range(100):
        page.serve(Request(get("/metrics", greedy, GREEDY), ()))
    for flow in range(100):
        page.serve(Request(get("/metrics", other, flow), ()))
    node.scheduler.run()
    assert (other, len(renderings)) == ([200] * 100, 2)
    assert (greedy.count(200), len(greedy)) == (1 + metrics_page.MAX_SCRAPES, 100)


def test_long_query_is_rejected() -> None:
    statuses: list[int] = []
    _dispatch({}, get("/livez?" + "a" * (MAX_QUERY_CHARS + 1), statuses), ())
    assert statuses == [414]


def test_renewals_of_a_connection_are_bounded_across_its_streams(fake_node: Any) -> None:
    at_leader: list[Any] = []
    fake_node.leader_calls = SimpleNamespace(call=lambda *arguments: at_leader.append(arguments))
    service = fake_node.leases()
    flood = [call_on(GREEDY) for _ in range(10)]
    for call in flood:
        stream = service.keep_alive(call)
        for _ in range(MAX_IN_FLIGHT):
            stream.on_message(raw(rpc_pb2.LeaseKeepAliveRequest(ID=1)))
    service.keep_alive(call_on(OTHER)).on_message(raw(rpc_pb2.LeaseKeepAliveRequest(ID=2)))
    assert len(at_leader) == MAX_RENEWALS + 1

    for call in flood[:-1]:
        call.cancel()
    for _, _, respond, context in at_leader:  # grows meanwhile
        respond(context, b"")
    assert (len(at_leader), len(flood[-1].sent)) == (MAX_RENEWALS + 1 + MAX_IN_FLIGHT, MAX_IN_FLIGHT)


async def test_snapshots_of_a_connection_are_limited(fake_node: FakeNode) -> None:
    fake_node.loop = asyncio.get_running_loop()
    sender = SnapshotSender(fake_node)
    calls = [call_on(flow) for flow in [GREEDY] * (MAX_PER_CONNECTION + 1) + [OTHER]]
    begun: list[Any] = []
    tickets = [sender.enter(sender.processes, call, partial(begun.append, call)) for call in calls]
    assert begun == [*calls[:-2], calls[-1]]
    tickets[0].release()
    assert begun[-1] is calls[-2]


def test_samples_of_a_connection_are_limited(fake_node: FakeNode) -> None:
    context = fake_node.context()
    loop: Any = FakeLoop()
    fake_node.loop = loop
    service = Requests(context)
    greedy, other = Flow(fake_node.scheduler), Flow(fake_node.scheduler)
    calls = [call_on(flow) for flow in [greedy] * MAX_TALLIES + [other]]
    for call in calls:
        service.requests(call, inspect_pb2.RequestsRequest(), b"")
    loop.advance(1.0)
    fake_node.run_steps()
    assert [call for call in calls if call.replies] == [*calls[:MAX_TALLIES_PER_CONNECTION], calls[-1]]


def test_relayed_calls_of_a_connection_are_bounded() -> None:
    sent: list[Any] = []
    links: Any = {2: SimpleNamespace(up=True, call=lambda *arguments: sent.append(arguments))}
    handle = Relay(1, links).relayed("Watchers", lambda *_: None)
    calls = [call_on(flow) for flow in [GREEDY] * 50 + [OTHER]]
    for call in calls:
        handle(call, inspect_pb2.WatchersRequest(member_id=2), b"")
    assert len(sent) == MAX_IN_FLIGHT_PER_CONNECTION + 1
    for arguments in sent:  # grows meanwhile
        arguments[2](arguments[3], Code.OK, "", b"response")
    assert all(call.replies for call in calls)


async def test_audit_searches_take_turns_and_stop_with_their_call(
    fake_node: FakeNode, monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    running: list[bytes] = []

    async def search_log(_file: str, key: bytes, *_: Any) -> None:
        running.append(key)
        try:
            await asyncio.Event().wait()
        finally:
            running.remove(key)

    monkeypatch.setattr(search, "search_log", search_log)
    tasks: list[asyncio.Future[None]] = []
    fake_node.config.audit = SimpleNamespace(file=str(tmp_path / "audit.log"))
    nobody: Any = {}
    fake_node.spawn = lambda work: tasks.append(asyncio.ensure_future(work))
    authors = Authors(fake_node.context(), Relay(1, nobody))
    calls = [call_on(flow) for flow in (GREEDY, GREEDY, GREEDY, OTHER)]
    for number, call in enumerate(calls):
        authors.own_authors(call, inspect_pb2.AuthorsRequest(key=b"%d" % number), b"")
    await asyncio.sleep(0)
    assert running == [b"0", b"3"]
    for call in calls:
        call.cancel()
    await asyncio.wait(tasks)
    assert not running
