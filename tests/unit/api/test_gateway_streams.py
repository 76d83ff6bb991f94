"""The JSON gateway with fake handlers: streams and WebSockets (H-27, H-28)."""

from __future__ import annotations

import json
from typing import Any

import pytest

from raftkv.api.gateway.requests import MAX_WAITING_TEXTS, MESSAGES_PER_STEP
from raftkv.rpc.codes import Code
from tests.unit.api.gateway_support import FOO, Exchange, Harness, reply, watched


@pytest.fixture
def harness() -> Harness:
    return Harness()


# --- streams ------------------------------------------------------------------------------------------------------


@pytest.mark.parametrize("body", ["", "{}", "{}{}", "{} more"])
def test_server_stream_takes_one_request(harness: Harness, body: str) -> None:
    harness.request("/v3/maintenance/snapshot", body)
    assert harness.streams[0].events == [b"", "half closed"]


def test_an_error_in_the_middle_is_the_last_line(harness: Harness) -> None:
    """H-27."""
    request, stream = harness.watch("{}")
    stream.call.send(watched(1))
    stream.call.fail(Code.UNAVAILABLE, "etcdserver: no leader")
    error = {"code": 14, "message": "etcdserver: no leader"}
    assert request.outlet.status == 200
    assert request.outlet.lines() == [{"result": {"watch_id": "1"}}, {"error": error}]
    assert request.outlet.ended
    stream.call.send(watched(2))
    assert len(request.outlet.parts) == 2


def test_error_before_the_first_response_sets_the_http_status(harness: Harness) -> None:
    request, stream = harness.watch("{}")
    stream.call.fail(Code.UNAUTHENTICATED, "etcdserver: invalid auth token")
    assert request.outlet.status == 401
    assert request.outlet.lines() == [{"error": {"code": 16, "message": "etcdserver: invalid auth token"}}]
    assert request.outlet.ended


def test_disconnect_cancels_the_stream(harness: Harness) -> None:
    request, stream = harness.watch("{}")
    stream.call.send(watched(1))
    request.exchange.disconnect()
    assert stream.call.cancelled
    assert stream.events[-1] == "closed"
    stream.call.send(watched(2))
    assert len(request.outlet.parts) == 1


def test_slow_client_causes_backpressure(harness: Harness) -> None:
    """`send` returns False, and no more requests are delivered until the exchange is writable."""
    request, stream = harness.watch("{}" * (MESSAGES_PER_STEP + 2))
    assert stream.events == [b""] * (1 + MESSAGES_PER_STEP)  # the first one opens the stream
    request.outlet.capacity = False
    assert not stream.call.send(watched(1))
    harness.scheduler.run(1)
    assert len(stream.events) == 1 + MESSAGES_PER_STEP
    request.outlet.capacity = True
    request.exchange.on_writable()
    assert stream.events[1 + MESSAGES_PER_STEP :] == ["writable", b"", "half closed"]
    assert stream.call.send(watched(2))


def test_long_body_is_delivered_over_several_iterations(harness: Harness) -> None:
    _, stream = harness.watch("{}" * (1 + 3 * MESSAGES_PER_STEP))
    for iterations in (1, 2, 3):
        assert stream.events.count(b"") == 1 + iterations * MESSAGES_PER_STEP
        harness.scheduler.run(1)
    assert stream.events[-1] == "half closed"
    assert not harness.scheduler.tasks


def test_delivery_stops_when_the_stream_closes(harness: Harness) -> None:
    _, stream = harness.watch("{}" * (3 * MESSAGES_PER_STEP))
    stream.call.fail(Code.UNAVAILABLE, "")
    harness.scheduler.run(1)
    assert stream.events == [b""] * (1 + MESSAGES_PER_STEP) + ["closed"]
    assert not harness.scheduler.tasks


# --- WebSockets ---------------------------------------------------------------------------------------------------


def messages(request: Exchange) -> list[Any]:
    return [json.loads(part) for part in request.outlet.parts]


def test_a_stream_over_a_socket(harness: Harness) -> None:
    """H-28."""
    request = harness.request("/v3/watch", method="GET", socket=True)
    take = request.outlet.on_text
    assert take is not None
    [stream] = harness.streams
    take("{}")
    take('{"progress_request":{}} {}')
    assert len(stream.events) == 3
    assert "half closed" not in stream.events
    stream.call.send(watched(1))
    assert messages(request) == [{"result": {"watch_id": "1"}}]
    take("no json")
    assert messages(request)[1]["error"]["code"] == 3
    assert request.outlet.ended
    assert stream.events[-1] == "closed"
    take("{}")
    assert stream.events[-1] == "closed"


def test_server_stream_takes_one_request_over_a_socket(harness: Harness) -> None:
    request = harness.request("/v3/maintenance/snapshot", method="GET", socket=True)
    take = request.outlet.on_text
    assert take is not None
    for text in ("{}", "{}", ""):
        take(text)
    assert harness.streams[0].events == [b"", "half closed"]


def test_one_call_over_a_socket(harness: Harness) -> None:
    request = harness.request("/v3/kv/put", method="GET", socket=True)
    take = request.outlet.on_text
    assert take is not None
    take(f'{{"key":"{FOO}"}}')
    take(f'{{"key":"{FOO}"}}')
    [(call, _)] = harness.calls
    call.reply(reply())
    assert messages(request) == [{}]
    assert request.outlet.ended


@pytest.mark.parametrize(("path", "text"), [("/v3/kv/put", "{"), ("/v3/watch", "[]")])
def test_a_malformed_text(harness: Harness, path: str, text: str) -> None:
    request = harness.request(path, method="GET", socket=True)
    assert request.outlet.on_text is not None
    request.outlet.on_text(text)
    error = messages(request)[0]
    assert error.get("error", error)["code"] == 3
    assert request.outlet.ended


def test_a_token_as_a_subprotocol(harness: Harness) -> None:
    """Browsers cannot set headers on a WebSocket."""
    request = harness.request("/v3/watch", method="GET", socket=True, sec_websocket_protocol="bearer, a.token")
    assert harness.streams[0].call.metadata("authorization") == "Bearer a.token"
    assert request.outlet.protocol == "bearer"


def test_a_socket_that_is_rejected(harness: Harness) -> None:
    request = harness.request("/v3/watch", method="GET", socket=True, grpc_metadata_client_api_version="\xff")
    assert messages(request) == [{"error": {"code": 3, "message": "etcdserver: invalid client api version"}}]
    assert request.outlet.ended
    assert harness.request("/v3/watch?method=GET", method="GET", socket=True).response()[0] == 501
    assert harness.request("/v3/nothing", method="GET", socket=True).response()[0] == 404


@pytest.mark.parametrize("text", ["{}", "{}" + " " * 4_000_000], ids=["many", "large"])
def test_queued_socket_messages_are_bounded(harness: Harness, text: str) -> None:
    request = harness.request("/v3/watch", method="GET", socket=True)
    take, [stream] = request.outlet.on_text, harness.streams
    assert take is not None
    request.outlet.capacity = False
    stream.call.send(watched(1))
    for _ in range(MAX_WAITING_TEXTS + 1 if len(text) == 2 else 10):
        take(text)
    assert stream.events == ["closed"]
    assert messages(request)[-1]["error"]["code"] == Code.RESOURCE_EXHAUSTED
