"""Inspect.Cluster merges the peers' reports, or their failures, into one response."""

from __future__ import annotations

import json
import time
from collections.abc import Callable
from functools import partial
from math import inf, nan
from types import SimpleNamespace
from typing import Any

import pytest

from raftkv.api.inspect import cluster as module
from raftkv.api.inspect.cluster import ClusterCheck
from raftkv.api.inspect.relay import TIMEOUT_S, Relay
from raftkv.observability.health.readings import FSYNC
from raftkv.pb import inspect_pb2, peer_pb2, rpc_pb2
from raftkv.rpc.codes import Code
from raftkv.server.timeline.events import MAX_PER_KIND, Events
from raftkv.state.membership.members import Member
from tests.support.fakes import FakeCall
from tests.unit.api.support import FakeNode, raw

OWN, OTHER = 7, 9


class FakeLink:
    """Holds each call until `respond`."""

    up = True
    clock_ahead_s: float | None = None

    def __init__(self) -> None:
        self.requests: list[tuple[peer_pb2.InspectRequest, Callable[..., None]]] = []
        self.wait_s = 0.0

    def call(self, _path: bytes, request: bytes, on_done: Callable[..., None], context: object, wait_s: float) -> None:
        self.wait_s = wait_s
        self.requests.append((peer_pb2.InspectRequest.FromString(request), partial(on_done, context)))

    def respond(self, code: Code = Code.OK, text: str = "", response: bytes = b"") -> None:
        self.requests.pop(0)[1](code, text, response)


def status_of(member_id: int) -> rpc_pb2.StatusResponse:
    header = rpc_pb2.ResponseHeader(cluster_id=8, member_id=member_id, revision=5)
    return rpc_pb2.StatusResponse(header=header, leader=OWN, raftIndex=9, raftAppliedIndex=9)


def settings_of(settings: dict[str, str]) -> bytes:
    listed = [inspect_pb2.Setting(name=name, value=value) for name, value in settings.items()]
    return raw(inspect_pb2.SettingsResponse(header=rpc_pb2.ResponseHeader(cluster_id=8), settings=listed))


def report_of(member_id: int, settings: bytes = b"") -> bytes:
    return raw(peer_pb2.ReportResponse(status=raw(status_of(member_id)), page=json.dumps({}), settings=settings))


@pytest.fixture
def link() -> FakeLink:
    return FakeLink()


@pytest.fixture
def check(fake_node: FakeNode, link: FakeLink, monkeypatch: pytest.MonkeyPatch) -> ClusterCheck:
    members = [Member(OWN, ("http://a:1",), "a"), Member(OTHER, ("http://b:1",), "b")]
    relay = Relay(OWN, SimpleNamespace(get={OTHER: link}.get))  # all that it uses
    fake_node.members = members  # it only iterates over them
    fake_node.events, fake_node.config.shared = Events(OWN, "a"), {}
    monkeypatch.setattr(module, "status_response", lambda _context: raw(status_of(OWN)))
    monkeypatch.setattr(module, "describe", lambda _node: {})
    return ClusterCheck(fake_node.context(), relay, lambda _families: 'raftkv_build_info{version="1.0"} 1\n')


def query(check: ClusterCheck) -> Any:
    call: Any = FakeCall()
    check.cluster(call, inspect_pb2.ClusterRequest(), b"")
    return call


def response_of(call: Any) -> inspect_pb2.ClusterResponse:
    return inspect_pb2.ClusterResponse.FromString(call.replies[0])


def test_concurrent_callers_share_one_query(check: ClusterCheck, link: FakeLink) -> None:
    first, second = query(check), query(check)
    assert not first.replies
    assert len(link.requests) == 1
    link.respond(response=report_of(OTHER))
    third = query(check)  # soon afterwards
    assert first.replies == second.replies == third.replies
    found = response_of(first)
    assert [(each.name, each.state) for each in found.members] == [("a", "leader"), ("b", "follower")]


@pytest.mark.parametrize(
    ("respond", "error"),
    [
        ((Code.DEADLINE_EXCEEDED, "context deadline exceeded"), "it does not respond"),
        ((Code.CANCELLED, "grpc: the client connection is closing"), "it does not respond"),
        ((Code.OK, "", b"\xff"), "its response cannot be decoded"),
    ],
)
def test_peer_failure_is_reported(respond: tuple[Any, ...], error: str, check: ClusterCheck, link: FakeLink) -> None:
    call = query(check)
    link.respond(*respond)
    assert response_of(call).members[1].error.startswith(error)
    assert response_of(call).verdict != "healthy"


def test_a_report_is_not_older_than_a_second_when_it_is_shown(
    check: ClusterCheck, link: FakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    clock = SimpleNamespace(now=100.0)
    monkeypatch.setattr(time, "monotonic", lambda: clock.now)
    call = query(check)
    clock.now += TIMEOUT_S
    stepped_down = rpc_pb2.StatusResponse(header=status_of(OWN).header)
    monkeypatch.setattr(module, "status_response", lambda _context: raw(stepped_down))
    link.respond(Code.DEADLINE_EXCEEDED)
    assert [each.state for each in response_of(call).members] == ["no leader", "unreachable"]
    assert not link.requests, "the silent member is not waited for twice"

    clock.now += 2
    query(check)
    clock.now += 0.75
    link.respond(response=report_of(OTHER))
    clock.now += 0.75
    assert not query(check).replies, "the response is young, but the local report in it is not"


def test_the_console_shows_settings_that_differ(check: ClusterCheck, link: FakeLink) -> None:
    call = query(check)
    link.respond(response=report_of(OTHER, settings_of({"max-txn-ops": "500"})))
    texts = [each.text for each in response_of(call).findings]
    assert any(text.startswith("The members disagree on --max-txn-ops: the default on a; 500 on b.") for text in texts)


def test_events_of_a_peer_get_this_members_clock_and_names(check: ClusterCheck, link: FakeLink) -> None:
    link.clock_ahead_s = 600.2
    call = query(check)
    events = [peer_pb2.WitnessedEvent(time=1000 + n, kind="start", text=f"{OTHER:x} started.") for n in range(150)]
    link.respond(response=report_of(OTHER) + raw(peer_pb2.ReportResponse(events=events)))
    found = response_of(call)
    assert [each.clock_ahead_s for each in found.members] == [0, 600]
    assert found.events[0] == inspect_pb2.TimelineEvent(time=549, kind="start", text="b started.")


def test_frequent_events_do_not_displace_rare_ones(check: ClusterCheck, link: FakeLink) -> None:
    call = query(check)
    events = [peer_pb2.WitnessedEvent(time=1000 + n, kind="snapshot" if n else "election") for n in range(150)]
    link.respond(response=report_of(OTHER) + raw(peer_pb2.ReportResponse(events=events)))
    assert [each.kind for each in response_of(call).events] == ["snapshot"] * MAX_PER_KIND + ["election"]


def test_scrubs_repairs_and_a_stalled_disk_of_a_peer(check: ClusterCheck, link: FakeLink) -> None:
    link.clock_ahead_s = 600
    repair = {"time_s": 2000.5, "part": "store", "source": "a", "size_bytes": 4000, "took_s": 0.52}
    page = {"last_scrub_time_s": 3000.5, "repairs": [{"time_s": 1000, "part": "wal", "took_s": "?"}, repair]}
    call = query(check)
    more = peer_pb2.ReportResponse(page=json.dumps(page), metrics="raftkv_disk_stalled 1\n")
    link.respond(response=report_of(OTHER) + raw(more))
    found = response_of(call)
    states = [(each.last_scrub_time, each.last_repair_time, each.is_disk_stalled) for each in found.members]
    assert states == [(0, 0, False), (2400, 1400, True)]
    assert [(each.time, each.text) for each in found.events] == [
        (1400.5, "b repaired its corrupt store in 0.5 s, with a snapshot of 4.0 kB from a."),
        (400, "b repaired its corrupt WAL."),
    ]


def test_disconnected_peer_is_not_waited_for(check: ClusterCheck, link: FakeLink) -> None:
    link.up = False
    assert response_of(query(check)).members[1].state == "unreachable"


def test_peer_that_waits_without_data_is_not_shown_as_down(
    check: ClusterCheck, link: FakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    link.up = False
    page = {"peers": [{"id": f"{OTHER:x}", "not_serving": {"without_data": "it is waiting"}}]}
    monkeypatch.setattr(module, "describe", lambda _node: page)
    assert response_of(query(check)).members[1].state == "starting"


def test_internal_error_fails_only_the_waiting_calls(
    check: ClusterCheck, link: FakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(module, "findings", lambda *_: 1 / 0)
        call = query(check)
        link.respond(response=report_of(OTHER))
    assert "division by zero" in call.failure[1]
    later = query(check)
    link.respond(response=report_of(OTHER))
    assert response_of(later).members


def test_a_failing_local_report_does_not_block_later_calls(
    check: ClusterCheck, link: FakeLink, monkeypatch: pytest.MonkeyPatch
) -> None:
    with monkeypatch.context() as patch:
        patch.setattr(module, "describe", lambda _node: 1 / 0)
        assert "division by zero" in query(check).failure[1]
    later = query(check)
    link.respond(response=report_of(OTHER))
    assert response_of(later).members


@pytest.mark.parametrize(("recent_s", "text"), [(0.02, "p99 20.0 ms"), (None, "mean 8.0 ms")])
def test_fsync_latency_is_sent_as_status_shows_it(
    recent_s: float | None, text: str, check: ClusterCheck, link: FakeLink
) -> None:
    call = query(check)
    metrics = f"{FSYNC}_sum 0.08\n{FSYNC}_count 10\n"
    more = peer_pb2.ReportResponse(page=json.dumps({"recent_sync_p99_s": recent_s}), metrics=metrics)
    link.respond(response=report_of(OTHER) + raw(more))
    assert [each.fsync for each in response_of(call).members] == ["", text]


@pytest.mark.parametrize(("seconds", "wait_s"), [(2.0, TIMEOUT_S + 2), (nan, TIMEOUT_S), (inf, TIMEOUT_S)])
def test_non_finite_duration_is_left_to_the_peer(link: FakeLink, seconds: float, wait_s: float) -> None:
    """The peer rejects it. Here it would break the timer."""
    relay = Relay(OWN, SimpleNamespace(get={OTHER: link}.get))  # all that it uses
    handle = relay.relayed("Requests", lambda *_: pytest.fail("this is for the other member"))
    request = inspect_pb2.RequestsRequest(member_id=OTHER, seconds=seconds)
    call: Any = FakeCall()
    handle(call, request, raw(request))
    assert link.wait_s == wait_s
